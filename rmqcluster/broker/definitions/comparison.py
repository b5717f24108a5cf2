"""Wanted definitions against a broker's, row by row. Pure.

What was applied before tells why a row differs: the operator has edited it, or the broker was changed by other means.
"""

import base64
import json
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any

from rmqcluster.base.config.settings import MONITOR_USER, Secret
from rmqcluster.base.text import printable
from rmqcluster.broker.account import HASHING_ALGORITHM, password_hash
from rmqcluster.broker.definitions import policy_copies, rows
from rmqcluster.broker.definitions.applied import PASSWORD_DIGEST
from rmqcluster.broker.definitions.conversion import CLASSIC, QUORUM, TYPE
from rmqcluster.broker.definitions.leftovers import TAG
from rmqcluster.broker.definitions.live import Live
from rmqcluster.broker.definitions.rows import SEALED, Row
from rmqcluster.broker.definitions.translation import quorum_arguments
from rmqcluster.broker.definitions.wanted_rows import DEFAULT_TYPE, QUORUM_VHOSTS, History, Wanted, is_ours

_TOPOLOGY = ("exchanges", "queues", "bindings")
_VALUE_CHARACTERS = 60


class Action(StrEnum):
    ADD = "add"
    CHANGE = "change"
    CONVERT = "convert"
    CONFLICT = "conflict"  # only deleting it could make it as it is wanted
    REMOVE = "remove"
    KEEP = "keep"  # a leftover that is never removed


class Cause(StrEnum):
    EDIT = "edit"
    LOST = "lost"  # deleted, and nobody can mean that: it comes back by itself
    DRIFT = "drift"  # may be deliberate; also a mismatch that earlier releases passed over
    LEFTOVER = "leftover"


@dataclass(frozen=True, slots=True)
class RowDifference:
    """`row` is the one to import or to convert to; of a leftover, the broker's."""

    action: Action
    cause: Cause
    section: str
    key: str
    row: Row = field(repr=False)  # it may hold a password hash, or a URI with a password
    detail: str = ""

    @property
    def subject(self) -> str:
        return rows.in_words("vhosts" if self.section == QUORUM_VHOSTS else self.section, self.row)

    @property
    def is_importable(self) -> bool:
        return self.action in (Action.ADD, Action.CHANGE) and SEALED not in self.row

    @property
    def is_due(self) -> bool:
        """Is it imported without consent?"""
        return self.is_importable and self.cause is not Cause.DRIFT

    def as_json(self) -> dict[str, str]:
        name = rows.label(self.section, self.row)
        return {"action": self.action, "cause": self.cause, "section": self.section, "name": name, "text": str(self)}

    def __str__(self) -> str:
        what = printable(f"{self.subject}: {self.detail}" if self.detail else self.subject)
        if self.cause is Cause.DRIFT:
            return f"drift: {what}{': missing' if self.action is Action.ADD and not self.detail else ''}"
        if self.cause is Cause.LEFTOVER:
            return f"leftover: {what}"
        return f"{'cannot change' if self.action is Action.CONFLICT else self.action} {what}"


def compare(wanted: Wanted, live: Live, history: History) -> list[RowDifference]:
    """In the order in which they can be imported; the leftovers come last."""
    comparison = _Comparison(wanted, live, history)
    return [*comparison.of_rows(), *comparison.of_copies(), *comparison.of_quorum_vhosts(), *comparison.leftovers()]


def is_lasting(row: Row) -> bool:
    """Others are meant to go away when they are not used."""
    return not row.get("auto_delete") and row.get("durable", True) and "x-expires" not in (row.get("arguments") or {})


class _Comparison:
    def __init__(self, wanted: Wanted, live: Live, history: History) -> None:
        self._wanted, self._history, self._live = wanted, history, live
        self._there = {rows.key(section, row): row for section, listed in live.definitions.items() for row in listed}
        self._converting = live.converting
        self._coming: set[str] = set()  # rows that are imported without consent

    def of_rows(self) -> Iterator[RowDifference]:
        for key, (section, row) in self._wanted.rows.items():
            now, is_edit = self._there.get(key), self._history.is_edit(key, self._wanted.digests[key])
            if now is None and self._history.is_only_rekeyed(key, self._wanted.digests[key]):
                is_edit = False  # a revoked account stays so
            cause = Cause.EDIT if is_edit or MONITOR_USER in (row.get("name"), row.get("user")) else Cause.DRIFT
            same = RowDifference(Action.ADD, cause, section, key, row)
            difference = self._missing(same) if now is None else self._present(same, now)
            if difference is None or key in self._converting:
                continue
            if difference.action in (Action.CONVERT, Action.CONFLICT) and self._history.digests is None:
                difference = replace(difference, cause=Cause.DRIFT)
            if difference.is_due:
                self._coming.add(key)
            yield difference

    def of_copies(self) -> Iterator[RowDifference]:
        """Of the policies that conversions have added."""
        for change in policy_copies.changes(self._wanted, self._live, self._history):
            section, row = change.section, change.wanted or change.present or {}
            if change.present and change.wanted:
                action, detail = Action.CHANGE, _changes(section, row, change.present)
            elif change.wanted:
                action, detail = Action.ADD, "converted queues need it"
            else:
                action, detail = Action.REMOVE, "the policy that it stands for has changed, or is gone"
            cause = Cause.EDIT if change.is_edit else Cause.DRIFT
            yield RowDifference(action, cause, section, rows.key(section, row), row, detail)

    def of_quorum_vhosts(self) -> Iterator[RowDifference]:
        """Their default changes last in a conversion: before it, clients could not declare their classic queues."""
        present = [str(row["name"]) for row in self._live.definitions["vhosts"]]
        queues = self._live.definitions["queues"]
        with_classic = {row["vhost"] for row in queues if row["type"] == CLASSIC and is_lasting(row)}
        for key, entry in self._wanted.quorum_entries.items():
            cause = Cause.EDIT if self._history.is_edit(key, self._wanted.digests[key]) else Cause.DRIFT
            is_new = key not in (self._history.digests or ())
            for name in present if entry == "all" else [entry]:
                about = RowDifference(Action.CONVERT, cause, QUORUM_VHOSTS, key, {"name": name})
                if not self._will_exist("vhosts", name=name):
                    yield replace(about, action=Action.CONFLICT, detail="RMQCLUSTER_QUORUM_VHOSTS names no such vhost")
                elif name in present and (self._default(name) != QUORUM or (is_new and name in with_classic)):
                    yield replace(about, detail="its durable queues and its default become quorum")

    def leftovers(self) -> Iterator[RowDifference]:
        left = {key for key in self._history.ever - self._wanted.rows.keys() if key in self._there}
        left = {key for key in left if not key.startswith("users ") or TAG in rows.tags(self._there[key])}
        foreign = Counter(
            (row["vhost"], name)
            for row in self._live.definitions["bindings"]
            if rows.key("bindings", row) not in left
            for name in (row["source"], row["destination"] if row["destination_type"] == "exchange" else None)
        )
        for key in sorted(left):
            section, row = key.partition(" ")[0], self._there[key]
            if is_ours(section, row) or ("user" in row and rows.key("users", {"name": row["user"]}) in left):
                continue  # the queues that stay need our policies, and permissions go with their account
            if policy_copies.is_copy(section, row):
                continue  # it goes with the policy that it stands for
            leftover = RowDifference(Action.REMOVE, Cause.LEFTOVER, section, key, row)
            if section == "vhosts":
                yield replace(leftover, action=Action.KEEP, detail="a vhost is never removed; delete it by hand")
            elif section == "exchanges" and foreign[row["vhost"], row["name"]]:
                yield replace(leftover, action=Action.KEEP, detail="stays, since it has bindings that are no leftovers")
            else:
                yield leftover

    def _missing(self, add: RowDifference) -> RowDifference | None:
        section, row = add.section, add.row
        if section == "bindings" and not self._can_bind(row):
            return None
        if add.cause is Cause.DRIFT and section in _TOPOLOGY:
            if not all(map(is_lasting, (row, *self._ends(section, row)))):
                return None
            add = replace(add, cause=Cause.LOST)
        elif add.cause is Cause.DRIFT and self._comes_with_topology(add):
            add = replace(add, cause=Cause.LOST)
        needs = [(kind, row[name]) for kind, name in (("users", "user"), ("vhosts", "vhost")) if name in row]
        if not all(self._will_exist(kind, name=name) for kind, name in needs):
            add = replace(add, cause=Cause.DRIFT)  # it waits for the same consent
        if section == "vhosts":
            is_safe = self._wanted.is_quorum(row["name"])
            return replace(add, row=_vhost_row(row, {}, QUORUM if is_safe else None))
        arguments = row.get("arguments") or {}
        if section == "queues" and TYPE not in arguments and not row.get("auto_delete") and self._gets_quorum(row):
            return replace(add, row={**row, "arguments": quorum_arguments(arguments)})
        return add

    def _comes_with_topology(self, add: RowDifference) -> bool:
        """A deleted vhost comes back if something in it has to, and then with all that went with it."""
        vhost = add.row["name"] if add.section == "vhosts" else add.row.get("vhost")
        if SEALED in add.row or vhost is None or rows.key("vhosts", {"name": vhost}) in self._there:
            return False
        return any(
            row["vhost"] == vhost and is_lasting(row)
            for kind in ("queues", "exchanges")
            for row in self._wanted.of(kind)
        )

    def _present(self, same: RowDifference, now: Row) -> RowDifference | None:
        section, row = same.section, same.row
        if section == "queues":
            return _queue(same, now)
        if section == "vhosts":
            default = self._default(row["name"]) if self._wanted.is_quorum(row["name"]) else None
            row = _vhost_row(row, now, default)
        changes = _account_changes(same, now) if section == "users" else _changes(section, row, now)
        if not changes:
            return None
        if section == "exchanges":
            detail = f"{changes}; RabbitMQ cannot change an exchange, so give it another name"
            return replace(same, action=Action.CONFLICT, detail=detail)
        return replace(same, action=Action.CHANGE, row=row, detail=changes)

    def _will_exist(self, section: str, **identity: object) -> bool:
        key = rows.key(section, identity)
        return key in self._there or key in self._coming

    def _can_bind(self, row: Row) -> bool:
        """With Mnesia, the bindings of a queue that is down are not listed."""
        ends = _end_keys(row)
        is_down = any(self._there.get(key, {}).get("down") or key in self._converting for key in ends)
        return not is_down and all(key in self._there or key in self._coming for key in ends & self._wanted.rows.keys())

    def _ends(self, section: str, row: Row) -> list[Row]:
        keys = _end_keys(row) if section == "bindings" else ()
        return [self._wanted.rows[key][1] for key in keys if key in self._wanted.rows]

    def _default(self, vhost: str) -> str:
        row = self._there.get(rows.key("vhosts", {"name": vhost}), {})
        return rows.essence("vhosts", row)[DEFAULT_TYPE] or CLASSIC

    def _gets_quorum(self, queue: Row) -> bool:
        key = rows.key("vhosts", {"name": queue["vhost"]})
        if key in self._there and key not in self._coming:
            return self._default(queue["vhost"]) == QUORUM
        if key not in self._there and self._wanted.is_quorum(queue["vhost"]):
            return True
        default = rows.essence("vhosts", self._wanted.rows[key][1])[DEFAULT_TYPE]
        return (default or self._default(queue["vhost"])) == QUORUM


def _end_keys(binding: Row) -> set[str]:
    ends = (("exchanges", binding["source"]), (f"{binding['destination_type']}s", binding["destination"]))
    return {rows.key(section, {"vhost": binding["vhost"], "name": name}) for section, name in ends}


def _vhost_row(row: Row, now: Row, default: str | None) -> Row:
    """An import empties what a row leaves out, so that is taken from the broker."""
    given, present = {**(row.get("metadata") or {}), **row}, dict(now.get("metadata") or {})
    metadata = present | dict(row.get("metadata") or {})
    metadata |= {"description": given["description"]} if "description" in given else {}
    metadata |= {"tags": sorted(rows.tags(given))} if "tags" in given else {}
    defaults = (default, given.get(DEFAULT_TYPE), present.get(DEFAULT_TYPE))
    metadata[DEFAULT_TYPE] = next((kind for kind in defaults if kind not in (None, "undefined")), None)
    kept = {name: value for name, value in metadata.items() if value is not None}
    return {**{name: value for name, value in row.items() if name != DEFAULT_TYPE}, "metadata": kept}


def _queue(same: RowDifference, now: Row) -> RowDifference | None:
    wanted, present = dict(same.row.get("arguments") or {}), dict(now.get("arguments") or {})
    kind, present_kind = wanted.setdefault(TYPE, now["type"]), now["type"]
    present[TYPE] = present_kind
    if TYPE not in (same.row.get("arguments") or {}) and kind == QUORUM and wanted != present:
        wanted = quorum_arguments(wanted)
    fields = {"auto_delete": bool(same.row.get("auto_delete")), "durable": True}
    fixed = _in_words(fields, {name: now[name] for name in fields})
    changes = ", ".join(filter(None, (fixed, _in_words(wanted, present))))
    if not changes:
        return None
    if fixed or not {kind, present_kind} <= {CLASSIC, QUORUM}:
        return replace(same, action=Action.CONFLICT, detail=f"{changes}; no conversion does that, so rename the queue")
    if (present_kind, kind) == (QUORUM, CLASSIC):
        detail = f"nothing is converted to classic; remove {TYPE} from its row, or make it quorum"
        return replace(same, action=Action.CONFLICT, detail=detail)
    return replace(same, action=Action.CONVERT, row={**same.row, "arguments": wanted}, detail=changes)


def _account_changes(same: RowDifference, now: Row) -> str:
    """An import adds limits, and never takes one away."""
    row, limits = same.row, now.get("limits") or {}
    wanted, present = rows.essence("users", row), rows.essence("users", now)
    changes = _in_words(
        {"tags": wanted["tags"], **limits, **(row.get("limits") or {})}, {"tags": present["tags"], **limits}
    )
    stored = str(now.get("password_hash") or "")
    if "password" in row and now.get("hashing_algorithm") == HASHING_ALGORITHM:
        is_same = password_hash(Secret(str(row["password"])), base64.b64decode(stored)[:4]) == stored
    elif "password" in row or PASSWORD_DIGEST in row:
        is_same = same.cause is not Cause.EDIT  # all that can be told
    else:
        is_same = _has_secret("users", row, now)
    is_unmarked = same.cause is Cause.EDIT and TAG not in rows.tags(now)
    return ", ".join(filter(None, (changes, "" if is_same else "password"))) or ("taken over" if is_unmarked else "")


def _changes(section: str, row: Row, now: Row) -> str:
    if secret := rows.secret_field(section, row):
        return "" if _has_secret(section, row, now) else secret
    return _in_words(_flat(rows.essence(section, row)), _flat(rows.essence(section, now)))


def _has_secret(section: str, row: Row, now: Row) -> bool:
    return bool(rows.sealed(section, row)[SEALED] == rows.sealed(section, now)[SEALED])


def _flat(fields: Mapping[str, Any], path: str = "") -> dict[str, Any]:
    flat: dict[str, Any] = {}
    for name, value in fields.items():
        flat |= _flat(value, f"{path}{name}.") if isinstance(value, dict) else {f"{path}{name}": value}
    return flat


def _in_words(wanted: Mapping[str, Any], present: Mapping[str, Any]) -> str:
    differing = sorted(name for name in wanted.keys() | present.keys() if wanted.get(name) != present.get(name))
    return ", ".join(f"{name} {_shown(present.get(name))} -> {_shown(wanted.get(name))}" for name in differing)


def _shown(value: object) -> str:
    text = "not set" if value is None else value if isinstance(value, str) and value else json.dumps(value)
    return printable(text, _VALUE_CHARACTERS)
