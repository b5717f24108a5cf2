"""Compares a broker's definitions with those that are configured, and derives the changes that this calls for.

The *record* is the global parameter that says what was provisioned last; see `provision.py`.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any

from rmqcluster.base.config.settings import Settings
from rmqcluster.broker.admin import discards
from rmqcluster.broker.admin.discards import Discard, QueueCounter
from rmqcluster.broker.conf.generated import FOUNDING_VHOST
from rmqcluster.broker.definitions import applied, live, rows, wanted_rows
from rmqcluster.broker.definitions.applied import Applied, DefinitionsSource
from rmqcluster.broker.definitions.comparison import Action, Cause, RowDifference, compare
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.broker.definitions.live import Live
from rmqcluster.broker.definitions.policy_copies import is_copy, is_policy
from rmqcluster.broker.definitions.reading import Definitions
from rmqcluster.broker.definitions.wanted_rows import History, Wanted
from rmqcluster.broker.node.ctl import Ctl

Complete = Callable[[Definitions | None], Definitions | None]  # adds the definitions that the settings call for
_ON_REQUEST = (Action.REMOVE, Action.DISABLE)


@dataclass(frozen=True, slots=True)
class Compared:
    """One reading of the broker's definitions, and how they differ from those that `source` asks for."""

    broker: Live
    source: DefinitionsSource
    wanted: Wanted
    history: History
    differences: Sequence[RowDifference]
    is_trusted: bool = True  # False if `source` comes from a record without a valid signature

    @property
    def record(self) -> dict[str, Any]:
        """A copy of the cluster's record of its last provisioning; empty if there is none."""
        return dict(self.broker.parameter(PARAMETER))

    @property
    def last_applied(self) -> Applied | None:
        """The files that the record has, without the definitions themselves and their history."""
        stored = applied.read(self.record, with_definitions=False)
        return stored and Applied(stored.source, stored.files, stored.held)

    def changes(self, agreed: Collection[str] = ()) -> list[RowDifference]:
        """Return the rows to import, disable or remove, in the order in which that is done within each section.

        `agreed` has the keys of the drift that the operator wants corrected, and of the leftovers to remove.
        """
        return discards.in_safe_order(
            difference
            for difference in self.differences
            if difference.is_due
            or (difference.action is Action.REMOVE and difference.cause is Cause.EDIT)
            or (difference.key in agreed and (difference.is_importable or difference.action in _ON_REQUEST))
        )

    def discards(self, changes: Sequence[RowDifference], counter: QueueCounter) -> list[Discard]:
        """Return what these changes would discard, together with the changes of policies' copies that they entail."""
        if self.is_new_cluster:
            return []
        return discards.of_changes(self.broker, [*changes, *self._following(changes)], counter)

    def to_withhold(self, counter: QueueCounter) -> frozenset[str]:
        """Return the keys of the edited policies that would discard messages, or may. Raises CommandFailed.

        The check is repeated without them, because they may have shielded a queue from another policy.
        """
        changes = self.changes()
        withheld: frozenset[str] = frozenset()
        while losses := self.discards([change for change in changes if change.key not in withheld], counter):
            causes = {loss.cause.key for loss in losses} - withheld
            # A copy that follows a removal cannot be withheld by itself.
            if causes.isdisjoint(change.key for change in changes):
                causes = {change.key for change in changes if is_policy(change.section, change.row)}
            withheld |= causes
        return withheld

    def _following(self, changes: Sequence[RowDifference]) -> list[RowDifference]:
        """Predict the changes that `copies_due` will call for after these."""
        removed = {change.key for change in changes if change.action is Action.REMOVE}
        if not any(change.key in removed and is_policy(change.section, change.row) for change in changes):
            return []
        definitions = dict(self.broker.definitions)
        for section in ("policies", "parameters"):
            by_key = {rows.key(section, row): row for row in definitions[section]}
            by_key |= {change.key: dict(change.row) for change in changes if change.section == section}
            definitions[section] = [row for key, row in by_key.items() if key not in removed]
        return self.copies_due(compare(self.wanted, Live(definitions, self.broker.version), self.history))

    def copies_due(self, later: Iterable[RowDifference]) -> list[RowDifference]:
        """Return the differences in policies' copies that a `later` comparison has, and this one has not."""
        return discards.in_safe_order(
            difference
            for difference in later
            if is_copy(difference.section, difference.row) and difference not in self.differences
        )

    @property
    def is_new_cluster(self) -> bool:
        """Whether the cluster was just founded. An adopted one has no record either, but lacks the founding vhost."""
        return not self.record and any(row["name"] == FOUNDING_VHOST for row in self.broker.definitions["vhosts"])


def read_live(ctl: Ctl) -> Live:
    """Read the definitions that the broker has now. Raises CommandFailed."""
    return live.parse(ctl.read_json(live.EXPRESSION, deadline_seconds=live.SECONDS))


def compared(
    broker: Live, source: DefinitionsSource, settings: Settings, complete: Complete, own_stamp: str = ""
) -> Compared:
    """Compare the broker's definitions with those that `source` and the settings ask for. It does no I/O.

    An earlier release recorded only a stamp. If that equals `own_stamp`, exactly this source was provisioned, so no row
    counts as edited.
    """
    definitions = complete(source.definitions)
    record = broker.parameter(PARAMETER)
    wanted = wanted_rows.wanted(settings, definitions, source.quorum_vhosts)
    history = wanted_rows.history(record, wanted if record.get("stamp") == own_stamp else None)
    return Compared(broker, source, wanted, history, compare(wanted, broker, history))


def distrusted(recorded: Compared, own: Compared) -> Compared:
    """Return the comparison with an unsigned record, changed so that nothing is done on that record's word alone.

    A difference that the member's `own` file does not call for becomes drift, which only the operator can have
    corrected.
    """

    own_differences = {difference.key: difference for difference in own.differences}

    def is_only_recorded(difference: RowDifference) -> bool:
        if difference.key not in recorded.wanted.rows:  # such as the copy of a policy
            return difference.cause is Cause.EDIT and difference != own_differences.get(difference.key)
        return difference.is_due and recorded.wanted.rows[difference.key] != own.wanted.rows.get(difference.key)

    differences = [
        replace(difference, cause=Cause.DRIFT) if is_only_recorded(difference) else difference
        for difference in recorded.differences
    ]
    return replace(recorded, differences=differences, is_trusted=False)
