"""What a supervisor reports to Prometheus. A value that is unknown has no sample; it is never reported as 0."""

from collections.abc import Callable
from datetime import UTC, datetime

from rmqcluster import __version__
from rmqcluster.cluster.core.certificates import WARNING_DAYS
from rmqcluster.cluster.core.disk import DiskState
from rmqcluster.cluster.core.model import BrokerPhase, Observation
from rmqcluster.cluster.core.queues.facts import leaderless, short, stalled
from rmqcluster.cluster.core.records import Counted, Snapshot
from rmqcluster.cluster.core.workload.report import WarningKind, WorkloadReport
from rmqcluster.cluster.status.model import MemberStatus, Status, Verdict
from rmqcluster.cluster.status.warnings import gaps
from rmqcluster.supervisor.api.exposition import Samples, Scrape, Value

Read = Callable[[Status, Snapshot], Value]
ReadOfCluster = Callable[[Status, Snapshot | None], Value]


def _alarms(status: Status, mine: Snapshot | None) -> Value:
    if mine is None:  # a monitor learns of alarms only through Redis
        return len(status.alarms) if status.proven else None
    return None if mine.observation.view is None else len(mine.observation.view.alarms)


def _single_copy_messages(status: Status, _: Snapshot | None) -> Value:
    counted = status.single_copies
    return None if counted is None or counted.uncounted else counted.messages


def _with_redis(read: Callable[[Status], Value]) -> ReadOfCluster:
    """Unknown without a reading of Redis."""
    return lambda status, _: read(status) if status.redis_reachable else None


def _as_lease_holder(read: Callable[[Observation], Value]) -> Read:
    """Only the lease holder inspects the queues."""

    def value(_: Status, mine: Snapshot) -> Value:
        seen = mine.observation
        lease = seen.store.lease if seen.store is not None else None
        return read(seen) if lease is not None and lease.instance == seen.instance else None

    return value


def _short(seen: Observation) -> Value:
    return None if seen.queues is None else len(short(seen.queues, seen.policy.replicas))


def _leaderless(seen: Observation) -> Value:
    return None if seen.queues is None else len(leaderless(seen.queues))


def _stalled(seen: Observation) -> Value:
    return None if seen.queues is None else len(stalled(seen.queues))


def _expiring(status: Status) -> Samples:
    by_node = {row.node: row.expiring for row in status.members if row.expiring is not None}
    return {(node, kind): kind in expiring for node, expiring in by_node.items() for kind in WARNING_DAYS}


def _backup_age(seen: Observation) -> Value:
    at = None if seen.queues is None else seen.queues.backup_at
    return None if at is None else max(0.0, datetime.now(UTC).timestamp() - at)


def _counted(what: Counted) -> Read:
    return lambda _, mine: mine.counts.get((what, 0), 0)


def _operation_age(status: Status, mine: Snapshot) -> Value:
    store = mine.observation.store
    if store is None or store.operation is None:
        return None
    return store.operation_age_seconds + (status.redis_last_contact_seconds or 0.0)


def _held(row: MemberStatus) -> bool | None:
    """Known only for members that report their own state."""
    return None if row.drained is None else row.held is not None


def _disks(status: Status) -> Samples:
    return {
        (row.node, row.host or "", row.disk_path or "", state.value): row.disk_state == state
        for row in status.members
        if row.disk_state is not None
        for state in DiskState
    }


def _warnings(report: WorkloadReport | None) -> Samples:
    return {(kind.value,): report.count(kind) for kind in WarningKind} if report else {}


def _unchecked(report: WorkloadReport | None) -> Samples:
    return {(kind.value,): any(kind in gap.kinds for gap in gaps(report)) for kind in WarningKind}


def _alarm_forecasts(report: WorkloadReport | None) -> Samples:
    return {
        (room.node, resource): gauge.alarm_seconds
        for room in (report.members if report else ())
        for resource, gauge in (("disk", room.disk), ("memory", room.memory))
        if gauge is not None
    }


TICK = ("rmqcluster_loop_tick_age_seconds", "Age of the loop's last tick.")
VERDICT = ("rmqcluster_verdict", "1 for the current verdict on the cluster.")
OPERATION = ("rmqcluster_operation_seconds_left", "Until the deadline of that operation.")
EXPIRING = (
    "rmqcluster_member_expiring",
    "Is its certificate, ca or public_certificate near the end of its lifetime?",
    ("node", "kind"),
)
DISKS = (
    "rmqcluster_member_disk_state",
    "1 for how its data volume takes synced writes: ok, slow, hanging, failed or unknown.",
    ("node", "host", "path", "state"),
)
BUILD = ("rmqcluster_build_info", "1 for the version of rmqcluster.")
REFUSALS = ("rmqcluster_refusals_total", "Operations that this member refused, by the rule that decided.")
REDIS = ("rmqcluster_redis_read_seconds", "How long Redis took to answer a reading of the whole state.")
RECOVERIES = (
    "rmqcluster_recovery_seconds",
    "From a loss until all members served, fully replicated; reported by the lease holder.",
)
# fmt: off
OF_CLUSTER: tuple[tuple[str, str, ReadOfCluster], ...] = (
    ("rmqcluster_size", "Expected members.", lambda status, _: status.size),
    ("rmqcluster_epoch", "Newest epoch.", lambda status, _: status.epoch),
    ("rmqcluster_redis_reachable", "Does Redis answer?", lambda status, _: status.redis_reachable),
    ("rmqcluster_redis_last_contact_seconds", "Since Redis last answered.",
     lambda status, _: status.redis_last_contact_seconds),
    ("rmqcluster_alarms", "Resource alarms, each of which blocks publishers on all members.", _alarms),
    ("rmqcluster_operation_in_progress", "Is a disruptive operation under way?",
     _with_redis(lambda status: status.operation is not None)),
    ("rmqcluster_paused", "Are automatic actions paused?", _with_redis(lambda status: status.paused is not None)),
    ("rmqcluster_change_in_progress", "Is a planned change under way?",
     _with_redis(lambda status: status.change is not None)),
    ("rmqcluster_rabbitmq_versions", "Different versions of RabbitMQ among the members.",
     lambda status, _: len(status.versions) or None),
    ("rmqcluster_feature_flags_pending", "Feature flags of the members' series that wait for `finalize`.",
     lambda status, _: None if status.pending_flags is None else len(status.pending_flags)),
    ("rmqcluster_queues_single_copy", "Durable queues with one copy in all vhosts, unless marked as on purpose.",
     lambda status, _: None if status.single_copies is None else status.single_copies.queues),
    ("rmqcluster_queues_single_copy_messages", "Their messages, ready or unacknowledged; unknown while one is down.",
     _single_copy_messages),
)
SINGLE: tuple[tuple[str, str, Read], ...] = (
    ("rmqcluster_broker_ready", "Is this member's broker up?",
     lambda _, mine: mine.observation.broker.phase is BrokerPhase.READY),
    ("rmqcluster_broker_unexpected_exits", "Recent unexpected exits of this member's broker.",
     lambda _, mine: len(mine.observation.broker.exits)),
    ("rmqcluster_mutual", "Is this member confirmed?", lambda _, mine: mine.said.mutual),
    ("rmqcluster_registered", "Is this member registered?", lambda _, mine: mine.registered),
    ("rmqcluster_held", "Is this member held for the operator?", lambda _, mine: mine.decision.held is not None),
    ("rmqcluster_bugs", "Unexpected errors since the start.", lambda _, mine: mine.bugs),
    ("rmqcluster_decision_rule", "Number of the rule that decided last.", lambda _, mine: mine.decision.rule),
    ("rmqcluster_operation_age_seconds", "Since that operation was requested.", _operation_age),
    ("rmqcluster_elections_total", "Master elections by this member.", _counted(Counted.ELECTIONS)),
    ("rmqcluster_removals_total", "Members that this one declared lost.", _counted(Counted.REMOVALS)),
    ("rmqcluster_rebalances_total", "Leader rebalances by this member.", _counted(Counted.REBALANCES)),
    ("rmqcluster_broker_starts_total", "Starts of this member's broker.", _counted(Counted.STARTS)),
    ("rmqcluster_queues_short_of_replicas",
     "Queues with fewer running replicas than their target; reported by the lease holder.", _as_lease_holder(_short)),
    ("rmqcluster_queues_leaderless",
     "Queues and streams without a leader; reported by the lease holder.", _as_lease_holder(_leaderless)),
    ("rmqcluster_queues_stuck",
     "Queues that have a leader and confirm nothing; reported by the lease holder.", _as_lease_holder(_stalled)),
    ("rmqcluster_backup_age_seconds",
     "Since the last backup, if there was one; reported by the lease holder.", _as_lease_holder(_backup_age)),
)
OF_WORKLOAD: tuple[tuple[str, str, tuple[str, ...], Callable[[WorkloadReport | None], Samples]], ...] = (
    ("rmqcluster_warnings", "Warnings of that kind that the status lists.", ("kind",), _warnings),
    ("rmqcluster_warnings_unchecked", "May warnings of that kind be missing?", ("kind",), _unchecked),
    ("rmqcluster_alarm_forecast_seconds", "Until its disk or memory alarm at the present rate, if one is in sight.",
     ("node", "resource"), _alarm_forecasts),
)
# fmt: on
OF_MEMBERS: tuple[tuple[str, str, Callable[[MemberStatus], Value]], ...] = (
    ("rmqcluster_member_drained", "Is it in maintenance?", lambda row: row.drained),
    ("rmqcluster_member_held", "Is it held for the operator?", _held),
    ("rmqcluster_member_running", "Does this member's broker run?", lambda row: row.running),
    ("rmqcluster_member_mutual", "Is this membership confirmed?", lambda row: row.mutual),
    ("rmqcluster_member_registered", "Is it registered?", lambda row: row.registered),
    ("rmqcluster_member_master", "Is it the master?", lambda row: row.role == "master"),
    ("rmqcluster_member_heartbeat_age_seconds", "Since its last heartbeat.", lambda row: row.heartbeat_age_seconds),
    ("rmqcluster_member_certificate_days", "Days until its certificate expires.", lambda row: row.certificate_days),
    ("rmqcluster_member_ca_days", "Days until a CA above that certificate expires.", lambda row: row.ca_days),
    (
        "rmqcluster_member_public_certificate_days",
        "Days until its public certificate expires.",
        lambda row: row.public_certificate_days,
    ),
)


def metrics_text(status: Status | None, snapshot: Snapshot | None, tick_age_seconds: float) -> str:
    """Before the first tick only the version and the age of the loop. `rmqcluster monitor` has no `snapshot`."""
    scrape = Scrape()
    scrape.labelled(*BUILD, "version", {__version__: 1})
    scrape.single(*TICK, tick_age_seconds)
    if status is not None:
        for name, text, of_cluster in OF_CLUSTER:
            scrape.single(name, text, of_cluster(status, snapshot))
        scrape.labelled(*VERDICT, "verdict", {one.value: one is status.verdict for one in Verdict})
        if status.operation is not None:
            scrape.labelled(*OPERATION, "kind", {status.operation.kind: status.operation.seconds_left})
        for name, text, read in OF_MEMBERS:
            scrape.labelled(name, text, "node", {row.node: read(row) for row in status.members})
        scrape.with_labels(*DISKS, _disks(status))
        scrape.with_labels(*EXPIRING, _expiring(status))
        for name, text, labels, of_workload in OF_WORKLOAD:
            scrape.with_labels(name, text, labels, of_workload(status.workload))
    if status is not None and snapshot is not None:
        for name, text, value in SINGLE:
            scrape.single(name, text, value(status, snapshot))
        refusals = {str(rule): count for (what, rule), count in snapshot.counts.items() if what is Counted.REFUSALS}
        scrape.labelled(*REFUSALS, "rule", refusals)
        scrape.histogram(*REDIS, snapshot.redis_seconds)
        scrape.histogram(*RECOVERIES, snapshot.recovery_seconds)
    return scrape.text()
