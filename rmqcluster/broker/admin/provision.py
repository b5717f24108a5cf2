"""Provisions the cluster: imports the accounts, permissions and definitions that are configured.

Only the lease holder does so, once the founding is committed. The global parameter `rmqcluster`, the *record*, says
what was provisioned last. Its *stamp* is a hash of the accounts, passwords and definitions, keyed with the cookie. The
record is written last and every step can be repeated, so an interrupted run is simply done again.

Only rows that the operator has edited, or that were lost, are imported. Drift stays until the operator agrees to its
correction. The monitoring account's rows always count as edited. An edited policy that would discard waiting messages
is *withheld* until the operator agrees, or until it would discard none.

Definitions can also be applied without a restart, so the members' own files may be older than those in force. The
record therefore keeps the applied definitions too (`Applied`), with the fingerprints of the files that they supersede.
A superseded file is *held* if some member has had it ever since the last apply. If all members have a file that is not
held, the operator has gone back to it, and it comes into force again.
"""

import base64
import json
import re
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from rmqcluster.base.config.secrets import verbatim
from rmqcluster.base.config.settings import Account, Secret, Settings
from rmqcluster.base.config.signatures import signer
from rmqcluster.base.retry import Retry
from rmqcluster.broker.account import password_hash
from rmqcluster.broker.admin import discards, record_store
from rmqcluster.broker.admin.comparison_schedule import ComparisonSchedule
from rmqcluster.broker.admin.discards import Discard, QueueCounter
from rmqcluster.broker.conf import operator_files
from rmqcluster.broker.conf.generated import FOUNDING_VHOST, default_vhost
from rmqcluster.broker.definitions import applied, leftovers, live, rows, wanted_rows
from rmqcluster.broker.definitions.applied import Applied, DefinitionsSource
from rmqcluster.broker.definitions.batches import IMPORT_ORDER, WORK_MAX, batches
from rmqcluster.broker.definitions.comparison import Action, Cause, RowDifference, compare, is_lasting
from rmqcluster.broker.definitions.default_rows import default_rows
from rmqcluster.broker.definitions.desired import PARAMETER, wanted_stamp, with_hash
from rmqcluster.broker.definitions.leftovers import Thing
from rmqcluster.broker.definitions.live import Live
from rmqcluster.broker.definitions.policy_copies import is_copy, is_policy
from rmqcluster.broker.definitions.reading import Definitions, compacted
from rmqcluster.broker.definitions.wanted_rows import CLUSTER_NAME, History, Wanted
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.cluster.core.differences import MemberFiles, stamp_wanted
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.errors import CommandFailed, ConfigurationError, OperationRefused

SETTLE_SECONDS = 30.0  # the wait for the next imported queue: on 3.10 an import continues after its command has ended
COMPARE_SECONDS = 25.0  # between comparisons: while members change, queues are inspected far more often
_POLL_SECONDS = 0.25
IMPORT_WORK_MAX = 2 * WORK_MAX  # more than through the management API, because each batch starts an Erlang VM
REMOVED_ROWS_MAX = 200  # in one command
REMOVED_THINGS_MAX = 50  # fewer, because deleting a queue takes longer
_NAMES_MAX = 20  # in a summary, which is stored in Redis
# Matches the credentials in a URI. RabbitMQ quotes a URI that it refuses, and its message may be cut off in the
# middle.
_LOGIN = re.compile(r"://[^/\s]*@|://\S*$")
Complete = Callable[[Definitions | None], Definitions | None]  # adds the definitions that the settings call for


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
        """Return the rows to import or remove, in the order in which that is done within each section.

        `agreed` has the keys of the drift that the operator wants corrected, and of the leftovers to remove.
        """
        return discards.in_safe_order(
            difference
            for difference in self.differences
            if difference.is_due
            or (difference.action is Action.REMOVE and difference.cause is Cause.EDIT)
            or (difference.key in agreed and (difference.is_importable or difference.action is Action.REMOVE))
        )

    def discards(self, changes: Sequence[RowDifference], counter: QueueCounter) -> list[Discard]:
        """Return what these changes would discard, together with the changes of policies' copies that they entail."""
        if self.is_new_cluster:
            return []
        return discards.of_changes(self.broker, [*changes, *self._following(changes)], counter)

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
    hashes = {row["name"]: str(row.get("password_hash")) for row in broker.definitions["users"]}
    accounts = tuple(_as_stored(account, hashes.get(account.name, "")) for account in settings.accounts)
    definitions = complete(source.definitions)
    record = broker.parameter(PARAMETER)
    wanted = wanted_rows.wanted(replace(settings, accounts=accounts), definitions, source.quorum_vhosts)
    history = wanted_rows.history(record, wanted if record.get("stamp") == own_stamp else None)
    return Compared(broker, source, wanted, history, compare(wanted, broker, history))


def _distrusted(recorded: Compared, own: Compared) -> Compared:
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


def _naming(comparison: Compared, cluster_id: str) -> list[RowDifference]:
    """Return the row that names a new cluster, unless the operator's configuration or definitions name it.

    An existing cluster is left as it is, because its federation links would abandon their upstream queues. RabbitMQ
    imports global parameters before policies, so the first link already has the name.
    """
    section = "global_parameters"
    parameters = [*comparison.broker.definitions[section], *comparison.wanted.of(section)]
    if not comparison.is_new_cluster or any(row["name"] == CLUSTER_NAME for row in parameters):
        return []
    row = {"name": CLUSTER_NAME, "value": f"rmqcluster-{cluster_id[:12]}"}
    return [RowDifference(Action.ADD, Cause.EDIT, section, rows.key(section, row), row)]


class Provisioner:
    """Provisions the cluster for a supervisor, and offers it all other commands on its broker.

    It implements the supervisor's `Commands` protocol, mostly by passing on methods of `acts`, which runs RabbitMQ's
    tools. The methods are slow, so call them from a worker thread. `complete` adds to a file's definitions what the
    settings call for.

    `stamp` is the hash of all that this member wants provisioned. `origin` is a hash of the same without the
    definitions file, followed by that file's fingerprint.
    """

    def __init__(
        self,
        settings: Settings,
        definitions: Definitions | None,
        acts: Ctl,
        complete: Complete = lambda definitions: definitions,
        *,
        sleep: Callable[[float], None] = time.sleep,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._settings = settings
        self._ctl = acts
        self._complete = complete
        self._source = DefinitionsSource(definitions, settings.quorum_vhosts)
        self._file_fingerprint = self._source.fingerprint
        self._settings_hash = wanted_stamp(settings, complete(None))[:16]
        self.stamp = wanted_stamp(settings, complete(definitions))
        self.origin = f"{self._settings_hash}-{self._file_fingerprint}"
        # Assume that this is the only member, until the supervisor replaces `members`.
        only_me = MemberFiles(frozenset({self._settings_hash}), frozenset({self._file_fingerprint}), are_all=True)
        self.members: Callable[[], MemberFiles] = lambda: only_me
        # Gets the defined queues, as "vhost name", that were deleted and are about to be declared again.
        self.on_deleted_queues: Callable[[tuple[str, ...]], None] = lambda _: None
        self._reported_queues: frozenset[str] = frozenset()  # those of them that are not known to be back yet
        self._findings = QueueReport()  # the drift and leftovers of the last comparison
        self._schedule = ComparisonSchedule(COMPARE_SECONDS, monotonic)
        # The leftovers that an inspection cannot find, because the record is stored in parts.
        self._compared_leftovers: frozenset[Thing] = frozenset()
        self._required_queues: frozenset[str] = frozenset()  # as "vhost name"
        # The configured accounts, permissions and queues; None while the cluster has another configuration.
        self._wanted_things: frozenset[Thing] | None = None
        # Keys of rows that were still missing after their import. They are reported as drift, and cause no new
        # provisioning.
        self._stubborn: frozenset[str] = frozenset()
        self._withheld: frozenset[str] = frozenset()  # the keys of the policies that were withheld at the last check
        self._monotonic = monotonic
        replicas = acts.replicas
        self.grow = replicas.grow
        self.rebalance = replicas.rebalance
        self.forget = replicas.forget
        self.drain = replicas.drain
        self.revive = replicas.revive
        self.prepare_stop = replicas.prepare_stop
        self.repair_streams = replicas.repair_streams
        self.count_try = acts.repairs.count_try
        self.restart_parts = acts.repairs.restart_parts
        self.rebuild_replica = acts.repairs.rebuild_replica
        self.relocation = acts.relocation
        recovery = acts.recovery
        self.prepare_boot = recovery.prepare_boot
        self.release = recovery.release
        self.unlisted_replicas = recovery.unlisted_replicas
        self.settle = recovery.settle
        self.load_tables = acts.tables.load
        self.join = acts.join
        self.strange_contents = acts.strange_contents
        self.within = acts.within
        self.await_end = acts.await_end
        self._settling = Retry(SETTLE_SECONDS, _POLL_SECONDS, sleep=sleep, monotonic=monotonic)

    def has_unnamed_links(self) -> bool:
        return self._ctl.replicas.has_unnamed_links()

    def glance_at_queues(self) -> QueueReport:
        """Inspect only the replicated queues, in one look. One that is being declared or deleted may seem broken."""
        return self._ctl.replicas.look_at_replicas()

    def queues(self) -> QueueReport:
        """Inspect the queues, and add to the report how the cluster differs from its definitions.

        The definitions are compared again only on schedule or after a provisioning, and never in a minority.
        Otherwise the last findings are repeated.
        """
        report = self._ctl.replicas.queues()
        # A minority's metadata may be out of date, or slow to read.
        is_minority = 2 * len(report.running) < len(report.members)
        if not is_minority:
            with suppress(CommandFailed):  # the replicas matter more, so keep the last findings and go on
                self._schedule.run(self._read_state, self._refresh_findings)
        self._reported_queues -= {queue.label for queue in report.queues}
        return replace(
            report,
            absent=tuple(sorted(self._required_queues - {queue.label for queue in report.queues})),
            leftovers=tuple(map(leftovers.in_words, self._leftovers(report))),
            other_leftovers=self._findings.other_leftovers,
            drift=self._findings.drift,
            needs_provisioning=self._findings.needs_provisioning,
        )

    def _read_state(self) -> object:
        # Whether a policy stays withheld depends on the queues' messages, which the checksum does not cover.
        moment = self._monotonic() if self._withheld else None
        return self._ctl.read_json(live.CHECKSUM, deadline_seconds=live.SECONDS), self.members(), moment

    def _counter(self) -> QueueCounter:
        return QueueCounter(lambda expression: self._ctl.read_json(expression, deadline_seconds=live.SECONDS))

    def _to_withhold(self, comparison: Compared) -> frozenset[str]:
        """Return the keys of the edited policies that would discard messages, or may. Raises CommandFailed.

        The check is repeated without them, because they may have shielded a queue from another policy.
        """
        counter = self._counter()
        changes = comparison.changes()
        withheld: frozenset[str] = frozenset()
        while losses := comparison.discards([change for change in changes if change.key not in withheld], counter):
            causes = {loss.cause.key for loss in losses} - withheld
            # A copy that follows a removal cannot be withheld by itself.
            if causes.isdisjoint(change.key for change in changes):
                causes = {change.key for change in changes if is_policy(change.section, change.row)}
            withheld |= causes
        return withheld

    def _refresh_findings(self) -> int:
        """Compare the definitions, remember the findings, and return the broker's number of rows."""
        comparison = self._compare_in_force()
        self._remember_findings(comparison)
        return sum(map(len, comparison.broker.definitions.values()))

    def provision(self, cluster_id: str) -> None:
        """Import the rows that were edited or lost, and update the record. Raises CommandFailed; then run it again."""
        comparison = self._compare_in_force()
        last_applied = comparison.last_applied
        members = self.members()
        uses_own_file = comparison.source is self._source
        held: tuple[str, ...] = ()
        if last_applied and (not uses_own_file or last_applied.files[0] == self._file_fingerprint):
            held = last_applied.still_held(members)
        if last_applied and not uses_own_file:
            files = last_applied.files
        else:
            files = applied.lineage(self._file_fingerprint, last_applied, held)
        stamp = stamp_wanted(self.stamp, self.origin, *applied.stamp_in(comparison.record))
        self._withheld = self._to_withhold(comparison)
        changes = [change for change in comparison.changes() if change.key not in self._withheld]
        self._reconcile(comparison, {"cluster_id": cluster_id, "stamp": stamp}, files, held, changes)

    def apply(self, request: str) -> str:
        """Apply the definitions that a command has handed to this broker under the name `request`; return a summary.

        Raises OperationRefused or CommandFailed.
        """
        # This is sent as a read, which starts no Erlang VM but may run twice. At worst the second run finds
        # nothing, and the request is refused.
        handover = self._ctl.read_json(live.TAKE_OVER)
        members = self.members()
        if not isinstance(handover, dict) or handover.get("name") != request:
            raise OperationRefused("the definitions have not reached the monitor's broker: type the command again")
        if members.settings - {self._settings_hash}:
            raise OperationRefused("the members differ in their settings or release: finish that change first")
        definitions = handover["definitions"] and compacted(handover["definitions"])
        source = DefinitionsSource(definitions, tuple(handover["quorum_vhosts"]))
        try:
            operator_files.check_needs(Path("the definitions"), source.definitions, self._settings)
        except ConfigurationError as error:
            raise OperationRefused(str(error)) from error
        comparison = compared(read_live(self._ctl), source, self._settings, self._complete)
        last_applied = comparison.last_applied
        (stamp, origins) = applied.stamp_in(comparison.record)
        if last_applied is None:
            raise OperationRefused("the cluster has not been provisioned yet: type the command again")
        # A member that is absent may have any file that was held, or the one that was in force.
        files_of_absent_members = () if members.are_all else (*last_applied.held, last_applied.files[0])
        held = tuple(sorted({*members.files, *files_of_absent_members} - {source.fingerprint}))
        agreed = set(handover["agreed"])
        changes = comparison.changes(agreed)
        # The command has checked this too, but messages may have arrived since, or it is of an earlier release.
        discards.check_agreed(comparison.discards(changes, self._counter()), handover.get("may_discard", ()))
        covers_our_settings = any(origin.startswith(self._settings_hash) for origin in origins)
        head = {
            "cluster_id": comparison.record.get("cluster_id"),
            "stamp": stamp if covers_our_settings else self.stamp,
        }
        files = applied.lineage(source.fingerprint, last_applied, held)
        after = self._reconcile(comparison, head, files, held, changes)
        remaining = {(difference.key, difference.action) for difference in after.differences}
        done = Counter(
            difference.action
            for difference in comparison.differences
            if (difference.key, difference.action) not in remaining
        )
        summary = f"{done[Action.ADD]} added, {done[Action.CHANGE]} changed, {done[Action.REMOVE]} removed"
        kept = [
            difference.subject
            for difference in after.differences
            if difference.cause is Cause.LEFTOVER and difference.key in agreed
        ]
        return (
            f"{summary}; kept, since they are streams, hold messages or are in use: {listed(tuple(kept), _NAMES_MAX)}"
            if kept
            else summary
        )

    def prune(self) -> str:
        """Remove the leftover accounts, permissions and queues, and return a summary.

        Streams are kept, and so are queues that hold messages, are in use or do not answer.
        """
        comparison = self._compare_in_force()
        self._remember_findings(comparison)
        unwanted = self._leftovers(self._ctl.replicas.queues())
        kept = self._remove_things(unwanted)
        removed = [thing for thing in unwanted if thing not in kept]
        if removed and record_store.is_split(comparison.broker):  # The broker updates only a record that is whole.
            made = sorted(map(list, wanted_rows.made_things(comparison.record).difference(removed)))
            record_store.write(self._ctl, comparison.broker, comparison.record | {"made": made}, self.members())
        self._schedule.reset()
        sentences = [f"removed {listed(tuple(map(leftovers.in_words, removed)), _NAMES_MAX) or 'nothing'}"]
        if kept:
            kept_names = listed(tuple(map(leftovers.in_words, sorted(kept))), _NAMES_MAX)
            sentences.append(
                f"kept {kept_names}: only queues that answer, are empty and unused are removed, and no stream"
            )
        return "; ".join(sentences)

    def _leftovers(self, report: QueueReport) -> list[Thing]:
        """Return the accounts, permissions and queues that were once provisioned and are no longer configured."""
        existing = report.provisioned[1] | self._compared_leftovers
        return [] if self._wanted_things is None else leftovers.beyond(existing, self._wanted_things)

    def _compare_in_force(self) -> Compared:
        """Read the broker, and compare it with the definitions in force.

        These are the ones in the record if they supersede this member's file, and that file otherwise. A record without
        a valid signature is used too, but what only it asks for counts as drift.
        """
        broker = read_live(self._ctl)
        record = broker.parameter(PARAMETER)
        recorded_source = self._superseding_source(record)

        def against(source: DefinitionsSource) -> Compared:
            return compared(broker, source, self._settings, self._complete, self.stamp)

        if recorded_source is None:
            return against(self._source)
        if applied.is_signed(record, signer(self._settings, PARAMETER)):
            return against(recorded_source)
        own = against(self._source)
        try:
            return _distrusted(against(recorded_source), own)
        except (AttributeError, KeyError, TypeError, ValueError):  # malformed, so rmqcluster did not write this record
            return own

    def _superseding_source(self, record: Mapping[str, Any]) -> DefinitionsSource | None:
        """Return the record's definitions if they take precedence over this member's file."""
        last_applied = applied.read(record)
        if last_applied is None or not last_applied.outranks(self._file_fingerprint, self.members()):
            return None
        return last_applied.source

    def _remember_findings(self, comparison: Compared) -> None:
        """Store the required queues, drift and leftovers, on which `queues` reports until the next comparison.

        Drift and leftovers are not reported while the cluster is provisioned with another configuration than this
        member's, because that one may still want those rows.
        """
        last_applied = comparison.last_applied
        converting = comparison.broker.converting
        queues = (
            row
            for key, (section, row) in comparison.wanted.rows.items()
            if section == "queues" and key not in converting
        )
        self._required_queues = frozenset(f"{row['vhost']} {row['name']}" for row in queues if is_lasting(row))
        stamp, origins = applied.stamp_in(comparison.record)
        if stamp != stamp_wanted(self.stamp, self.origin, stamp, origins):
            self._findings = QueueReport()
            self._wanted_things = None
            return
        was_withheld = self._withheld
        self._withheld = self._to_withhold(comparison)
        has_become_harmless = any(change.key in was_withheld - self._withheld for change in comparison.changes())
        uses_own_file = comparison.source is self._source
        is_record_outdated = (
            not last_applied
            or (uses_own_file and last_applied.files[0] != self._file_fingerprint)
            or last_applied.still_held(self.members()) != last_applied.held
            or record_store.has_wrong_form(comparison.broker, self.members())
        )
        lost = [
            difference
            for difference in comparison.differences
            if difference.cause is Cause.LOST and difference.key not in self._stubborn
        ]
        unwanted = [difference for difference in comparison.differences if difference.cause is Cause.LEFTOVER]
        made = wanted_rows.made_things(comparison.record) if record_store.is_split(comparison.broker) else frozenset()
        self._compared_leftovers = made.intersection(
            wanted_rows.thing(difference.section, difference.row) for difference in unwanted
        )
        drift = [
            difference
            for difference in comparison.differences
            if difference.cause in (Cause.EDIT, Cause.DRIFT) or difference.key in self._stubborn
        ]
        # While this member's newer file is not provisioned yet, nothing counts as a leftover.
        self._wanted_things = (
            None
            if uses_own_file and last_applied and last_applied.files[0] != self._file_fingerprint
            else comparison.wanted.things
        )
        self._findings = QueueReport(
            other_leftovers=tuple(
                difference.subject
                for difference in unwanted
                if not wanted_rows.thing(difference.section, difference.row)
            ),
            drift=tuple(
                difference.subject + (" (may discard messages)" if difference.key in self._withheld else "")
                for difference in drift
            ),
            needs_provisioning=is_record_outdated
            or has_become_harmless
            or any(difference.section != "queues" for difference in lost),
        )

    def _reconcile(
        self,
        comparison: Compared,
        head: dict[str, Any],
        files: tuple[str, ...],
        held: tuple[str, ...],
        changes: Sequence[RowDifference],
    ) -> Compared:
        """Make these of the `changes` that `comparison` calls for, write the record, and return what still differs.

        `head` has the record's cluster id and stamp. `files` and `held` become the fields of `Applied` with those
        names. An edit that is left out stays pending.
        """
        to_import = [change for change in changes if change.action is not Action.REMOVE]
        to_remove = [change for change in changes if change.action is Action.REMOVE]
        left_out = {change.key for change in comparison.changes()} - {change.key for change in changes}
        self._report_deleted_queues(comparison)
        self._import(comparison, [*_naming(comparison, head["cluster_id"]), *to_import])
        self._add_default_account(comparison)
        self._clear_founding(comparison.broker)
        self._remove(to_remove)
        after = self._await_queues(comparison, to_import) if changes else comparison
        self._reported_queues = frozenset()
        after = self._follow_removals(comparison, after) if to_remove else after
        self._stubborn = frozenset(
            difference.key for difference in after.differences if difference.action is Action.ADD and difference.is_due
        )
        unmet = (
            difference
            for difference in after.differences
            if difference.action in (Action.CONVERT, Action.CONFLICT) or difference.key in left_out
        )
        unwanted = [difference for difference in after.differences if difference.cause is Cause.LEFTOVER]
        pending = tuple(dict.fromkeys(difference.key for difference in unmet if difference.cause is Cause.EDIT))
        source = comparison.source.sealed(self._settings.cookie)
        now_applied = Applied(
            source, files, held, comparison.wanted.digests, pending, tuple(difference.key for difference in unwanted)
        )
        provisioned_things = comparison.wanted.things.union(
            filter(None, (wanted_rows.thing(difference.section, difference.row) for difference in unwanted))
        )
        origins = [f"{self._settings_hash}-{file}" for file in files]
        fields = now_applied.as_fields(signer(self._settings, PARAMETER) if comparison.is_trusted else None)
        record = {**head, "made": sorted(map(list, provisioned_things)), "covers": origins, **fields}
        record_store.write(self._ctl, after.broker, record, self.members())
        self._schedule.reset()
        return after

    def _report_deleted_queues(self, comparison: Compared) -> None:
        """Report the lost queues, once however often their import is tried.

        This precedes the import, which may bring them back even if it fails.
        """
        deleted = frozenset(
            rows.label(difference.section, difference.row)
            for difference in comparison.differences
            if difference.section == "queues" and difference.cause is Cause.LOST
        )
        if unreported := deleted - self._reported_queues:
            self.on_deleted_queues(tuple(sorted(unreported)))
        self._reported_queues = deleted

    def _follow_removals(self, before: Compared, after: Compared) -> Compared:
        """Update the copies of the policies that were just removed, and return the comparison after that.

        Copies, which make a policy apply to converted queues, are derived from their source and go with it.
        """
        copies = before.copies_due(after.differences)
        self._import(after, [copy for copy in copies if copy.is_importable])
        self._remove([copy for copy in copies if copy.action is Action.REMOVE])
        return self._await_queues(after, ()) if copies else after

    def _import(self, comparison: Compared, due: Sequence[RowDifference]) -> None:
        """Import these rows, and the copies of policies that a new vhost with quorum queues needs.

        Raises CommandFailed, with the credentials in any URI masked.
        """
        content: dict[str, list[Any]] = {}
        for difference in due:
            content.setdefault(difference.section, []).append(
                with_hash(difference.row) if difference.section == "users" else difference.row
            )
            if (difference.section, difference.action) == ("vhosts", Action.ADD) and comparison.wanted.is_quorum(
                difference.row["name"]
            ):
                for section, row in wanted_rows.policy_copies(
                    comparison.wanted, difference.row["name"], comparison.broker.version
                ):
                    content.setdefault(section, []).append(row)
        try:
            for batch in batches({section: content.get(section, []) for section in IMPORT_ORDER}, IMPORT_WORK_MAX):
                self._ctl.import_definitions(json.dumps(batch).encode())
        except CommandFailed as error:
            # Some rows may have been imported. Record the edited ones as pending and as possible leftovers: if
            # the operator takes the edit back, they then neither count as drift nor are forgotten.
            if last_applied := applied.read(comparison.record):
                edited = {difference.key for difference in due if difference.cause is Cause.EDIT}
                last_applied = replace(
                    last_applied,
                    pending=tuple(sorted(edited.union(last_applied.pending))),
                    left=tuple(sorted(edited.union(last_applied.left))),
                )
                signing = signer(self._settings, PARAMETER)
                fields = last_applied.as_fields(signing if applied.is_signed(comparison.record, signing) else None)
                with suppress(CommandFailed):
                    record_store.write(self._ctl, comparison.broker, comparison.record | fields, self.members())
            raise CommandFailed(_LOGIN.sub("://****@", str(error)), timed_out=error.timed_out) from None

    def _add_default_account(self, comparison: Compared) -> None:
        """Create the account in RABBITMQ_DEFAULT_USER, but only in a new cluster."""
        account = self._settings.default_account
        if account is None or not comparison.is_new_cluster:
            return
        content: dict[str, list[Any]] = {}
        for section, row in default_rows(account, comparison.wanted):
            content.setdefault(section, []).append(row)
        if content:
            self._ctl.import_definitions(json.dumps(content).encode())

    def _clear_founding(self, broker: Live) -> None:
        """Delete `guest`, and the placeholder vhost with which a new cluster keeps clients out until it is
        provisioned.
        """
        if any(row["name"] == "guest" for row in broker.definitions["users"]):
            self._ctl.delete_user("guest")
        if any(row["name"] == FOUNDING_VHOST for row in broker.definitions["vhosts"]):
            self._ctl.set_default_vhost(default_vhost(self._settings))
            self._ctl.delete_vhost(FOUNDING_VHOST)

    def _remove(self, removals: Sequence[RowDifference]) -> None:
        """Remove these rows, bindings first.

        Accounts, permissions and queues go last, through `Ctl.remove`. That keeps streams, and queues that hold
        messages, are in use or do not answer.
        """
        things = {difference.key: wanted_rows.thing(difference.section, difference.row) for difference in removals}
        others = [[difference.section, difference.row] for difference in removals if not things[difference.key]]
        others.sort(key=lambda entry: entry[0] != "bindings")
        for start in range(0, len(others), REMOVED_ROWS_MAX):
            expression = live.removal(others[start : start + REMOVED_ROWS_MAX])
            self._ctl.eval_json(expression, deadline_seconds=leftovers.REMOVE_SECONDS)
        self._remove_things(list(filter(None, things.values())))

    def _remove_things(self, things: Sequence[Thing]) -> set[Thing]:
        """Remove these accounts, permissions and queues in batches, and return those that stay."""
        kept: set[Thing] = set()
        for start in range(0, len(things), REMOVED_THINGS_MAX):
            kept |= self._ctl.remove(things[start : start + REMOVED_THINGS_MAX])
        return kept

    def _await_queues(self, before: Compared, due: Sequence[RowDifference]) -> Compared:
        """Wait until the lasting queues among the imported rows, `due`, exist, and return a new comparison.

        An import may continue after its command has ended. Raises CommandFailed if it stops making progress.
        """
        after = before
        awaited = {
            difference.key for difference in due if difference.section == "queues" and is_lasting(difference.row)
        }

        def absent() -> list[RowDifference]:
            nonlocal after
            broker = read_live(self._ctl)
            after = replace(before, broker=broker, differences=compare(before.wanted, broker, before.history))
            return [
                difference
                for difference in after.differences
                if difference.action is Action.ADD and difference.key in awaited
            ]

        missing_before = len(awaited)
        while missing := self._settling.until_gone(absent):
            if len(missing) >= missing_before:
                detail = f"missing queues: {len(missing)}, {missing[0].subject} first"
                raise CommandFailed(f"the import of definitions has not finished: {detail}")
            missing_before = len(missing)
        return after


def _as_stored(account: Account, stored: str) -> Account:
    """Return the account with the spelling of its password that matches the `stored` hash.

    The cluster may store the password with the byte order mark or carriage return of its file. That spelling is kept:
    an account has only one password, and applications that read the file unchanged would be locked out by the trimmed
    one.
    """
    untrimmed = Secret(verbatim(account.password.value))
    is_stored = password_hash(untrimmed, base64.b64decode(stored)[:4]) == stored
    return replace(account, password=untrimmed) if is_stored else account
