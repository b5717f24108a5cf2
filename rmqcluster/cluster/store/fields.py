"""What each record in Redis may hold, field by field. Types are never guessed, and texts are escaped when read."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from enum import StrEnum
from functools import partial
from typing import Any, TypeVar

from rmqcluster.base.text import TEXT_LIMIT, is_node_name, printable
from rmqcluster.cluster.core import older_releases
from rmqcluster.cluster.core.certificates import TlsState
from rmqcluster.cluster.core.disk import DiskHealth
from rmqcluster.cluster.core.hosts import own_address
from rmqcluster.cluster.core.logins import LoginCheck
from rmqcluster.cluster.core.model import (
    Announcement,
    BrokerPhase,
    ChangeNote,
    Claim,
    DiskKind,
    Lease,
    NameOwner,
    Record,
    View,
)
from rmqcluster.cluster.core.operations import Operation, OperationKind
from rmqcluster.cluster.core.queues.plugin_data import MnesiaPlugin, PluginData, PluginTable
from rmqcluster.cluster.core.queues.single_copies import OnlyCopies, SingleCopies
from rmqcluster.cluster.core.risks import LastBackup

NAMES_LIMIT = 256  # members of one cluster, with room for other nodes
NUMBER_LIMIT = 10**12  # epochs and sequences; Lua counts exactly up to here
REMARKS_LIMIT = 20  # notes, and findings, of one announcement
REMARK_LIMIT = 400  # characters of each
_SHORT_CHARACTERS = 200

T = TypeVar("T")
Part = Callable[[Any], Any]  # returns the value of one field, or raises Malformed with what was expected


class Malformed(ValueError):
    """A value from Redis is not what its key promises; the text says why and is safe to show."""


def text(value: object, characters: int = TEXT_LIMIT) -> str:
    return printable(str(_checked(value, isinstance(value, str), "text")), characters)


def word(value: object) -> str:
    """Text that identifies something, without characters that need escaping."""
    fits = isinstance(value, str) and 0 < len(value) <= 200 and value.isprintable()
    return str(_checked(value, fits, "a word"))


def node(value: object) -> str:
    return str(_checked(value, is_node_name(value), "a node name"))


def node_or_nobody(value: object) -> str:
    return "" if value == "" else node(value)


def number(value: Any) -> int:
    fits = type(value) is int and 0 <= value <= NUMBER_LIMIT
    return int(_checked(value, fits, f"a whole number from 0 to {NUMBER_LIMIT}"))


def seconds(value: Any) -> float:
    fits = type(value) in (int, float) and 0 <= value <= NUMBER_LIMIT
    return float(_checked(value, fits, f"a time from 0 to {NUMBER_LIMIT} seconds"))


def flag(value: object) -> bool:
    return bool(_checked(value, isinstance(value, bool), "true or false"))


def one_of(kind: type[StrEnum]) -> Part:
    known, what = {one.value: one for one in kind}, f"one of {list(kind)}"
    return lambda value: known[_checked(value, isinstance(value, str) and value in known, what)]


def each(part: Part, most: int = NAMES_LIMIT) -> Callable[[Any], tuple[Any, ...]]:
    def read(value: Any) -> tuple[Any, ...]:
        fits = isinstance(value, list) and len(value) <= most
        return tuple(map(part, _checked(value, fits, f"a list of at most {most}")))

    return read


def maybe(part: Part) -> Part:
    return lambda value: None if value is None else part(value)


def nodes(value: object) -> frozenset[str]:
    return frozenset(each(node)(value))


def counted(value: Any) -> tuple[str, int]:
    name, count = _checked(value, isinstance(value, list) and len(value) == 2, "a name with a number")
    return node(name), number(count)


def record(kind: Callable[..., T], fields: Mapping[Part, str], later: Mapping[Part, str] | None = None) -> Part:
    """Reads a `kind`: for each part the names of the fields that hold one.

    Fields that came `later` may be missing, since an older rmqcluster does not write them.
    """
    parts = {name: part for part, names in fields.items() for name in names.split()}
    more = {name: part for part, names in (later or {}).items() for name in names.split()}

    def read(given: Any) -> T:
        _checked(given, isinstance(given, dict), "an object")
        there = parts | {name: part for name, part in more.items() if given.get(name) is not None}
        found = {}
        for name, part in there.items():
            try:
                found[name] = part(given.get(name))
            except Malformed as error:
                raise Malformed(f"{name} {error}") from None
        return kind(**found)

    return read


def _checked(value: Any, fits: bool, what: str) -> Any:
    if not fits:
        raise Malformed(f"is not {what}")
    return value


def _announced(held: str | None, held_kind: str | None = None, **fields: Any) -> Announcement:
    for name in ("notes", "later_notes"):
        kinds, commands = _beside(fields, name, "kind"), _beside(fields, name, "command")
        fields[name] = tuple(map(older_releases.note, fields.get(name, ()), kinds, commands))
    fields["notes"] += fields.pop("later_notes")
    kinds = _beside(fields, "findings", "kind")
    fields["findings"] = tuple(map(older_releases.blocker, fields.get("findings", ()), kinds))
    fields.setdefault("crash_loop", older_releases.is_crash_loop(fields.get("trouble", "")))
    held_commands = fields.pop("held_commands", None)
    return Announcement(held=None if held is None else older_releases.hold(held, held_kind, held_commands), **fields)


def _beside(fields: dict[str, Any], name: str, what: str) -> Any:
    """Takes out the list that has an entry for each remark; None for each if an earlier release left it out."""
    count = len(fields.get(name, ()))
    entries = fields.pop(f"{name}_{what}s", [None] * count)
    return _checked(entries, len(entries) == count, f"one {what} a remark")


def _short(value: Any) -> tuple[str, ...]:
    """Read a list of short texts. Every heartbeat reads dozens of them, so sound lists are checked in one go."""
    if (
        type(value) is list
        and len(value) <= NAMES_LIMIT
        and set(map(type, value)) <= {str}
        and max(map(len, value), default=0) <= _SHORT_CHARACTERS
        and "".join(value).isprintable()
    ):
        return tuple(value)
    return _each_short_text(value)


_each_short_text = each(partial(text, characters=_SHORT_CHARACTERS))
_remarks = each(partial(text, characters=REMARK_LIMIT), REMARKS_LIMIT)
_commands = each(text, REMARKS_LIMIT)
_single_copies = record(
    SingleCopies, {number: "queues classic messages uncounted on_purpose", _short: "largest"}, {number: "plugin_rows"}
)
_plugin_table = record(
    PluginTable,
    {node: "node", text: "name", maybe(number): "rows", nodes: "copies", flag: "on_disk in_mnesia is_blocked"},
)
_mnesia_plugin = record(MnesiaPlugin, {node: "node", text: "name", flag: "starts_mnesia is_stalled"})
_plugin_data = record(PluginData, {each(_plugin_table): "tables", each(_mnesia_plugin): "plugins", nodes: "unread"})
_tls = record(
    TlsState, {word: "mode", maybe(number): "certificate_days ca_days public_certificate_days"}, {_short: "expiring"}
)
login_checks = each(record(LoginCheck, {word: "outcome listener", number: "port", flag: "is_moved", text: "detail"}), 8)
_ANNOUNCEMENT = record(
    _announced,
    {
        node: "node",
        word: "instance",
        text: "state",
        number: "epoch_high beat_sequence",
        nodes: "listed",
        one_of(DiskKind): "disk",
        one_of(BrokerPhase): "broker",
        maybe(word): "cluster_id wanted management http",
        maybe(text): "host version held stamp",
        maybe(flag): "mutual",
        maybe(nodes): "missed",
        maybe(record(View, {nodes: "members running", _short: "alarms"})): "view",
    },
    {
        flag: "drained adopting answers crash_loop cannot_boot accepted_damage",
        text: "trouble held_kind origin damage",
        record(DiskHealth, {word: "state", text: "path error"}, {word: "shortage"}): "disk_health",
        word: "seen_cluster_id",
        number: "size inspected_seconds generation restart_seconds",
        each(counted): "generations",
        _remarks: "notes findings later_notes",
        _short: "hosts covers notes_kinds findings_kinds later_notes_kinds stuck_queues",
        _commands: "held_commands",
        each(_commands, REMARKS_LIMIT): "notes_commands later_notes_commands",
        _tls: "tls",
        login_checks: "logins",
        record(LastBackup, {seconds: "at", number: "overdue_hours"}): "last_backup",
        _single_copies: "single_copies",
        each(record(OnlyCopies, {node: "node", number: "count", _short: "labels"})): "only_copies",
        _plugin_data: "plugin_data",
        lambda value: frozenset(_short(value)): "whole flags operations",
    },
)


def announcement(given: Any) -> Announcement:
    """Only the port of an announced address counts: the host is always the one in the node name."""
    said: Announcement = _ANNOUNCEMENT(given)
    management, http = (own_address(said.node, address) for address in (said.management, said.http))
    _checked(given, (management is None, http is None) == (said.management is None, said.http is None), "with a port")
    return (
        said if (management, http) == (said.management, said.http) else replace(said, management=management, http=http)
    )


claim = record(Claim, {word: "cluster_id instance", node: "node", number: "epoch"})
founded = record(Record, {word: "cluster_id", number: "epoch", node_or_nobody: "founder"})  # rebuilt: no founder
lease = record(Lease, {node: "node", word: "instance", number: "epoch"})
owner = record(NameOwner, {word: "instance", number: "sequence"})
change = record(ChangeNote, {text: "text node"}, later={text: "command"})
operation = record(
    Operation,
    {
        word: "id",
        one_of(OperationKind): "kind",
        node_or_nobody: "subject executor",
        text: "by why",
        number: "epoch",
        seconds: "since seconds",
        flag: "consent",
        maybe(node): "target",
        maybe(nodes): "lost",
    },
    {flag: "ready"},
)


def plain(part: Part) -> Part:
    """A single text or number instead of a record."""
    return record(lambda value: value, {part: "value"})
