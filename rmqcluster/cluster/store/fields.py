"""Validators for the records in Redis, which say field by field what each may hold.

A validator (the type `Part`) takes a value from parsed JSON, and returns it in its Python form or raises Malformed.
`each`, `maybe` and `record` build validators from others. The validators at the end of the file decode whole keys. A
value of the wrong JSON type is refused, such as "1" for a number. Free text is escaped so that it is safe to print.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from enum import StrEnum
from functools import partial
from typing import Any, TypeVar

from rmqcluster.base.text import TEXT_LIMIT, is_node_name, printable
from rmqcluster.cluster.core.backoff import IneffectiveAction
from rmqcluster.cluster.core.disk import DiskHealth
from rmqcluster.cluster.core.hosts import own_address
from rmqcluster.cluster.core.links import LinkFault, LinkFindings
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
from rmqcluster.cluster.core.points import Gap, LastPoint, Obstacle, PointAnswer, PointCopy, PointsRecord
from rmqcluster.cluster.core.progress import WorkProgress
from rmqcluster.cluster.core.queues.plugin_data import MnesiaPlugin, PluginData, PluginTable
from rmqcluster.cluster.core.queues.single_copies import AtRisk, MemberCount, OnlyCopies, SingleCopies
from rmqcluster.cluster.core.remarks import RemarkPart, read_blocker, read_hold, read_note
from rmqcluster.cluster.core.replay_log import ReplayLogState
from rmqcluster.cluster.core.risks import BackupFacts, TlsState
from rmqcluster.cluster.core.sites import StandbyNews

NAMES_LIMIT = 256  # the most node names that are read: a cluster's members, with room for other nodes
NUMBER_LIMIT = 10**12  # the highest epoch or sequence number; Lua counts exactly up to here
REMARKS_LIMIT = 20  # the most notes, and the most findings, in one announcement
REMARK_LIMIT = 400  # the most characters in one note or finding
_SHORT_CHARACTERS = 200

T = TypeVar("T")
Part = Callable[[Any], Any]  # a validator: it returns a field's value, or raises Malformed


class Malformed(ValueError):
    """A value in Redis is not what its key should hold. The message says why, and is safe to show."""


def text(value: object, characters: int = TEXT_LIMIT) -> str:
    """Validate free text, and return it escaped and cut to `characters`."""
    return printable(str(_checked(value, isinstance(value, str), "text")), characters)


def word(value: object) -> str:
    """Validate an identifier: 1 to 200 characters, none of which needs escaping."""
    is_valid = isinstance(value, str) and 0 < len(value) <= 200 and value.isprintable()
    return str(_checked(value, is_valid, "a word"))


def node(value: object) -> str:
    return str(_checked(value, is_node_name(value), "a node name"))


def node_or_nobody(value: object) -> str:
    """Validate a node name, which may be the empty string."""
    return "" if value == "" else node(value)


def number(value: Any) -> int:
    is_valid = type(value) is int and 0 <= value <= NUMBER_LIMIT
    return int(_checked(value, is_valid, f"a whole number from 0 to {NUMBER_LIMIT}"))


def amount(value: Any) -> int:
    """Validate a count that may exceed NUMBER_LIMIT, such as a size in bytes."""
    return int(_checked(value, type(value) is int and 0 <= value < 2**63, "an amount"))


def seconds(value: Any) -> float:
    is_valid = type(value) in (int, float) and 0 <= value <= NUMBER_LIMIT
    return float(_checked(value, is_valid, f"a time from 0 to {NUMBER_LIMIT} seconds"))


def flag(value: object) -> bool:
    return bool(_checked(value, isinstance(value, bool), "true or false"))


def one_of(kind: type[StrEnum]) -> Part:
    """Return a validator that accepts the values of an enum, and returns its members."""
    members = {member.value: member for member in kind}
    expected = f"one of {list(kind)}"
    return lambda value: members[_checked(value, isinstance(value, str) and value in members, expected)]


def each(part: Part, most: int = NAMES_LIMIT) -> Callable[[Any], tuple[Any, ...]]:
    """Return a validator for a list of at most `most` items, each of which `part` validates. It returns a tuple."""

    def read(value: Any) -> tuple[Any, ...]:
        is_valid = isinstance(value, list) and len(value) <= most
        return tuple(map(part, _checked(value, is_valid, f"a list of at most {most}")))

    return read


def maybe(part: Part) -> Part:
    """Return a validator that accepts null, and otherwise applies `part`."""
    return lambda value: None if value is None else part(value)


def nodes(value: object) -> frozenset[str]:
    return frozenset(each(node)(value))


def counted(value: Any) -> tuple[str, int]:
    """Validate a pair of a node name and a number, such as the generation of that node's disk."""
    name, count = _checked(value, isinstance(value, list) and len(value) == 2, "a name with a number")
    return node(name), number(count)


def record(kind: Callable[..., T], fields: Mapping[Part, str], later: Mapping[Part, str] | None = None) -> Part:
    """Return a validator that reads a JSON object, and calls `kind` with its fields as keyword arguments.

    `fields` maps each validator to the names of the fields that it checks, separated by spaces. A missing one is
    validated as null. `later` does the same for optional fields: if one of those is missing
    or null, `kind` is called without it.
    """
    required = {name: part for part, names in fields.items() for name in names.split()}
    optional = {name: part for part, names in (later or {}).items() for name in names.split()}

    def read(document: Any) -> T:
        _checked(document, isinstance(document, dict), "an object")
        to_read = required | {name: part for name, part in optional.items() if document.get(name) is not None}
        values = {}
        for name, part in to_read.items():
            try:
                values[name] = part(document.get(name))
            except Malformed as error:
                raise Malformed(f"{name} {error}") from None
        return kind(**values)

    return read


def _checked(value: Any, is_valid: bool, expected: str) -> Any:
    """Return `value` if it is valid, and otherwise raise Malformed with what was expected."""
    if not is_valid:
        raise Malformed(f"is not {expected}")
    return value


def _build_announcement(
    held: str | None, held_kind: str | None = None, held_parts: Any = None, **fields: Any
) -> Announcement:
    """Build an Announcement from its validated fields.

    Its *remarks* (the hold, the queue notes and the findings) are stored as texts, with their kinds and parts in
    parallel fields. They are put together again here.
    """
    kinds, parts = _pop_parallel_list(fields, "notes", "kind"), _pop_parallel_list(fields, "notes", "part")
    notes = tuple(map(read_note, fields.pop("notes", ()), kinds, parts))
    kinds = _pop_parallel_list(fields, "findings", "kind")
    findings = tuple(map(read_blocker, fields.pop("findings", ()), kinds))
    hold = None if held is None else read_hold(held, held_kind, held_parts)
    return Announcement(held=hold, notes=notes, findings=findings, **fields)


def _pop_parallel_list(fields: dict[str, Any], name: str, attribute: str) -> Any:
    """Remove and return the list that holds one `attribute` (such as the kind) for each remark in the field `name`.

    If that list is missing, each remark gets None.
    """
    count = len(fields.get(name, ()))
    entries = fields.pop(f"{name}_{attribute}s", [None] * count)
    return _checked(entries, len(entries) == count, f"one {attribute} a remark")


def _short_texts(value: Any) -> tuple[str, ...]:
    """Validate a list of short texts. Every heartbeat reads dozens of them, so valid lists are checked in one go."""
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
remark = partial(text, characters=REMARK_LIMIT)
_remarks = each(remark, REMARKS_LIMIT)
remark_parts = each(record(RemarkPart, {word: "kind", text: "text"}))
_member_count = record(MemberCount, {node: "node", number: "messages"})
_at_risk = record(AtRisk, {number: "messages queues", _short_texts: "largest"})
_single_copies = record(
    SingleCopies,
    {number: "queues classic messages uncounted on_purpose", _short_texts: "largest"},
    {
        number: "plugin_rows last_counted no_room stay_classic",
        each(_member_count): "by_member",
        each(node): "without_type_choice",
        _at_risk: "at_risk",
    },
)
_plugin_table = record(
    PluginTable,
    {node: "node", text: "name", maybe(number): "rows", nodes: "copies", flag: "on_disk in_mnesia is_blocked"},
)
_mnesia_plugin = record(MnesiaPlugin, {node: "node", text: "name", flag: "starts_mnesia is_stalled"})
_plugin_data = record(PluginData, {each(_plugin_table): "tables", each(_mnesia_plugin): "plugins", nodes: "unread"})
_tls = record(
    TlsState,
    {word: "mode", maybe(number): "certificate_days ca_days public_certificate_days"},
    {_short_texts: "expiring expired"},
)
login_checks = each(record(LoginCheck, {word: "outcome listener", number: "port", flag: "is_moved", text: "detail"}), 8)
link_fault = record(LinkFault, {_short_texts: "nodes hosts", word: "kind", number: "port percent"})
link_findings = record(
    LinkFindings,
    {each(link_fault): "faults", maybe(node): "limping aside", text: "obstacle", flag: "is_cut_off"},
    {each(node): "drainable"},
)
progress_list = each(
    record(
        WorkProgress,
        {node: "node", word: "kind", amount: "done worked_seconds idle_seconds", maybe(amount): "total seconds_left"},
    )
)
_gap = record(Gap, {word: "kind", remark: "detail", amount: "queues messages"}, {amount: "uncounted"})
_obstacle = record(Obstacle, {word: "kind", remark: "detail"})
_answer = record(PointAnswer, {word: "token"}, {number: "number", _obstacle: "obstacle", _short_texts: "lacking"})
point_copy = record(PointCopy, {word: "host", number: "number", seconds: "at"}, {remark: "cramped_host sole_host"})
points = record(
    PointsRecord,
    {word: "host instance", seconds: "every_seconds renewed_at since"},
    {
        record(
            LastPoint,
            {number: "number", seconds: "at", remark: "place", flag: "is_local", each(_gap, REMARKS_LIMIT): "gaps"},
        ): "last",
        seconds: "complete_at messages_at lost_warning_seconds oldest_at uncopied_since",
        _obstacle: "obstacle",
        _answer: "answer",
        point_copy: "copy",
        record(StandbyNews, {}, {seconds: "at quiet_seconds", remark: "trouble"}): "standby",
        number: "read_messages",
        flag: "is_cramped is_yielding is_offered",
        remark: "expiry_failure used_takeover",
        amount: "lost_points alarm_bytes",
    },
)
_backups = record(
    BackupFacts,
    {number: "overdue_hours"},
    {
        seconds: "at messages_at unchanged_seconds renewed_within_seconds last_known_seconds",
        points: "points",
        _gap: "gap",
        remark: "failure",
    },
)
_ANNOUNCEMENT = record(
    _build_announcement,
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
        maybe(record(View, {nodes: "members running", _short_texts: "alarms"})): "view",
    },
    {
        flag: "drained adopting answers crash_loop cannot_boot accepted_damage was_killed_before notifies",
        text: "trouble held_kind origin applications damage pending_version release unfinished_rollout",
        partial(text, characters=40): "site_phase",
        record(DiskHealth, {word: "state", text: "path error"}, {word: "shortage"}): "disk_health",
        word: "seen_cluster_id accepted_rabbitmq",
        number: "size inspected_seconds generation restart_seconds",
        each(counted): "generations",
        _remarks: "notes findings",
        _short_texts: "hosts covers notes_kinds findings_kinds stuck_queues",
        remark_parts: "held_parts",
        each(remark_parts, REMARKS_LIMIT): "notes_parts",
        _tls: "tls",
        progress_list: "progress",
        login_checks: "logins",
        link_findings: "links",
        each(node): "reaches",
        _backups: "backups",
        record(ReplayLogState, {maybe(number): "reach_seconds", amount: "size_bytes"}, {text: "trouble"}): "replay_log",
        _single_copies: "single_copies",
        each(record(OnlyCopies, {node: "node", number: "count", _short_texts: "labels"})): "only_copies",
        _plugin_data: "plugin_data",
        each(record(IneffectiveAction, {number: "rule times", text: "name"})): "ineffective",
        lambda value: frozenset(_short_texts(value)): "whole flags operations",
    },
)


def announcement(given: Any) -> Announcement:
    """Decode an announcement, and replace the host in its two addresses with the one in its node name.

    Only the announced port counts, so an announcement cannot direct requests to another host.
    """
    decoded: Announcement = _ANNOUNCEMENT(given)
    management, http = (own_address(decoded.node, address) for address in (decoded.management, decoded.http))
    # `own_address` turns an address without a valid port into None.
    has_ports = (management is None, http is None) == (decoded.management is None, decoded.http is None)
    _checked(given, has_ports, "with a port")
    if (management, http) == (decoded.management, decoded.http):
        return decoded
    return replace(decoded, management=management, http=http)


claim = record(Claim, {word: "cluster_id instance", node: "node", number: "epoch"})
# The cluster record. It names no founder if it was rebuilt from the members' disks.
founded = record(Record, {word: "cluster_id", number: "epoch", node_or_nobody: "founder"})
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
    {flag: "ready", node_or_nobody: "grower", number: "renewals"},
)


def plain(part: Part) -> Part:
    """Return a validator for a key that holds a single text or number, which is stored in the field `value`."""
    return record(lambda value: value, {part: "value"})
