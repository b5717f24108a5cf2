"""The Prometheus metrics of a supervisor, or of `rmqcluster monitor`.

Most are listed in tables, whose rows hold a name, a help text and a function that computes the value. `metrics_text`
renders them, and `docs/http.md` is generated from them. A function returns None if the value is unknown. The metric
then has no sample, and is never reported as 0.
"""

from collections.abc import Callable

from rmqcluster import __version__
from rmqcluster.cluster.core.disk import DiskState
from rmqcluster.cluster.core.links import Link
from rmqcluster.cluster.core.model import BrokerPhase, Observation
from rmqcluster.cluster.core.points import GapKind
from rmqcluster.cluster.core.progress import WorkProgress
from rmqcluster.cluster.core.queues.facts import leaderless, short, stalled
from rmqcluster.cluster.core.records import SET_ASIDE, Counted, Snapshot
from rmqcluster.cluster.core.risks import WARNING_DAYS
from rmqcluster.cluster.core.workload.report import WarningKind, WorkloadReport
from rmqcluster.cluster.status.backups import POINT_RISKS
from rmqcluster.cluster.status.model import BackupStatus, MemberStatus, PointStatus, Status, Verdict
from rmqcluster.cluster.status.warnings import gaps
from rmqcluster.supervisor.api.exposition import Samples, Scrape, Value

Read = Callable[[Status, Snapshot], Value]  # computes a metric that needs a supervisor's snapshot
ReadOfCluster = Callable[[Status, Snapshot | None], Value]  # computes one that also works without a snapshot


def _alarms(status: Status, snapshot: Snapshot | None) -> Value:
    """Count the resource alarms in the cluster, as this member's broker sees them."""
    if snapshot is None:  # `rmqcluster monitor` has no broker, and learns of alarms only from the members' reports.
        return len(status.alarms) if status.proven else None
    return None if snapshot.observation.view is None else len(snapshot.observation.view.alarms)


def _single_copy_messages(status: Status, _: Snapshot | None) -> Value:
    """Count the messages in queues that have a single copy. Return None unless all of them could be counted."""
    single_copies = status.single_copies
    return None if single_copies is None or single_copies.uncounted else single_copies.messages


def _with_redis(read: Callable[[Status], Value]) -> ReadOfCluster:
    """Wrap a metric's function so that its value is unknown while Redis is unreachable."""
    return lambda status, _: read(status) if status.redis_reachable else None


def _as_lease_holder(read: Callable[[Observation], Value]) -> Read:
    """Wrap a metric's function so that only the lease holder reports it, which alone inspects the queues regularly."""

    def value(_: Status, snapshot: Snapshot) -> Value:
        o = snapshot.observation
        lease = o.store.lease if o.store is not None else None
        return read(o) if lease is not None and lease.instance == o.instance else None

    return value


def _short(o: Observation) -> Value:
    """Count the queues that have fewer running replicas than they should."""
    return None if o.queues is None else len(short(o.queues, o.policy.replicas))


def _leaderless(o: Observation) -> Value:
    return None if o.queues is None else len(leaderless(o.queues))


def _stalled(o: Observation) -> Value:
    """Count the queues that have a leader but confirm nothing."""
    return None if o.queues is None else len(stalled(o.queues))


def _expiring(status: Status) -> Samples:
    """Return, for each member and kind of certificate, whether that certificate expires soon."""
    by_node = {row.node: row.expiring for row in status.members if row.expiring is not None}
    return {(node, kind): kind in expiring for node, expiring in by_node.items() for kind in WARNING_DAYS}


def _backup_age(status: Status, snapshot: Snapshot) -> Value:
    age_seconds = status.backups.age_seconds if status.backups else None
    return _as_lease_holder(lambda _: age_seconds)(status, snapshot)


def _of_backups(read: Callable[[BackupStatus], Value]) -> ReadOfCluster:
    return lambda status, _: None if status.backups is None else read(status.backups)


def _of_last_point(read: Callable[[PointStatus], Value]) -> ReadOfCluster:
    return _of_backups(lambda backups: None if backups.last_point is None else read(backups.last_point))


def _point_gaps(status: Status) -> Samples:
    """Return, for each kind of gap, whether the last restore point has one."""
    point = status.backups.last_point if status.backups else None
    return {(kind,): any(gap.kind == kind for gap in point.gaps) for kind in GapKind} if point else {}


def _point_risks(status: Status) -> Samples:
    return {(kind,): status.risks[kind] is not None for kind in POINT_RISKS if kind in status.risks}


def _counted(counter: Counted) -> Read:
    """Return a function that reads one of the supervisor's counters. The 0 in the key stands for no particular rule."""
    return lambda _, snapshot: snapshot.counts.get((counter, 0), 0)


def _operation_age(status: Status, snapshot: Snapshot) -> Value:
    """Return the seconds since the current operation was requested, including the time since Redis was last read."""
    store = snapshot.observation.store
    if store is None or store.operation is None:
        return None
    return store.operation_age_seconds + (status.redis_last_contact_seconds or 0.0)


def _held(row: MemberStatus) -> bool | None:
    """Tell whether a member is held. Return None if it has not reported its own state, which leaves `drained` unset."""
    return None if row.drained is None else row.held is not None


def _is_aside(row: MemberStatus) -> bool | None:
    return None if row.state is None else row.state == SET_ASIDE


def _disks(status: Status) -> Samples:
    """Return a sample for each member's disk and each possible state, which is true for the state that it is in."""
    return {
        (row.node, row.host or "", row.disk_path or "", state.value): row.disk_state == state
        for row in status.members
        if row.disk_state is not None
        for state in DiskState
    }


def _link_faults(status: Status) -> Samples:
    """Return a sample for each bad link and each stalling host. The latter has no second host."""
    return {(*(*fault.hosts, "", "")[:2], fault.kind): 1 for fault in status.links.faults}


def _own_links(snapshot: Snapshot) -> tuple[Link, ...]:
    report = snapshot.observation.links.reports.get(snapshot.observation.me)
    return () if report is None else report.links


def _stalled_ratio(_: Status, snapshot: Snapshot) -> Value:
    report = snapshot.observation.links.reports.get(snapshot.observation.me)
    return None if report is None else report.stalled_percent / 100


def _warnings(report: WorkloadReport | None) -> Samples:
    """Count the warnings of each kind."""
    return {(kind.value,): report.count(kind) for kind in WarningKind} if report else {}


def _unchecked(report: WorkloadReport | None) -> Samples:
    """Return, for each kind of warning, whether some check for it could not be made."""
    return {(kind.value,): any(kind in gap.kinds for gap in gaps(report)) for kind in WarningKind}


def _alarm_forecasts(report: WorkloadReport | None) -> Samples:
    """Return the predicted seconds until each member's disk alarm and memory alarm."""
    return {
        (member.node, resource): gauge.alarm_seconds
        for member in (report.members if report else ())
        for resource, gauge in (("disk", member.disk), ("memory", member.memory))
        if gauge is not None
    }


# `metrics_text` computes these itself. Each has a name, a help text and, if it has several labels, their names.
TICK = ("rmqcluster_loop_tick_age_seconds", "Age of the loop's last tick.")
VERDICT = ("rmqcluster_verdict", "1 for the current verdict on the cluster.")
OPERATION = ("rmqcluster_operation_seconds_left", "Until that operation's record expires, unless it is renewed.")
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
LINK_FAULTS = (
    "rmqcluster_link_fault",
    "1 for each lasting fault: no_name, no_answer, large_packets_lost, lossy or stalling.",
    ("host", "other_host", "kind"),
)
BUILD = ("rmqcluster_build_info", "1 for the version of rmqcluster.")
REFUSALS = ("rmqcluster_refusals_total", "Operations that this member refused, by the rule that decided.")
REDIS = ("rmqcluster_redis_read_seconds", "How long Redis took to answer a reading of the whole state.")
RECOVERIES = (
    "rmqcluster_recovery_seconds",
    "From a loss until all members served, fully replicated; reported by the lease holder.",
)
# fmt: off
# Metrics about the whole cluster, which `rmqcluster monitor` reports too.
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
    ("rmqcluster_backup_messages_age_seconds", "Since the last backup or remote restore point with all messages.",
     _of_backups(lambda backups: backups.messages_age_seconds)),
    ("rmqcluster_restore_point_age_seconds", "Since the last restore point.",
     _of_last_point(lambda point: point.age_seconds)),
    ("rmqcluster_restore_point_complete_age_seconds", "Since the last one with all that can be saved.",
     _of_backups(lambda backups: backups.complete_point_age_seconds)),
    ("rmqcluster_restore_point_oldest_age_seconds", "Since the oldest one that is kept.",
     _of_backups(lambda backups: backups.oldest_point_age_seconds)),
    ("rmqcluster_replay_log_reach_seconds", "How far back consumed messages can be replayed.",
     _of_backups(lambda backups: backups.replay_reach_seconds)),
    ("rmqcluster_restore_point_local", "Is the last one only on local volumes?",
     _of_last_point(lambda point: point.is_local)),
)
# Metrics about restore points, which have the label `kind`.
OF_POINTS: tuple[tuple[str, str, tuple[str, ...], Callable[[Status], Samples]], ...] = (
    ("rmqcluster_restore_point_gaps", "Does the last restore point lack that?", ("kind",), _point_gaps),
    ("rmqcluster_restore_point_risks", "Does the status warn of that?", ("kind",), _point_risks),
)
# Metrics without labels that only a supervisor can report.
SINGLE: tuple[tuple[str, str, Read], ...] = (
    ("rmqcluster_broker_ready", "Is this member's broker up?",
     lambda _, snapshot: snapshot.observation.broker.phase is BrokerPhase.READY),
    ("rmqcluster_broker_unexpected_exits", "Recent unexpected exits of this member's broker.",
     lambda _, snapshot: len(snapshot.observation.broker.exits)),
    ("rmqcluster_mutual", "Is this member confirmed?", lambda _, snapshot: snapshot.said.mutual),
    ("rmqcluster_registered", "Is this member registered?", lambda _, snapshot: snapshot.registered),
    ("rmqcluster_held", "Is this member held for the operator?",
     lambda _, snapshot: snapshot.decision.held is not None),
    ("rmqcluster_stalled_ratio", "How much of the last 24 s this member could not run.", _stalled_ratio),
    ("rmqcluster_bugs", "Unexpected errors since the start.", lambda _, snapshot: snapshot.bugs),
    ("rmqcluster_decision_rule", "Number of the rule that decided last.", lambda _, snapshot: snapshot.decision.rule),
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
     "Since the last backup or remote restore point; reported by the lease holder.", _backup_age),
)
# Metrics from the report on the workload's warnings. The third column has the names of the labels.
OF_WORKLOAD: tuple[tuple[str, str, tuple[str, ...], Callable[[WorkloadReport | None], Samples]], ...] = (
    ("rmqcluster_warnings", "Warnings of that kind that the status lists.", ("kind",), _warnings),
    ("rmqcluster_warnings_unchecked", "May warnings of that kind be missing?", ("kind",), _unchecked),
    ("rmqcluster_alarm_forecast_seconds", "Until its disk or memory alarm at the present rate, if one is in sight.",
     ("node", "resource"), _alarm_forecasts),
)
# Metrics with one sample for each of this member's links, which has the label `peer`.
OF_LINKS: tuple[tuple[str, str, Callable[[Link], Value]], ...] = (
    ("rmqcluster_link_loss_ratio", "Recent small probes that got no answer.", lambda link: link.loss_percent / 100),
    ("rmqcluster_link_small_seconds", "Round trip of a small packet, if they pass.", lambda link: link.small_seconds),
    ("rmqcluster_link_large_seconds", "Smoothed round trip after a large packet, if they pass.",
     lambda link: link.large_seconds),
)
# Metrics with one sample for each copy or long boot, which has the labels `node` and `kind`.
OF_PROGRESS: tuple[tuple[str, str, Callable[[WorkProgress], Value]], ...] = (
    ("rmqcluster_progress_ratio", "How much of that copy or boot is done, from 0 to 1.", lambda work: work.ratio),
    ("rmqcluster_progress_seconds_left", "Its estimated time left, if that is known.", lambda work: work.seconds_left),
    ("rmqcluster_progress_idle_seconds", "Since it was last seen to advance.", lambda work: work.idle_seconds),
)
# fmt: on
# Metrics with one sample for each member, which has the label `node`.
OF_MEMBERS: tuple[tuple[str, str, Callable[[MemberStatus], Value]], ...] = (
    ("rmqcluster_member_drained", "Is it in maintenance?", lambda row: row.drained),
    ("rmqcluster_member_set_aside", "Is it set aside because it limps?", _is_aside),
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
    """Return the body of `/metrics`.

    Without a `status`, as before the first tick, it has only the version and the age of the last tick. `rmqcluster
    monitor` passes no `snapshot`, which leaves out the metrics that only a supervisor has.
    """
    scrape = Scrape()
    scrape.labelled(*BUILD, "version", {__version__: 1})
    scrape.single(*TICK, tick_age_seconds)
    if status is not None:
        for name, help_text, read_cluster in OF_CLUSTER:
            scrape.single(name, help_text, read_cluster(status, snapshot))
        scrape.labelled(*VERDICT, "verdict", {verdict.value: verdict is status.verdict for verdict in Verdict})
        if status.operation is not None:
            scrape.labelled(*OPERATION, "kind", {status.operation.kind: status.operation.seconds_left})
        for name, help_text, read_member in OF_MEMBERS:
            scrape.labelled(name, help_text, "node", {row.node: read_member(row) for row in status.members})
        for name, help_text, read_progress in OF_PROGRESS:
            samples: Samples = {(work.node, work.kind): read_progress(work) for work in status.progress}
            scrape.with_labels(name, help_text, ("node", "kind"), samples)
        scrape.with_labels(*DISKS, _disks(status))
        scrape.with_labels(*LINK_FAULTS, _link_faults(status))
        scrape.with_labels(*EXPIRING, _expiring(status))
        for name, help_text, labels, read_points in OF_POINTS:
            scrape.with_labels(name, help_text, labels, read_points(status))
        for name, help_text, labels, read_workload in OF_WORKLOAD:
            scrape.with_labels(name, help_text, labels, read_workload(status.workload))
    if status is not None and snapshot is not None:
        for name, help_text, read_own in SINGLE:
            scrape.single(name, help_text, read_own(status, snapshot))
        for name, help_text, read_link in OF_LINKS:
            scrape.labelled(name, help_text, "peer", {link.peer: read_link(link) for link in _own_links(snapshot)})
        refusals = {
            str(rule): count for (counter, rule), count in snapshot.counts.items() if counter is Counted.REFUSALS
        }
        scrape.labelled(*REFUSALS, "rule", refusals)
        scrape.histogram(*REDIS, snapshot.redis_seconds)
        scrape.histogram(*RECOVERIES, snapshot.recovery_seconds)
    return scrape.text()
