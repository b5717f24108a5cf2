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
held, the operator has gone back to it, and it comes into force again. The same goes for the applications' accounts;
see `application_choice.py`.
"""

import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from rmqcluster.base.config.applications import with_applications
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.config.signatures import signer
from rmqcluster.base.text import listed
from rmqcluster.broker.admin import discards, record_store
from rmqcluster.broker.admin.application_choice import ApplicationChoice, from_request
from rmqcluster.broker.admin.comparison_schedule import ComparisonSchedule
from rmqcluster.broker.admin.definitions_comparison import Compared, Complete, compared, distrusted, read_live
from rmqcluster.broker.admin.discards import QueueCounter
from rmqcluster.broker.admin.row_writer import (
    RowWriter,
    naming,
)
from rmqcluster.broker.conf import operator_files
from rmqcluster.broker.definitions import applied, deliveries, leftovers, live, rows, task_rows, wanted_rows
from rmqcluster.broker.definitions.applied import Applied, AppliedApplications, DefinitionsSource
from rmqcluster.broker.definitions.comparison import Action, Cause, RowDifference, is_lasting
from rmqcluster.broker.definitions.desired import PARAMETER, wanted_stamp
from rmqcluster.broker.definitions.leftovers import Thing
from rmqcluster.broker.definitions.reading import Definitions, compacted
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.cluster.core.differences import MemberFiles, covered_parts, stamp_wanted
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.errors import CommandFailed, ConfigurationError, OperationRefused

COMPARE_SECONDS = 25.0  # between comparisons: while members change, queues are inspected far more often
_NAMES_MAX = 20  # in a summary, which is stored in Redis


class Provisioner:
    """Provisions the cluster for a supervisor, and offers it all other commands on its broker.

    It implements the supervisor's `Commands` protocol, mostly by passing on methods of `acts`, which runs RabbitMQ's
    tools. The methods are slow, so call them from a worker thread. `complete` adds to a file's definitions what the
    settings call for, and `completing` returns such a function for the settings with other applications.

    `stamp` is the hash of all that this member wants provisioned. `origin` is a hash of the same without the
    definitions file, followed by that file's fingerprint. `applications` is a hash of the settings without the
    applications' accounts, followed by the fingerprint of those.
    """

    def __init__(
        self,
        settings: Settings,
        definitions: Definitions | None,
        acts: Ctl,
        complete: Complete = lambda definitions: definitions,
        *,
        completing: Callable[[Settings], Complete] | None = None,
        sleep: Callable[[float], None] = time.sleep,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._settings = settings
        self._ctl = acts
        self._completing = completing or (lambda _: complete)
        self._source = DefinitionsSource(definitions, settings.quorum_vhosts)
        self._file_fingerprint = self._source.fingerprint
        self._settings_hash = wanted_stamp(settings, complete(None))[:16]
        self.stamp = wanted_stamp(settings, complete(definitions))
        self.origin = f"{self._settings_hash}-{self._file_fingerprint}"
        self._choice = ApplicationChoice(settings)
        rest = with_applications(settings, ())
        self._rest_hash = wanted_stamp(rest, self._completing(rest)(None))[:16]
        self.applications = f"{self._rest_hash}-{self._choice.fingerprint}"
        # Assume that this is the only member, until the supervisor replaces `members`.
        only_me = MemberFiles(frozenset({self._settings_hash}), frozenset({self._file_fingerprint}), are_all=True)
        only_me = only_me._replace(
            rest=frozenset({self._rest_hash}), applications=frozenset({self._choice.fingerprint})
        )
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
        self._rows = RowWriter(settings, acts, lambda: self.members(), sleep, monotonic)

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
            if report.provisioned[0]:  # A cluster that awaits its adoption has no stamp, and is left as it is.
                self._lift_delivery_limits()
        self._reported_queues -= {queue.label for queue in report.queues}
        return replace(
            report,
            absent=tuple(sorted(self._required_queues - {queue.label for queue in report.queues})),
            leftovers=tuple(map(leftovers.in_words, self._leftovers(report))),
            other_leftovers=self._findings.other_leftovers,
            drift=self._findings.drift,
            needs_provisioning=self._findings.needs_provisioning,
        )

    def _lift_delivery_limits(self) -> None:
        """Keep this broker lifting the default delivery limit. After a failure, the next inspection tries again."""
        with suppress(CommandFailed):
            self._ctl.read_json(deliveries.RENEW, deadline_seconds=deliveries.SECONDS)

    def _read_state(self) -> object:
        # Whether a policy stays withheld depends on the queues' messages, which the checksum does not cover.
        moment = self._monotonic() if self._withheld else None
        return self._ctl.read_json(live.CHECKSUM, deadline_seconds=live.SECONDS), self.members(), moment

    def _counter(self) -> QueueCounter:
        return QueueCounter(lambda expression: self._ctl.read_json(expression, deadline_seconds=live.SECONDS))

    def _refresh_findings(self) -> int:
        """Compare the definitions, remember the findings, and return the broker's number of rows."""
        comparison = self._compare_in_force()
        self._remember_findings(comparison)
        return sum(map(len, comparison.broker.definitions.values()))

    def provision(self, cluster_id: str) -> None:
        """Import the rows that were edited or lost, and update the record. Raises CommandFailed; then run it again."""
        members = self.members()
        comparison = self._compare_in_force(members)
        last_applied = comparison.last_applied
        uses_own_file = comparison.source is self._source
        held: tuple[str, ...] = ()
        if last_applied and (not uses_own_file or last_applied.files[0] == self._file_fingerprint):
            held = last_applied.still_held(members)
        if last_applied and not uses_own_file:
            files = last_applied.files
        else:
            files = applied.lineage(self._file_fingerprint, last_applied, held)
        head = {**_ids(comparison.record, cluster_id), "stamp": self._stamp_wanted(comparison.record)}
        self._withheld = comparison.to_withhold(self._counter())
        changes = [change for change in comparison.changes() if change.key not in self._withheld]
        self._reconcile(comparison, head, files, held, changes, self._choice.to_record(comparison.record, members))
        self._lift_delivery_limits()

    def _stamp_wanted(self, record: Mapping[str, Any]) -> str:
        stamp, covers = applied.stamp_in(record)
        return stamp_wanted(self.stamp, self.origin, stamp, covers, self.applications)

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
        handed_applications = from_request(handover)
        # Members may differ in their applications if the request has the wanted ones, or the record covers them all.
        broker = read_live(self._ctl)
        record = broker.parameter(PARAMETER)
        recorded = self._choice.recorded(record)
        accepted = members.applications if handed_applications is not None else recorded and recorded.fingerprints
        differ_in_applications = members.rest == {self._rest_hash} and members.applications <= set(accepted or ())
        if members.settings - {self._settings_hash} and not differ_in_applications:
            raise OperationRefused("the members differ in their settings or release: finish that change first")
        definitions = handover["definitions"] and compacted(handover["definitions"])
        source = DefinitionsSource(definitions, tuple(handover["quorum_vhosts"]))
        if handed_applications is None:
            settings = self._choice.in_force(record, members)
        else:
            settings = with_applications(self._settings, handed_applications)
        try:
            operator_files.check_needs(Path("the definitions"), source.definitions, settings)
        except ConfigurationError as error:
            raise OperationRefused(str(error)) from error
        comparison = compared(broker, source, settings, self._completing(settings))
        last_applied = comparison.last_applied
        (stamp, origins) = applied.stamp_in(comparison.record)
        if last_applied is None:
            raise OperationRefused("the cluster has not been provisioned yet: type the command again")
        # A member that is absent may have any file that was held, or the one that was in force.
        files_of_absent_members = () if members.are_all else (*last_applied.held, last_applied.files[0])
        held = tuple(sorted({*members.files, *files_of_absent_members} - {source.fingerprint}))
        agreed = set(handover["agreed"])
        changes = comparison.changes(agreed)
        # The command has checked this too, but messages may have arrived since.
        discards.check_agreed(comparison.discards(changes, self._counter()), handover.get("may_discard", ()))
        covers_our_settings = any(self._settings_hash in origin or self._rest_hash in origin for origin in origins)
        head = {
            **_ids(comparison.record, comparison.record.get("cluster_id")),
            "stamp": stamp if covers_our_settings else self.stamp,
        }
        files = applied.lineage(source.fingerprint, last_applied, held)
        if handed_applications is None:
            applications = self._choice.to_record(record, members)
        else:
            applications = self._choice.after_apply(handed_applications, comparison.wanted, record, members)
        after = self._reconcile(comparison, head, files, held, changes, applications)
        return _summary(comparison, after, agreed)

    def prune(self) -> str:
        """Remove the leftover accounts, permissions and queues, and return a summary.

        Streams are kept, and so are queues that hold messages, are in use or do not answer.
        """
        comparison = self._compare_in_force()
        self._remember_findings(comparison)
        unwanted = self._leftovers(self._ctl.replicas.queues())
        kept = self._rows.remove_things(unwanted)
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

    def _compare_in_force(self, members: MemberFiles | None = None) -> Compared:
        """Read the broker, and compare it with the definitions in force.

        These are the ones in the record if they supersede this member's file, and that file otherwise. A record without
        a valid signature is used too, but what only it asks for counts as drift.
        """
        broker = read_live(self._ctl)
        record = broker.parameter(PARAMETER)
        recorded_source = self._superseding_source(record)
        settings = self._choice.in_force(record, members or self.members())

        def against(source: DefinitionsSource) -> Compared:
            return compared(broker, source, settings, self._completing(settings), self.stamp)

        if recorded_source is None:
            return against(self._source)
        if applied.is_signed(record, signer(self._settings, PARAMETER)):
            return against(recorded_source)
        own = against(self._source)
        try:
            return distrusted(against(recorded_source), own)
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
        stamp, _ = applied.stamp_in(comparison.record)
        if stamp != self._stamp_wanted(comparison.record):
            self._findings = QueueReport()
            self._wanted_things = None
            return
        was_withheld = self._withheld
        self._withheld = comparison.to_withhold(self._counter())
        has_become_harmless = any(change.key in was_withheld - self._withheld for change in comparison.changes())
        uses_own_file = comparison.source is self._source
        is_record_outdated = (
            not last_applied
            or (uses_own_file and last_applied.files[0] != self._file_fingerprint)
            or last_applied.still_held(self.members()) != last_applied.held
            or self._choice.to_record(comparison.record, self.members()) != self._choice.recorded(comparison.record)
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
                if difference.action is Action.REMOVE and not wanted_rows.thing(difference.section, difference.row)
            ),
            drift=tuple(
                difference.subject + (" (may discard messages)" if difference.key in self._withheld else "")
                for difference in drift
            ),
            needs_provisioning=is_record_outdated
            or has_become_harmless
            or self._lacks_task_rows(comparison)
            or any(difference.section != "queues" for difference in lost),
        )

    def _lacks_task_rows(self, comparison: Compared) -> bool:
        """Tell whether a release or a setting has changed the rows for the queues of tasks. No origin shows that."""
        return any(
            task_rows.is_task_row(change.section, change.row) and change.key not in self._withheld | self._stubborn
            for change in comparison.changes()
        )

    def _reconcile(
        self,
        comparison: Compared,
        head: dict[str, Any],
        files: tuple[str, ...],
        held: tuple[str, ...],
        changes: Sequence[RowDifference],
        applications: AppliedApplications | None,
    ) -> Compared:
        """Make these of the `changes` that `comparison` calls for, write the record, and return what still differs.

        `head` has the record's cluster id and stamp. `files`, `held` and `applications` become the fields of
        `Applied` with those names. An edit that is left out stays pending.
        """
        to_import = [change for change in changes if change.action not in (Action.REMOVE, Action.DISABLE)]
        to_remove = [change for change in changes if change.action is Action.REMOVE]
        left_out = {change.key for change in comparison.changes()} - {change.key for change in changes}
        self._report_deleted_queues(comparison)
        self._rows.import_rows(comparison, [*naming(comparison, head["cluster_id"]), *to_import])
        self._rows.revoke(comparison, changes)
        self._rows.add_default_account(comparison)
        self._rows.clear_founding(comparison.broker)
        self._rows.remove(to_remove)
        after = self._rows.await_queues(comparison, to_import) if changes else comparison
        self._reported_queues = frozenset()
        after = self._rows.follow_removals(comparison, after) if to_remove else after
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
        left = tuple(difference.key for difference in unwanted)
        now_applied = Applied(source, files, held, comparison.wanted.digests, pending, left, applications)
        provisioned_things = comparison.wanted.things.union(
            filter(None, (wanted_rows.thing(difference.section, difference.row) for difference in unwanted))
        )
        origins = [f"{self._settings_hash}-{file}" for file in files]
        if applications:
            origins = covered_parts(self._rest_hash, files, applications.fingerprints)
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


def _ids(record: Mapping[str, Any], cluster_id: str | None) -> dict[str, Any]:
    """Return the ids for the next record. It keeps the one from before a `recover`, so that restore points go on."""
    former_id = record.get("former_id" if record.get("cluster_id") == cluster_id else "cluster_id")
    return {"cluster_id": cluster_id} | ({"former_id": former_id} if former_id else {})


def _summary(before: Compared, after: Compared, agreed: Collection[str]) -> str:
    """Say what an apply has changed, and which of the `agreed` leftovers it has kept."""
    remaining = {(difference.key, difference.action) for difference in after.differences}
    done = Counter(
        difference.action for difference in before.differences if (difference.key, difference.action) not in remaining
    )
    summary = f"{done[Action.ADD]} added, {done[Action.CHANGE]} changed, {done[Action.REMOVE]} removed"
    summary += f", {done[Action.DISABLE]} disabled" if done[Action.DISABLE] else ""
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
