"""Compares the wanted definitions with a broker's, row by row. Pure.

The history of what was applied before tells why a row differs: either the operator has edited it, or the broker was
changed by other means (drift). An edit is imported without asking, whereas correcting drift needs the operator's
*consent*. Two kinds of drift need no consent: a lasting queue, exchange or binding that is missing is *lost* and
comes back, with its vhost if necessary, as does the algorithm of a password's hash. And the monitoring account's rows
count as edited. Rows are matched by their *key* (`rows.key`).
"""

import json
from collections import Counter
from collections.abc import Iterator, Mapping, Set
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import cached_property
from typing import Any

from rmqcluster.base.config.policy import MONITOR_USER
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.text import printable
from rmqcluster.broker.account import has_password
from rmqcluster.broker.definitions import hashing, policy_copies, rows, task_rows
from rmqcluster.broker.definitions.applied import PASSWORD_DIGEST
from rmqcluster.broker.definitions.conversion import CLASSIC, QUORUM, TYPE
from rmqcluster.broker.definitions.leftovers import TAG
from rmqcluster.broker.definitions.live import Live
from rmqcluster.broker.definitions.own_arguments import without_own
from rmqcluster.broker.definitions.rows import SEALED, Row
from rmqcluster.broker.definitions.translation import quorum_arguments, with_chosen_type
from rmqcluster.broker.definitions.wanted_rows import (
    CLUSTER_NAME,
    DEFAULT_TYPE,
    QUORUM_VHOSTS,
    History,
    Wanted,
    is_ours,
)

_TOPOLOGY = ("exchanges", "queues", "bindings")
_VALUE_CHARACTERS = 60  # how much of a value a message shows


class Action(StrEnum):
    """What it takes to make a row as it is wanted."""

    ADD = "add"
    CHANGE = "change"
    CONVERT = "convert"
    CONFLICT = "conflict"  # It cannot be changed, except by deleting it.
    REMOVE = "remove"
    KEEP = "keep"  # a leftover that is not removed: a vhost or an exchange that others have put to use
    DISABLE = "disable"  # a leftover account that can still log in. It is drift, because the settings may be stale.


class Cause(StrEnum):
    """Why a row differs."""

    EDIT = "edit"
    LOST = "lost"  # It was deleted from the broker, which cannot be intended, so it is restored without consent.
    DRIFT = "drift"  # It may be deliberate. This includes a mismatch that earlier releases ignored.
    LEFTOVER = "leftover"


@dataclass(frozen=True, slots=True)
class RowDifference:
    """One row that differs. `row` is the one to import or to convert to; for a leftover, it is the broker's."""

    action: Action
    cause: Cause
    section: str
    key: str
    row: Row = field(repr=False)  # It may hold a password hash, or a URI with a password.
    detail: str = ""
    replaces_password: bool = False

    @property
    def subject(self) -> str:
        """The row's kind and name, for a message."""
        return rows.in_words("vhosts" if self.section == QUORUM_VHOSTS else self.section, self.row)

    @property
    def is_importable(self) -> bool:
        """Whether importing `row` would remove the difference. A row whose secret was sealed cannot be imported."""
        return self.action in (Action.ADD, Action.CHANGE) and SEALED not in self.row

    @property
    def is_due(self) -> bool:
        """Whether the row is to be imported without consent."""
        return self.is_importable and self.cause is not Cause.DRIFT

    def as_json(self) -> dict[str, str]:
        name = rows.label(self.section, self.row)
        return {"action": self.action, "cause": self.cause, "section": self.section, "name": name, "text": str(self)}

    def __str__(self) -> str:
        description = printable(f"{self.subject}: {self.detail}" if self.detail else self.subject)
        if self.cause is Cause.DRIFT:
            return f"drift: {description}{': missing' if self.action is Action.ADD and not self.detail else ''}"
        if self.cause is Cause.LEFTOVER:
            return f"leftover: {description}"
        return f"{'cannot change' if self.action is Action.CONFLICT else self.action} {description}"


def compare(wanted: Wanted, live: Live, history: History) -> list[RowDifference]:
    """Return all differences, in an order in which they can be imported. The leftovers come last."""
    comparison = _Comparison(wanted, live, history)
    return [*comparison.of_rows(), *comparison.of_copies(), *comparison.of_quorum_vhosts(), *comparison.leftovers()]


def is_lasting(row: Row) -> bool:
    """Tell whether a row is meant to stay: it is not transient or auto-delete, and has no argument `x-expires`."""
    return not row.get("auto_delete") and row.get("durable", True) and "x-expires" not in (row.get("arguments") or {})


class _Comparison:
    """The state of one comparison. `of_rows` must run first, because it works out which rows are about to exist."""

    def __init__(self, wanted: Wanted, live: Live, history: History) -> None:
        self._wanted = wanted
        self._history = history
        self._live = live
        self._live_rows = {
            rows.key(section, row): row for section, section_rows in live.definitions.items() for row in section_rows
        }
        self._converting = live.converting
        self._coming: set[str] = set()  # the keys of the rows that are about to be imported without consent

    def of_rows(self) -> Iterator[RowDifference]:
        """Yield the differences for the wanted rows that the broker lacks or has in another form.

        Queues that are being converted are skipped, and so are the missing rows for which `_missing` returns None.
        """
        for key, (section, row) in self._wanted.rows.items():
            live_row = self._live_rows.get(key)
            is_edit = self._history.is_edit(key, self._wanted.digests[key])
            if live_row is None and self._history.is_only_rekeyed(key, self._wanted.digests[key]):
                # Digests depend on the cookie. A new cookie is no edit, and must not bring back a deleted account.
                is_edit = False
            cause = Cause.EDIT if is_edit or MONITOR_USER in (row.get("name"), row.get("user")) else Cause.DRIFT
            template = RowDifference(Action.ADD, cause, section, key, row)
            difference = self._missing(template) if live_row is None else self._present(template, live_row)
            if difference is None or key in self._converting:
                continue
            # Without digests, this may be an old mismatch that an earlier release ignored, and not an edit.
            if difference.action in (Action.CONVERT, Action.CONFLICT) and self._history.digests is None:
                difference = replace(difference, cause=Cause.DRIFT)
            if difference.is_due:
                self._coming.add(key)
            yield difference

    def of_copies(self) -> Iterator[RowDifference]:
        """Yield the differences in the policies that conversions have added for quorum queues."""
        for change in policy_copies.changes(self._wanted, self._live, self._history):
            section = change.section
            row = change.wanted or change.present or {}
            if change.present and change.wanted:
                action = Action.CHANGE
                detail = _changes(section, row, change.present)
            elif change.wanted:
                action = Action.ADD
                detail = "converted queues need it"
            else:
                action = Action.REMOVE
                detail = "the policy that it stands for has changed, or is gone"
            cause = Cause.EDIT if change.is_edit else Cause.DRIFT
            yield RowDifference(action, cause, section, rows.key(section, row), row, detail)

    def of_quorum_vhosts(self) -> Iterator[RowDifference]:
        """Yield a difference for each vhost of RMQCLUSTER_QUORUM_VHOSTS that has yet to be converted, or does not
        exist.

        A conversion changes a vhost's default queue type last, because otherwise clients could not declare their
        classic queues in the meantime. So a quorum default shows that the vhost is done, unless it was only just added
        to that setting.
        """
        live_vhosts = [str(row["name"]) for row in self._live.definitions["vhosts"]]
        queues = self._live.definitions["queues"]
        vhosts_with_classic = {row["vhost"] for row in queues if row["type"] == CLASSIC and is_lasting(row)}
        for key, entry in self._wanted.quorum_entries.items():
            cause = Cause.EDIT if self._history.is_edit(key, self._wanted.digests[key]) else Cause.DRIFT
            is_new = key not in (self._history.digests or ())
            for name in live_vhosts if entry == "all" else [entry]:
                template = RowDifference(Action.CONVERT, cause, QUORUM_VHOSTS, key, {"name": name})
                if not self._will_exist("vhosts", name=name):
                    yield replace(
                        template, action=Action.CONFLICT, detail="RMQCLUSTER_QUORUM_VHOSTS names no such vhost"
                    )
                elif name in live_vhosts and (
                    self._default(name) != QUORUM or (is_new and name in vhosts_with_classic)
                ):
                    yield replace(template, detail="its durable queues and its default become quorum")

    def leftovers(self) -> Iterator[RowDifference]:
        """Yield the rows that were applied once and still exist, but are no longer wanted."""
        leftover_keys = {key for key in self._history.ever - self._wanted.rows.keys() if key in self._live_rows}
        # An account without our tag is one that somebody has since created under the same name.
        leftover_keys = {
            key for key in leftover_keys if not key.startswith("users ") or TAG in rows.tags(self._live_rows[key])
        }
        if not leftover_keys:
            return
        # For each exchange, count the bindings from or to it that are not leftovers themselves.
        other_bindings = Counter(
            (row["vhost"], name)
            for row in self._live.definitions["bindings"]
            if rows.key("bindings", row) not in leftover_keys
            for name in (row["source"], row["destination"] if row["destination_type"] == "exchange" else None)
        )
        for key in sorted(leftover_keys):
            section = key.partition(" ")[0]
            row = self._live_rows[key]
            if is_ours(section, row) or ("user" in row and rows.key("users", {"name": row["user"]}) in leftover_keys):
                continue  # The queues that stay need our policies, and permissions are removed with their account.
            if policy_copies.is_copy(section, row):
                continue  # A copy is removed with the policy that it stands for.
            if (section, row.get("name")) == ("global_parameters", CLUSTER_NAME):
                continue  # Without the name, federation links would not find their upstream queues again.
            leftover = RowDifference(Action.REMOVE, Cause.LEFTOVER, section, key, row)
            if section == "users":
                yield from self._access_of(row)
            if section == "vhosts":
                yield self._leftover_vhost(leftover, leftover_keys)
            elif task_rows.follows_setting(section, row):
                yield replace(leftover, cause=Cause.EDIT)
            elif section == "exchanges" and other_bindings[row["vhost"], row["name"]]:
                yield replace(leftover, action=Action.KEEP, detail="stays, since it has bindings that are no leftovers")
            else:
                yield leftover

    def _access_of(self, account: Row) -> Iterator[RowDifference]:
        """Yield the difference that disables a leftover account, if it has a password or may use one of our vhosts."""
        name = account["name"]
        granted = (row["vhost"] for row in self._live.definitions["permissions"] if row["user"] == name)
        vhosts = [vhost for vhost in granted if rows.key("vhosts", {"name": vhost}) in self._history.ever]
        if account.get("password_hash") or vhosts:
            # The key is not the account's own, because consent to that one removes the account.
            key = rows.key("logins", account)
            detail = "is no longer configured, but can still log in"
            yield RowDifference(Action.DISABLE, Cause.DRIFT, "users", key, {"name": name, "vhosts": vhosts}, detail)

    def _leftover_vhost(self, leftover: RowDifference, leftover_keys: Set[str]) -> RowDifference:
        """Return the removal of a leftover vhost, or keep it if the operator has set up anything in it by hand.

        Queues, exchanges and bindings do not count, since applications declare those. But a delayed-message exchange
        does: it holds messages that no queue shows.
        """
        name = leftover.row["name"]
        for section in ("permissions", "policies", "parameters", "exchanges"):
            for row in (row for row in self._live.definitions[section] if row.get("vhost") == name):
                if section == "exchanges":
                    is_kept = row["type"] == "x-delayed-message"
                else:
                    keys = rows.key(section, row), rows.key("users", {"name": row.get("user")})
                    is_generated = is_ours(section, row) or policy_copies.is_copy(section, row)
                    is_kept = not is_generated and leftover_keys.isdisjoint(keys)
                if is_kept:
                    detail = f"stays, since it has the {rows.in_words(section, row)}; delete it by hand"
                    return replace(leftover, action=Action.KEEP, detail=detail)
        return replace(leftover, detail="with all that is in it, once it has no connections, streams or messages")

    def _missing(self, add: RowDifference) -> RowDifference | None:
        """Return the difference for a wanted row that the broker lacks, or None if it is not to be added now.

        None is for a binding that cannot be made yet, and for an unedited queue, exchange or binding that is temporary
        or has a temporary end. `add` is the difference so far. Its cause is refined here, and a vhost's or queue's row
        is adapted to quorum defaults.
        """
        section = add.section
        row = add.row
        if section == "bindings" and not self._can_bind(row):
            return None
        if add.cause is Cause.DRIFT and section in _TOPOLOGY:
            if not all(map(is_lasting, (row, *self._ends(section, row)))):
                return None
            add = replace(add, cause=Cause.LOST)
        elif add.cause is Cause.DRIFT and self._comes_with_topology(add):
            add = replace(add, cause=Cause.LOST)
        prerequisites = [(kind, row[name]) for kind, name in (("users", "user"), ("vhosts", "vhost")) if name in row]
        if not all(self._will_exist(kind, name=name) for kind, name in prerequisites):
            add = replace(add, cause=Cause.DRIFT)  # It needs an account or vhost that itself waits for consent.
        if section == "vhosts":
            is_quorum = self._wanted.is_quorum(row["name"])
            return replace(add, row=_vhost_row(row, {}, QUORUM if is_quorum else None))
        arguments = row.get("arguments") or {}
        if section == "queues" and TYPE not in arguments and not row.get("auto_delete") and self._gets_quorum(row):
            return replace(add, row={**row, "arguments": with_chosen_type(arguments, self._live.version)})
        return add

    def _comes_with_topology(self, add: RowDifference) -> bool:
        """Tell whether a missing row is restored as part of its deleted vhost.

        A deleted vhost comes back if a queue or exchange in it has to, and then with all else that was deleted with it.
        """
        vhost = add.row["name"] if add.section == "vhosts" else add.row.get("vhost")
        if SEALED in add.row or vhost is None or rows.key("vhosts", {"name": vhost}) in self._live_rows:
            return False
        return vhost in self._vhosts_with_topology

    @cached_property
    def _vhosts_with_topology(self) -> set[str]:
        """The vhosts in which a lasting queue or exchange is wanted."""
        return {row["vhost"] for kind in ("queues", "exchanges") for row in self._wanted.of(kind) if is_lasting(row)}

    def _present(self, template: RowDifference, live_row: Row) -> RowDifference | None:
        """Return how the broker's row differs from the wanted one in `template`, or None if it does not."""
        section = template.section
        row = template.row
        if section == "queues":
            return _queue_difference(template, live_row)
        if section == "users" and hashing.is_stored_wrongly(row, live_row):
            return _algorithm_difference(template, live_row)
        if section == "vhosts":
            default = self._default(row["name"]) if self._wanted.is_quorum(row["name"]) else None
            row = _vhost_row(row, live_row, default)
        changes = _account_changes(template, live_row) if section == "users" else _changes(section, row, live_row)
        if not changes:
            return None
        if section == "exchanges":
            detail = f"{changes}; RabbitMQ cannot change an exchange, so give it another name"
            return replace(template, action=Action.CONFLICT, detail=detail)
        replaces_password = section == "users" and not _has_same_password(template, live_row)
        return replace(template, action=Action.CHANGE, row=row, detail=changes, replaces_password=replaces_password)

    def _will_exist(self, section: str, **identity: object) -> bool:
        """Tell whether the broker has this row, or is about to get it without consent."""
        key = rows.key(section, identity)
        return key in self._live_rows or key in self._coming

    def _can_bind(self, row: Row) -> bool:
        """Tell whether a missing binding can be added: its wanted ends will exist, and none is down or being
        converted.

        With Mnesia, the bindings of a queue that is down are not listed, so they only seem to be missing.
        """
        ends = _end_keys(row)
        is_down = any(self._live_rows.get(key, {}).get("down") or key in self._converting for key in ends)
        return not is_down and all(
            key in self._live_rows or key in self._coming for key in ends & self._wanted.rows.keys()
        )

    def _ends(self, section: str, row: Row) -> list[Row]:
        """Return the wanted rows of a binding's source and destination. A row of another section has none."""
        keys = _end_keys(row) if section == "bindings" else ()
        return [self._wanted.rows[key][1] for key in keys if key in self._wanted.rows]

    def _default(self, vhost: str) -> str:
        """Return the default queue type that the vhost has on the broker now."""
        row = self._live_rows.get(rows.key("vhosts", {"name": vhost}), {})
        return rows.essence("vhosts", row)[DEFAULT_TYPE] or CLASSIC

    def _gets_quorum(self, queue: Row) -> bool:
        """Tell whether this queue's vhost will have quorum as its default type when the queue is created."""
        key = rows.key("vhosts", {"name": queue["vhost"]})
        if key in self._live_rows and key not in self._coming:
            return self._default(queue["vhost"]) == QUORUM
        if key not in self._live_rows and self._wanted.is_quorum(queue["vhost"]):
            return True
        default = rows.essence("vhosts", self._wanted.rows[key][1])[DEFAULT_TYPE]
        return (default or self._default(queue["vhost"])) == QUORUM


def _end_keys(binding: Row) -> set[str]:
    """Return the keys of a binding's source and destination."""
    ends = (("exchanges", binding["source"]), (f"{binding['destination_type']}s", binding["destination"]))
    return {rows.key(section, {"vhost": binding["vhost"], "name": name}) for section, name in ends}


def _vhost_row(row: Row, live_row: Row, default: str | None) -> Row:
    """Return the row to import for a vhost, with the queue type `default` if that is given.

    An import clears the metadata that a row leaves out, so that is filled in from the broker's row.
    """
    wanted_fields = {**(row.get("metadata") or {}), **row}
    live_metadata = dict(live_row.get("metadata") or {})
    metadata = live_metadata | dict(row.get("metadata") or {})
    metadata |= {"description": wanted_fields["description"]} if "description" in wanted_fields else {}
    metadata |= {"tags": sorted(rows.tags(wanted_fields))} if "tags" in wanted_fields else {}
    defaults = (default, wanted_fields.get(DEFAULT_TYPE), live_metadata.get(DEFAULT_TYPE))
    metadata[DEFAULT_TYPE] = next((kind for kind in defaults if kind not in (None, "undefined")), None)
    set_metadata = {name: value for name, value in metadata.items() if value is not None}
    return {**{name: value for name, value in row.items() if name != DEFAULT_TYPE}, "metadata": set_metadata}


def _queue_difference(template: RowDifference, live_row: Row) -> RowDifference | None:
    """Return the conversion that gives a queue its wanted arguments, or a conflict if none can. None if it has them.

    A wanted row that names no type accepts the type that the queue has.
    """
    wanted = without_own(template.row.get("arguments") or {})
    present = without_own(live_row.get("arguments") or {})
    kind = wanted.setdefault(TYPE, live_row["type"])
    present_kind = live_row["type"]
    present[TYPE] = present_kind
    if TYPE not in (template.row.get("arguments") or {}) and kind == QUORUM and wanted != present:
        wanted = quorum_arguments(wanted)
    fields = {"auto_delete": bool(template.row.get("auto_delete")), "durable": True}
    fixed_changes = _in_words(fields, {name: live_row[name] for name in fields})
    changes = ", ".join(filter(None, (fixed_changes, _in_words(wanted, present))))
    if not changes:
        return None
    if fixed_changes or not {kind, present_kind} <= {CLASSIC, QUORUM}:
        return replace(
            template, action=Action.CONFLICT, detail=f"{changes}; no conversion does that, so rename the queue"
        )
    if (present_kind, kind) == (QUORUM, CLASSIC):
        detail = f"nothing is converted to classic; remove {TYPE} from its row, or make it quorum"
        return replace(template, action=Action.CONFLICT, detail=detail)
    return replace(template, action=Action.CONVERT, row={**template.row, "arguments": wanted}, detail=changes)


def _algorithm_difference(template: RowDifference, live_row: Row) -> RowDifference:
    """Return the change that lets an account log in whose hash is stored under the wrong algorithm.

    Unless its row was edited, only the algorithm is corrected, so that any drift still waits for the operator.
    """
    algorithm = {hashing.ALGORITHM: template.row[hashing.ALGORITHM]}
    detail = _in_words(algorithm, {hashing.ALGORITHM: live_row[hashing.ALGORITHM]})
    if template.cause is Cause.EDIT:
        detail = ", ".join(filter(None, (_account_changes(template, live_row), detail)))
        return replace(template, action=Action.CHANGE, detail=detail)
    return replace(template, action=Action.CHANGE, cause=Cause.LOST, row={**live_row, **algorithm}, detail=detail)


def _account_changes(template: RowDifference, live_row: Row) -> str:
    """Describe how an account differs from the wanted one, or return "".

    An import adds limits but never removes one, so further limits on the broker are no difference.
    """
    row = template.row
    limits = live_row.get("limits") or {}
    wanted = rows.essence("users", row)
    present = rows.essence("users", live_row)
    changes = _in_words(
        {"tags": wanted["tags"], **limits, **(row.get("limits") or {})}, {"tags": present["tags"], **limits}
    )
    is_unmarked = template.cause is Cause.EDIT and TAG not in rows.tags(live_row)
    description = ", ".join(filter(None, (changes, "" if _has_same_password(template, live_row) else "password")))
    return description or ("taken over" if is_unmarked else "")


def _has_same_password(template: RowDifference, live_row: Row) -> bool:
    row = template.row
    if "password" in row and (is_same := has_password(live_row, Secret(str(row["password"])))) is not None:
        return is_same
    if "password" in row or PASSWORD_DIGEST in row:
        return template.cause is not Cause.EDIT  # The hashes cannot be compared, so go by the history.
    return _has_same_secret("users", row, live_row)


def _changes(section: str, row: Row, live_row: Row) -> str:
    """Describe how the broker's row differs from the wanted one, or return "". Of a secret, name only its field."""
    if secret := rows.secret_field(section, row):
        return "" if _has_same_secret(section, row, live_row) else secret
    return _in_words(_flat(rows.essence(section, row)), _flat(rows.essence(section, live_row)))


def _has_same_secret(section: str, row: Row, live_row: Row) -> bool:
    return bool(rows.sealed(section, row)[SEALED] == rows.sealed(section, live_row)[SEALED])


def _flat(fields: Mapping[str, Any], path: str = "") -> dict[str, Any]:
    """Flatten nested objects into one, with keys like `definition.message-ttl`."""
    flat: dict[str, Any] = {}
    for name, value in fields.items():
        flat |= _flat(value, f"{path}{name}.") if isinstance(value, dict) else {f"{path}{name}": value}
    return flat


def _in_words(wanted: Mapping[str, Any], present: Mapping[str, Any]) -> str:
    """Describe each differing field as `name old -> new`."""
    differing = sorted(name for name in wanted.keys() | present.keys() if wanted.get(name) != present.get(name))
    return ", ".join(f"{name} {_shown(present.get(name))} -> {_shown(wanted.get(name))}" for name in differing)


def _shown(value: object) -> str:
    if value is None:
        text = "not set"
    elif isinstance(value, str) and value:
        text = value
    else:
        text = json.dumps(value)
    return printable(text, _VALUE_CHARACTERS)
