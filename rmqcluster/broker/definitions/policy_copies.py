"""Keeps the policies that conversions have added in step with those that they stand for. Pure.

Nothing is stored about them. A copy's name says whose it is, and a list has its queues in its pattern.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from rmqcluster.broker.definitions import rows
from rmqcluster.broker.definitions.conversion import CLASSIC, QUORUM, Row
from rmqcluster.broker.definitions.live import Live
from rmqcluster.broker.definitions.name_patterns import listed_in
from rmqcluster.broker.definitions.patterns import pattern_matches
from rmqcluster.broker.definitions.translation_policies import PREFIX, PolicyTranslation, QueuePolicy
from rmqcluster.broker.definitions.wanted_rows import OPERATOR_POLICY, History, Wanted

_SECTIONS = ("policies", "parameters")
_COPY, _LIST = f"{PREFIX}-", f"{PREFIX}."
Policies = Mapping[str, QueuePolicy]  # by name


@dataclass(frozen=True, slots=True)
class CopyChange:
    """Rows of a definitions file. One of `present` and `wanted` may be None."""

    section: str
    present: Row | None
    wanted: Row | None
    is_edit: bool  # it follows from an edit of the file, and not from one by hand


def is_copy(section: str, row: Row) -> bool:
    return _is_policy(section, row) and str(row["name"]).startswith(PREFIX)


def changes(wanted: Wanted, live: Live, history: History) -> Iterator[CopyChange]:
    """A policy of the file counts as the file has it. A copy that is in the file is left to the file."""
    present = _by_place((section, row) for section in _SECTIONS for row in live.definitions[section])
    written = _by_place(wanted.rows.values())
    queues: dict[str, dict[str, Row]] = defaultdict(dict)
    for row in live.definitions["queues"]:
        queues[str(row["vhost"])][str(row["name"])] = {**row, "arguments": row.get("arguments") or {}}
    for (vhost, section), there in present.items():
        in_file = written.get((vhost, section), {})
        if not (ours := {name for name in there if name.startswith(PREFIX) and name not in in_file}):
            continue
        keys = {name: rows.key(section, _row(section, vhost, policy)) for name, policy in in_file.items()}
        edited = {name for name, key in keys.items() if history.digests and history.is_edit(key, wanted.digests[key])}
        copies = _Copies(ours, queues[vhost], live.version, section == "parameters")
        due = copies.differing({**there, **in_file}, edited)
        due_anyway = copies.differing(there, ()) if due and edited else due
        for name, policy in due.items():
            old, new = (_row(section, vhost, side) if side else None for side in (there.get(name), policy))
            follows = name.removeprefix(_COPY) in edited or (name, policy) not in due_anyway.items()
            yield CopyChange(section, old, new, follows or rows.key(section, new or old or {}) in history.pending)


@dataclass(frozen=True, slots=True)
class _Copies:
    """Among the policies of one vhost, or among its operator policies."""

    ours: Collection[str]
    queues: Mapping[str, Row]
    version: str
    is_operator: bool

    def differing(self, policies: Policies, edited: Collection[str]) -> dict[str, QueuePolicy | None]:
        """What ours should be instead, and those to add. None: remove it."""
        due = {name: self._due(policies[name], policies) for name in sorted(self.ours)}
        due = {name: policy for name, policy in due.items() if policy != policies[name]}
        if due:
            due |= {policy.name: policy for policy in self._successors(policies, due, edited)}
        return {name: policy for name, policy in due.items() if policy != policies.get(name)}

    def _due(self, ours: QueuePolicy, policies: Policies) -> QueuePolicy | None:
        if ours.name.startswith(_COPY):
            source = policies.get(ours.name.removeprefix(_COPY))
            return self._translation((), ()).updated(ours, source) if source else None
        names = {name for name in listed_in(ours.pattern) or () if name in self.queues}
        sources = [policy for policy in policies.values() if policy.fits(CLASSIC, self.version)]
        # Where only RabbitMQ can read a pattern, a guess would change the policy of a queue.
        known = {name for name in names if all(pattern_matches(other.pattern, name) is not None for other in sources)}
        translation = self._translation(sources, known)
        return ours if all(translation.serves(ours, self.queues[name]) for name in known) else None

    def _successors(
        self, policies: Policies, due: Mapping[str, QueuePolicy | None], edited: Collection[str]
    ) -> Iterator[QueuePolicy]:
        """What a conversion would now add for the queues that had the changed ones, such as an unlimited delivery."""
        quorum = {name for name, queue in self.queues.items() if queue["type"] == QUORUM}
        before = self._translation(policies.values(), quorum)
        after = self._translation(filter(None, {**policies, **due}.values()), quorum)
        meant = {*edited, *(name.removeprefix(_COPY) for name in due)} - due.keys()

        def needs_help(name: str) -> bool:
            if not any(policy.name in due for policy in before.winners(name, QUORUM)):
                return False
            winners = after.winners(name, QUORUM)
            if any(policy.name in meant and not policy.fits(CLASSIC, self.version) for policy in winners):
                return False  # the operator has just rewritten it for quorum queues alone
            return not (len(winners) == 1 and winners[0].name in due and after.serves(winners[0], self.queues[name]))

        affected = set(filter(needs_help, quorum))
        added, _ = after.additions([self.queues[name] for name in sorted(affected)], quorum - affected, False)
        return (replace(policy, names=frozenset()) for policy in added)

    def _translation(self, policies: Iterable[QueuePolicy], names: Collection[str]) -> PolicyTranslation:
        given = [replace(policy, names=_matched(policy, names)) for policy in policies]
        return PolicyTranslation(given, self.version, self.is_operator)


def _matched(policy: QueuePolicy, names: Collection[str]) -> frozenset[str]:
    if policy.name.startswith(_LIST) and (listed := listed_in(policy.pattern)) is not None:
        return frozenset(name for name in listed if name in names)
    return frozenset(name for name in names if pattern_matches(policy.pattern, name) is not False)


def _is_policy(section: str, row: Row) -> bool:
    return section == "policies" or (section == "parameters" and row.get("component") == OPERATOR_POLICY)


def _by_place(listed: Iterable[tuple[str, Row]]) -> Mapping[tuple[str, str], Policies]:
    """By vhost and section. The import names what is wrong with a row that is left out here."""
    places: dict[tuple[str, str], dict[str, QueuePolicy]] = defaultdict(dict)
    for section, row in listed:
        fields = row if section == "policies" else row.get("value")
        if _is_policy(section, row) and isinstance(fields, Mapping) and _is_complete(fields):
            policy = QueuePolicy.of({**fields, "name": row["name"], "names": ()}, ())
            places[row["vhost"], section][policy.name] = policy
    return places


def _is_complete(fields: Row) -> bool:
    has_scope = isinstance(fields.get("pattern"), str) and isinstance(fields.get("priority", 0), int)
    return has_scope and isinstance(fields.get("definition"), dict)


def _row(section: str, vhost: str, policy: QueuePolicy) -> Row:
    row = policy.row(vhost)
    if section == "policies":
        return row
    value = {name: part for name, part in row.items() if name not in ("vhost", "name")}
    return {"vhost": vhost, "component": OPERATOR_POLICY, "name": policy.name, "value": value}
