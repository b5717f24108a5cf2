"""The two sides that a broker is compared with: the rows that are wanted now, and those that were applied. Pure."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from rmqcluster.base.config.settings import Settings
from rmqcluster.broker.definitions import applied, leftovers, rows
from rmqcluster.broker.definitions.desired import PARAMETER, as_recorded, document
from rmqcluster.broker.definitions.reading import Definitions
from rmqcluster.broker.definitions.rows import Row
from rmqcluster.broker.definitions.translation import OLDEST
from rmqcluster.broker.definitions.translation_policies import PolicyTranslation, QueuePolicy
from rmqcluster.cluster.core.queues.helpers import JOURNAL
from rmqcluster.cluster.core.versions import is_older

QUORUM_VHOSTS = "quorum_vhosts"  # the section of the setting's entries
DEFAULT_TYPE = "default_queue_type"
OPERATOR_POLICY = "operator_policy"
_OF_THE_CLUSTER = (PARAMETER, "rmqcluster_backup", JOURNAL, "internal_cluster_id", "imported_definition_hash")
_MADE = {"account": ("users", "name"), "permission": ("permissions", "user"), "queue": ("queues", "name")}


@dataclass(frozen=True, slots=True)
class Wanted:
    """All by key, in the order of an import."""

    rows: Mapping[str, tuple[str, Row]] = field(repr=False)  # section and row
    quorum_entries: Mapping[str, str]  # a vhost, or "all"
    digests: Mapping[str, str]  # of both

    def is_quorum(self, vhost: object) -> bool:
        return any(entry in (vhost, "all") for entry in self.quorum_entries.values())

    def of(self, section: str) -> list[Row]:
        return [row for kind, row in self.rows.values() if kind == section]

    @property
    def things(self) -> frozenset[leftovers.Thing]:
        return leftovers.configured({section: self.of(section) for section, _ in _MADE.values()})


@dataclass(frozen=True, slots=True)
class History:
    digests: Mapping[str, str] | None = None  # None if nothing was applied, or an earlier release did it
    pending: frozenset[str] = frozenset()
    ever: frozenset[str] = frozenset()

    def is_edit(self, key: str, digest: str) -> bool:
        return self.digests is None or self.digests.get(key) != digest or key in self.pending

    def is_only_rekeyed(self, key: str, digest: str) -> bool:
        """With another cookie nothing tells whether an account's password was edited."""
        before, now = (self.digests or {}).get(key, "").split(":"), digest.split(":")
        return before[0] == now[0] and before[1:2] != now[1:2]


def wanted(settings: Settings, definitions: Definitions | None, quorum_vhosts: tuple[str, ...] = ()) -> Wanted:
    entries = {rows.key(QUORUM_VHOSTS, {"name": entry}): entry for entry in quorum_vhosts}
    recorded = _rows_by_key(as_recorded(settings), definitions)
    digests = {key: _digest(section, row, settings) for key, (section, row) in recorded.items()}
    return Wanted(_rows_by_key(settings, definitions), entries, digests | dict.fromkeys(entries, ""))


def _rows_by_key(settings: Settings, definitions: Definitions | None) -> dict[str, tuple[str, Row]]:
    whole: dict[str, Any] = document(settings, definitions, hashed=False)
    listed = ((section, row) for section in rows.SECTIONS for row in whole.get(section, ()))
    return {rows.key(section, row): (section, row) for section, row in listed if not _is_brokers(section, row)}


def history(record: Mapping[str, Any], in_force: Wanted | None = None) -> History:
    """From the cluster's record. `in_force`: what an earlier release has provisioned, if its stamp tells."""
    try:
        things = leftovers.read(record.get("made", ()))
    except (TypeError, ValueError):  # any administrator may have set it
        things = frozenset()
    made = frozenset(
        rows.key(_MADE[kind][0], {"vhost": vhost, _MADE[kind][1]: name})
        for kind, vhost, name in things
        if kind in _MADE
    )
    if last := applied.read(record):
        return History(last.digests, frozenset(last.pending), made.union(last.digests, last.left))
    return History(in_force.digests if in_force else None, ever=made)


def thing(section: str, row: Row) -> leftovers.Thing | None:
    """As the record `made` has it; None for a row of another kind."""
    kind = next((kind for kind, (listed_in, _) in _MADE.items() if listed_in == section), None)
    return (kind, row.get("vhost", ""), row[_MADE[kind][1]]) if kind else None


def is_ours(section: str, row: Row) -> bool:
    """One of the policies that every provisioned vhost gets."""
    return section in ("policies", "parameters") and row.get("name") == PARAMETER


def policy_copies(rows_wanted: Wanted, vhost: str, version: str) -> Iterator[tuple[str, Row]]:
    """What a conversion would add, so that the policies of a vhost that begins with quorum queues apply to them."""
    if is_older(version, OLDEST):  # it has no policies for one type of queue; `up` refuses the setting there
        return
    policies = [row for row in rows_wanted.of("policies") if row["vhost"] == vhost]
    parameters = [row for row in rows_wanted.of("parameters") if row["vhost"] == vhost]
    imposed = [{**row["value"], "name": row["name"]} for row in parameters if row["component"] == OPERATOR_POLICY]
    for copy in _copies(policies, version, is_operator=False):
        yield "policies", copy.row(vhost)
    for copy in _copies(imposed, version, is_operator=True):
        value = {name: part for name, part in copy.row(vhost).items() if name not in ("vhost", "name")}
        yield "parameters", {"vhost": vhost, "component": OPERATOR_POLICY, "name": copy.name, "value": value}


def _copies(policies: list[Any], version: str, *, is_operator: bool) -> list[QueuePolicy]:
    usable = [row for row in policies if "pattern" in row and isinstance(row.get("definition"), dict)]
    given = [QueuePolicy.of({**row, "names": ()}, ()) for row in usable]  # the import names what is wrong with others
    return PolicyTranslation(given, version, is_operator).additions((), (), for_new_queues=True)[0]


def _is_brokers(section: str, row: Row) -> bool:
    """An export has such rows, and they are not the operator's to define."""
    name = str(row.get("name"))
    if section == "global_parameters":
        return name in _OF_THE_CLUSTER
    return row.get("user") == "guest" or (section in ("queues", "exchanges") and name.startswith("amq."))


def _digest(section: str, row: Row, settings: Settings) -> str:
    kept = applied.sealed(section, row, settings.cookie)
    rest = rows.digest([rows.essence(section, kept), kept.get(rows.SEALED)])
    return f"{rest}:{kept[applied.PASSWORD_DIGEST]}" if applied.PASSWORD_DIGEST in kept else rest
