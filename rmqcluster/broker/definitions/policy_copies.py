"""Keeps the policies that conversions have added in step with the operator's policies that they stand for. Pure.

A conversion adds two kinds of policy for quorum queues (see `translation_policies.py`). A *copy* has the settings of
one policy, its *source*. A *list* names the queues that it applies to. Nothing is stored about them: a copy's name
contains that of its source, and a list has its queues in its pattern.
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

_SECTIONS = ("policies", "parameters")  # Operator policies are among the parameters.
_COPY = f"{PREFIX}-"
_LIST = f"{PREFIX}."
Policies = Mapping[str, QueuePolicy]  # by name


@dataclass(frozen=True, slots=True)
class CopyChange:
    """A change to an added policy, as rows of a definitions file. `present` is None to add it, `wanted` to remove
    it.
    """

    section: str
    present: Row | None
    wanted: Row | None
    is_edit: bool  # It follows from an edit of the file, not from a change on the broker.


def is_copy(section: str, row: Row) -> bool:
    """Tell whether the row is a policy or an operator policy that a conversion has added: a copy or a list."""
    return is_policy(section, row) and str(row["name"]).startswith(PREFIX)


def changes(wanted: Wanted, live: Live, history: History) -> Iterator[CopyChange]:
    """Yield the changes that bring the added policies in line with their sources.

    If a source is in the definitions file, the file's version of it counts, and not the broker's. An added policy that
    is itself in the file is left alone.
    """
    live_places = _by_place((section, row) for section in _SECTIONS for row in live.definitions[section])
    file_places = _by_place(wanted.rows.values())
    queues: dict[str, dict[str, Row]] = defaultdict(dict)
    for row in live.definitions["queues"]:
        queues[str(row["vhost"])][str(row["name"])] = {**row, "arguments": row.get("arguments") or {}}
    for (vhost, section), on_broker in live_places.items():
        in_file = file_places.get((vhost, section), {})
        if not (added_names := {name for name in on_broker if name.startswith(PREFIX) and name not in in_file}):
            continue
        keys = {name: rows.key(section, _row(section, vhost, policy)) for name, policy in in_file.items()}
        edited = {name for name, key in keys.items() if history.digests and history.is_edit(key, wanted.digests[key])}
        copies = _Copies(added_names, queues[vhost], live.version, section == "parameters")
        due = copies.differing({**on_broker, **in_file}, edited)
        due_without_edits = copies.differing(on_broker, ()) if due and edited else due
        for name, policy in due.items():
            old, new = (
                _row(section, vhost, old_or_new) if old_or_new else None for old_or_new in (on_broker.get(name), policy)
            )
            follows_edit = name.removeprefix(_COPY) in edited or (name, policy) not in due_without_edits.items()
            yield CopyChange(section, old, new, follows_edit or rows.key(section, new or old or {}) in history.pending)


@dataclass(frozen=True, slots=True)
class _Copies:
    """The added policies among the policies of one vhost, or among its operator policies."""

    ours: Collection[str]  # the names of the added policies
    queues: Mapping[str, Row]  # the vhost's queues, by name
    version: str
    is_operator: bool

    def differing(self, policies: Policies, edited: Collection[str]) -> dict[str, QueuePolicy | None]:
        """Return the added policies that have to change or be created, by name. None means to remove one.

        `policies` are all of the vhost's, and `edited` names those that the operator has just edited.
        """
        due = {name: self._due(policies[name], policies) for name in sorted(self.ours)}
        due = {name: policy for name, policy in due.items() if policy != policies[name]}
        if due:
            due |= {policy.name: policy for policy in self._successors(policies, due, edited)}
        return {name: policy for name, policy in due.items() if policy != policies.get(name)}

    def _due(self, added: QueuePolicy, policies: Policies) -> QueuePolicy | None:
        """Return an added policy as it should be now, or None if it should go.

        A copy follows its source. A list stays as it is for as long as it gives all its queues the right settings.
        """
        if added.name.startswith(_COPY):
            source = policies.get(added.name.removeprefix(_COPY))
            return self._translation((), ()).updated(added, source) if source else None
        names = {name for name in listed_in(added.pattern) or () if name in self.queues}
        sources = [policy for policy in policies.values() if policy.fits(CLASSIC, self.version)]
        # Skip the queues for which only RabbitMQ can evaluate a pattern: a guess could change their policy.
        decidable = {
            name for name in names if all(pattern_matches(other.pattern, name) is not None for other in sources)
        }
        translation = self._translation(sources, decidable)
        return added if all(translation.serves(added, self.queues[name]) for name in decidable) else None

    def _successors(
        self, policies: Policies, due: Mapping[str, QueuePolicy | None], edited: Collection[str]
    ) -> Iterator[QueuePolicy]:
        """Return what a conversion would now add for the queues whose added policies are `due` to change or go.

        For example, such a queue may still need its delivery limit lifted.
        """
        quorum_names = {name for name, queue in self.queues.items() if queue["type"] == QUORUM}
        before = self._translation(policies.values(), quorum_names)
        after = self._translation(filter(None, {**policies, **due}.values()), quorum_names)
        changed_sources = {*edited, *(name.removeprefix(_COPY) for name in due)} - due.keys()

        def needs_help(name: str) -> bool:
            """Tell whether this queue has had one of the changing policies, and may be left with the wrong settings."""
            if not any(policy.name in due for policy in before.winners(name, QUORUM)):
                return False
            winners = after.winners(name, QUORUM)
            if any(policy.name in changed_sources and not policy.fits(CLASSIC, self.version) for policy in winners):
                return False  # The operator has just rewritten that policy for quorum queues alone.
            return not (len(winners) == 1 and winners[0].name in due and after.serves(winners[0], self.queues[name]))

        affected = set(filter(needs_help, quorum_names))
        added, _ = after.additions([self.queues[name] for name in sorted(affected)], quorum_names - affected, False)
        return (replace(policy, names=frozenset()) for policy in added)

    def _translation(self, policies: Iterable[QueuePolicy], names: Collection[str]) -> PolicyTranslation:
        """Return a translation of these policies, each matched against these queue names."""
        matched_policies = [replace(policy, names=_matched(policy, names)) for policy in policies]
        return PolicyTranslation(matched_policies, self.version, self.is_operator)


def _matched(policy: QueuePolicy, names: Collection[str]) -> frozenset[str]:
    """Return those of the names that the policy matches. A pattern that cannot be decided counts as a match."""
    if policy.name.startswith(_LIST) and (listed_names := listed_in(policy.pattern)) is not None:
        return frozenset(name for name in listed_names if name in names)
    return frozenset(name for name in names if pattern_matches(policy.pattern, name) is not False)


def is_policy(section: str, row: Row) -> bool:
    """Tell whether the row is a policy or an operator policy."""
    return section == "policies" or (section == "parameters" and row.get("component") == OPERATOR_POLICY)


def _by_place(section_rows: Iterable[tuple[str, Row]]) -> Mapping[tuple[str, str], Policies]:
    """Group the policies and operator policies among these rows by vhost and section.

    Malformed ones are skipped, since the import will say what is wrong with them.
    """
    places: dict[tuple[str, str], dict[str, QueuePolicy]] = defaultdict(dict)
    for section, row in section_rows:
        fields = row if section == "policies" else row.get("value")
        if is_policy(section, row) and isinstance(fields, Mapping) and _is_complete(fields):
            policy = QueuePolicy.of({**fields, "name": row["name"], "names": ()}, ())
            places[row["vhost"], section][policy.name] = policy
    return places


def _is_complete(fields: Row) -> bool:
    has_scope = isinstance(fields.get("pattern"), str) and isinstance(fields.get("priority", 0), int)
    return has_scope and isinstance(fields.get("definition"), dict)


def _row(section: str, vhost: str, policy: QueuePolicy) -> Row:
    """Return the policy as a row of this section. An operator policy is a parameter, with its fields in `value`."""
    row = policy.row(vhost)
    if section == "policies":
        return row
    value = {name: part for name, part in row.items() if name not in ("vhost", "name")}
    return {"vhost": vhost, "component": OPERATOR_POLICY, "name": policy.name, "value": value}
