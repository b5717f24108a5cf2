"""Conclusions that the lease holder draws from an observation and its last queue inspection. Pure.

They say whether all queues are fully replicated, when to inspect again, whether the cluster is calm enough to move
leaders, and what keeps a wiped member from being replaced. A missing replica is *withheld* if no member is known to
have disk space for it. A *long action* is one that runs beside the supervisor's loop, such as an inspection.
"""

from dataclasses import replace

from rmqcluster.base.text import listed
from rmqcluster.cluster.core import backoff, evidence, generations, limping
from rmqcluster.cluster.core.hosts import host_name, is_same_host
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, Observation, StoreView
from rmqcluster.cluster.core.operations import KINDS, Operation, OperationKind
from rmqcluster.cluster.core.queues import facts as queue_facts
from rmqcluster.cluster.core.queues import growth, part_faults
from rmqcluster.cluster.core.remarks import Blocker, BlockerKind
from rmqcluster.cluster.core.versions import join_refusal

MISSING_MOUNT = "the empty directory may be a missing mount"
# The limits of the interval between inspections. `status` calls no cluster healthy whose last inspection is a
# minute old.
INSPECT_SECONDS_MIN = 2.0
INSPECT_SECONDS_MAX = 30.0
SUSPECT_SECONDS = 6.0  # the interval while a replica does not respond
COPYING_SECONDS = 4.0  # the interval while a replica is being copied, whose end the next copy waits for
ENDING_BYTES = 512 * 2**20  # A copy with less than this left may end within that interval, so it gets the shortest.
REBALANCE_AGAIN_SECONDS = (60.0, 600.0)  # the shortest and the longest pause between two rebalances
GRACE_PERIODS_AFTER_STALL = 4  # how long after a member's stall no leaders are moved
ACCEPTED_SECONDS = 3600.0  # how long accepted damage counts as the reason why a member's replicas crash


def live_members(o: Observation) -> frozenset[str]:
    """Return the members that are registered in Redis and have a heartbeat."""
    return o.store.members & o.store.heartbeats.keys() if o.store is not None else frozenset()


def serving(view: StoreView) -> frozenset[tuple[str, str]]:
    """Return the node name and the supervisor's instance of each live member that takes clients and queue leaders.

    A live member without an announcement counts too, with "" as its instance.
    """
    announcements = view.announcements
    live = view.members & view.heartbeats.keys()
    return frozenset(
        (node, announcements[node].instance if node in announcements else "")
        for node in live
        if node not in announcements or _serves(announcements[node])
    )


def _serves(announced: Announcement) -> bool:
    """Tell whether a member takes clients. One whose confirmation is merely unknown at the moment still does."""
    return announced.broker is BrokerPhase.READY and announced.mutual is not False and not announced.drained


def holds_lease(o: Observation) -> bool:
    """Tell whether this instance holds the lease, according to the last reading of Redis."""
    return o.store is not None and o.store.lease is not None and o.store.lease.instance == o.instance


def usable(o: Observation) -> frozenset[str]:
    """Return the members that can take replicas and leaders: those seen running, unless drained or limping."""
    drained = {node for node, peer in evidence.others(o).items() if peer.drained} | ({o.me} if o.drained else set())
    drained |= o.queues.drained if o.queues is not None else frozenset()
    return o.view.running - drained - {limping.limping(o)} if o.view is not None else frozenset()


def failed_lately(o: Observation, longest_seconds: float = backoff.PAUSE_SECONDS_MAX) -> bool:
    """Tell whether the pause after a failed long action still lasts.

    The pause doubles with each failure in a row, up to `longest_seconds`.
    """
    pause_seconds = backoff.pause_seconds(o.failures, longest_seconds)
    return o.act_failed_at is not None and not o.waited(o.act_failed_at, pause_seconds)


def failed_just_now(o: Observation) -> bool:
    """Tell whether a long action failed within the shortest pause. An operator's request waits no longer than that."""
    return o.act_failed_at is not None and not o.waited(o.act_failed_at, backoff.PAUSE_SECONDS)


def is_converting(o: Observation) -> bool:
    """Tell whether the operation under way is a conversion of queues."""
    operation = evidence.operation(o)
    return operation is not None and operation.kind is OperationKind.CONVERT


def is_current(o: Observation) -> bool:
    """Tell whether the queues were inspected after the serving members last changed."""
    return o.queues is not None and o.queues_at >= o.members_changed_at


def inspect_again_seconds(o: Observation) -> float:
    """Return the interval between inspections while something is unfinished.

    It is short right after the members have changed or a replica was added, since the next one may wait for that one.
    Then it grows. It stays short while a fault is suspected.
    """
    if _is_copying(o):
        return INSPECT_SECONDS_MIN if _is_a_copy_ending(o) else COPYING_SECONDS
    if _may_be_stuck(o):
        return SUSPECT_SECONDS
    longest = SUSPECT_SECONDS if _suspects_a_part(o) else INSPECT_SECONDS_MAX
    changed_at = max(o.members_changed_at, o.queues.copied_at if o.queues is not None else 0.0)
    return min(longest, max(INSPECT_SECONDS_MIN, (o.now - changed_at) / 4))


def _is_copying(o: Observation) -> bool:
    """Tell whether a copy of a replica has just begun, or advances."""
    if o.queues is None:
        return False
    return bool(o.queues.receiving) or any(progress.arriving_bytes for progress in o.queues.copies.values())


def _is_a_copy_ending(o: Observation) -> bool:
    copies = o.queues.copies.values() if o.queues is not None else ()
    return any(0 < progress.arriving_bytes < ENDING_BYTES for progress in copies)


def _suspects_a_part(o: Observation) -> bool:
    """Tell whether a vhost, listener, replica or plugin is down, but not yet for long enough to count as a fault."""
    return o.queues is not None and not all(part.lasting for part in o.queues.down_parts)


def _may_be_stuck(o: Observation) -> bool:
    """Tell whether a replica did not respond, or the stream coordinator awaits an action that nobody works on."""
    return o.queues is not None and any(queue.unresponsive or queue.lost_actions for queue in o.queues.queues)


def missing_replicas(o: Observation) -> int:
    """Return how many replicas can be added now, or have to be removed from former members.

    Withheld replicas are not counted, except on a member that arrived after the inspection. The status reports them.
    """
    return growth.missing_count(o.queues, usable(o), o.policy.replicas) if o.queues is not None else 0


def withholds_replicas(o: Observation) -> bool:
    """Tell whether any missing replica is withheld for lack of disk space."""
    return o.queues is not None and bool(growth.plan(o.queues, usable(o), o.policy.replicas).withheld)


def withholds_redundancy(o: Observation) -> bool:
    """Tell whether a withheld replica is needed for redundancy, unlike a stream's extra replica for its readers."""
    if o.queues is None:
        return False
    withheld = growth.plan(o.queues, usable(o), o.policy.replicas).withheld
    return any(growth.lacks_redundancy(replica.queue, o.queues, o.policy.replicas) for replica in withheld)


def is_fully_replicated(o: Observation) -> bool:
    """Tell whether a current inspection found no replica to add or remove, and those on usable members caught up.

    This can be true while a member is down or a replica is withheld, because no replica can be added for those now. A
    queue without a majority on usable members is not checked for having caught up.
    """
    if o.queues is None or not is_current(o):
        return False
    return missing_replicas(o) == 0 and queue_facts.all_caught_up(o.queues, usable(o))


def rebalance_pending(o: Observation) -> bool:
    """Tell whether the queue leaders are unbalanced, and another rebalance is due.

    One is due after each change of the members, and otherwise after a pause, because leaders also move without such a
    change: a restart may be too short to be noticed, and a network cut between two other members can keep leaders from
    moving back. The pause grows while the attempts do not help.
    """
    is_balanced = o.queues is None or not queue_facts.is_worth_rebalancing(o.queues, usable(o))
    shortest_pause, longest_pause = REBALANCE_AGAIN_SECONDS
    # The time before the first attempt does not count, because it may have been spent on a long copy.
    tried_seconds = o.rebalanced_at - max(o.members_changed_at, o.first_rebalanced_at)
    again_seconds = min(longest_pause, max(shortest_pause, tried_seconds))
    return not is_balanced and (o.rebalanced_at < o.members_changed_at or o.waited(o.rebalanced_at, again_seconds))


def is_unfinished(o: Observation) -> bool:
    """Tell whether anything is pending that only another inspection can show to be done.

    A pending rebalance does not count, because it only waits for the cluster to be quiet.
    """
    operation = evidence.operation(o)
    is_joining = operation is not None and KINDS[operation.kind].joins
    is_suspect = _may_be_stuck(o) or _suspects_a_part(o) or (o.queues is not None and bool(o.queues.stranded))
    return is_joining or not is_fully_replicated(o) or withholds_replicas(o) or bool(wiped(o)) or is_suspect


def is_quiet(o: Observation) -> bool:
    """Tell whether the cluster is calm enough to move queue leaders.

    The settle time must have passed since the members last changed. No member may be joining, stopping or drained, and
    there may be no alarm. Nor may a rollout be under way, since its next drain would move the leaders back. This broker
    must see every member that has a heartbeat, but one that is lost altogether is no obstacle.
    """
    if o.store is not None and o.store.change is not None:
        return False
    alarms = o.view.alarms if o.view is not None else ()
    is_any_stopping = any(peer.broker is BrokerPhase.STOPPING for peer in evidence.others(o).values())
    is_any_drained = any(peer.drained for peer in evidence.others(o).values()) or o.drained
    has_settled = o.waited(o.members_changed_at, o.policy.settle_seconds)
    is_any_missing = o.view is not None and not live_members(o) <= o.view.running
    return not (
        alarms
        or is_any_stopping
        or is_any_drained
        or is_any_missing
        or not has_settled
        or evidence.membership_is_changing(o)
    )


def stalled_lately(o: Observation) -> bool:
    """Tell whether a member recently fell silent for less than the grace period, and came back.

    Such a stall may repeat, and every leader that was moved back to that member would then pause its clients again.
    """
    if o.last_silence is None:
        return False
    began_at, ended_at = o.last_silence
    was_stall = ended_at - began_at < o.policy.grace_seconds
    return was_stall and not o.waited(ended_at, GRACE_PERIODS_AFTER_STALL * o.policy.grace_seconds)


def arrived_subject(o: Observation) -> Operation | None:
    """Return the operation under way if it is a join, rejoin or replacement that is complete, or else None.

    It is complete once its subject is registered and running, and all queues are fully replicated.
    """
    operation = evidence.operation(o)
    if operation is None or not KINDS[operation.kind].joins or operation.subject not in live_members(o):
        return None
    is_running = o.view is not None and operation.subject in o.view.running
    return operation if is_running and is_fully_replicated(o) else None


def wiped(o: Observation) -> list[str]:
    """Return the other members that have lost their data, while the cluster or a queue still lists them.

    Their brokers must be down, both by their own announcement and as the other brokers see it. A blank disk that is
    marked as joining this very cluster is only an interrupted join, unless its generation is old. That continues by
    itself, so it counts only if a queue lists a replica on it. So does the data of an unfinished founding or join, once
    its node has been forgotten.
    """
    if o.view is None or o.store is None:
        return []
    wiped_nodes = []
    for node, peer in evidence.others(o).items():
        if peer.broker is not BrokerPhase.DOWN or not evidence.is_gone(o, node):
            continue
        has_replicas = o.queues is not None and bool(queue_facts.replicas_on(o.queues, node))
        is_another_disk = peer.cluster_id != o.disk.cluster_id or generations.is_current(o, node) is False
        has_lost_data = peer.disk is DiskKind.AMNESIC or (peer.disk is DiskKind.BLANK and is_another_disk)
        is_member = node in o.view.members
        would_join_empty = peer.disk in (DiskKind.AMNESIC, DiskKind.BLANK) or (
            peer.disk is DiskKind.UNCOMMITTED and not is_member
        )
        if (has_lost_data and is_member) or (has_replicas and would_join_empty):
            wiped_nodes.append(node)
    return sorted(wiped_nodes)


def damaged(o: Observation) -> list[str]:
    """Return the other members that cannot boot because their files are damaged."""
    return sorted(node for node, peer in evidence.others(o).items() if peer.damage and peer.cannot_boot)


def replacement_blocker(o: Observation, node: str) -> Blocker | None:
    """Return why the wiped member `node` is not replaced now, or None if it may be.

    The blocker's kind says whether it resolves by itself, or needs the operator.
    """
    if o.queues is None or not is_current(o):
        return _waits(node, "the monitor to inspect its queues")
    if o.view is not None and node not in o.view.members:
        return _stray(o.queues, node)
    if refusal := join_refusal(node, o.store.announcements.values() if o.store is not None else ()):
        return Blocker(node, refusal)
    if needed := needed_disk(o, node):
        return needed
    if may_return := disk_may_return(o, node, evidence.others(o).get(node)):
        return Blocker(node, may_return)
    only_copies = queue_facts.lost_with(o.queues, node)
    if only_copies and damage_of(o, node):
        return Blocker(node, f"only its disk holds {listed(only_copies)}")
    if only_copies:
        doubt = (
            "the newest copy may be on another volume" if generations.is_current(o, node) is False else MISSING_MOUNT
        )
        return Blocker(node, f"{doubt}, and only its old disk holds {listed(only_copies)}")
    if endangered := _endangered(o, o.queues, node):
        return endangered
    is_registered = o.store is not None and node in o.store.heartbeats
    return _waits(node, "its last heartbeat to expire") if is_registered else None


def damage_of(o: Observation, node: str) -> str:
    """Return the evidence that another member announces of damage to its own files, or "" if there is none."""
    announced = evidence.others(o).get(node)
    return announced.damage if announced is not None else ""


def has_accepted_damage(o: Observation) -> bool:
    """Tell whether the operator has recently booted this member with damaged files."""
    return o.damage_accepted_at is not None and o.now - o.damage_accepted_at < ACCEPTED_SECONDS


def with_known_damage(o: Observation, report: queue_facts.QueueReport) -> queue_facts.QueueReport:
    """Return the report with `accepted_damage` set to the running members recently booted with damaged files."""
    accepted = {node: peer.accepted_damage for node, peer in evidence.others(o).items()} | {
        o.me: has_accepted_damage(o)
    }
    return replace(report, accepted_damage=frozenset(node for node in report.running if accepted.get(node)))


def needed_disk(o: Observation, node: str) -> Blocker | None:
    """Return a blocker that names the queues that cannot get a majority without the disk of `node`, or None.

    Those are queues whose other members all run, or are wiped or damaged too, so that waiting will not help them.
    Without a current inspection, the result is None too.
    """
    if o.queues is None or not is_current(o):
        return None
    report = o.queues
    without_data = {*wiped(o), *damaged(o)}

    def needs_it(queue: queue_facts.QueueFacts) -> bool:
        """Tell whether the queue stays without a majority although all its other members that have data run."""
        others = queue.members - {node} - without_data
        if node not in queue.members or len(queue.members) == 1 or not others <= report.running:
            return False
        return queue.stays_leaderless or not part_faults.works_with(queue, others, report)

    labels = listed(tuple(queue.label for queue in report.queues if needs_it(queue)))
    return Blocker(node, f"its old disk is needed for a majority of {labels}", BlockerKind.NEEDED) if labels else None


def disk_may_return(o: Observation, node: str, announced: Announcement | None) -> str:
    """Return why the good disk of a member that announces a blank one may still exist, or "" if it is gone.

    It counts as gone only if the member is on the same host as before. Otherwise it may still be on the earlier host.
    """
    present_host = announced.host if announced is not None else None
    earlier_host = dict(o.disk.marker.hosts).get(node) if o.disk.marker is not None else None
    if present_host is None or earlier_host is None:
        return "the host of its good disk is unknown (RMQCLUSTER_HOST_ID), it may return"
    if is_same_host(present_host, earlier_host):
        return ""
    if host_name(present_host) != host_name(earlier_host):
        present_host = host_name(present_host)
        earlier_host = host_name(earlier_host)
    return f"its disk was last on {earlier_host} and may return; this is {present_host}"


def _waits(node: str, awaited: str) -> Blocker:
    """Return a blocker that resolves by itself once `awaited` has happened."""
    return Blocker(node, f"waits for {awaited}", BlockerKind.WAITS)


def _stray(report: queue_facts.QueueReport, node: str) -> Blocker:
    """Return why queues still list replicas on a node that the cluster has forgotten.

    Such a replica can be removed only while its queue has a leader.
    """
    if node in report.members:  # The inspection was made before the node was forgotten.
        return _waits(node, "the monitor to inspect its queues")
    leaderless = [queue for queue in queue_facts.leaderless(report) if node in queue.members]
    hopeless = (
        queue.label
        for queue in leaderless
        if queue.stays_leaderless or len(queue.members & report.members) <= len(queue.members) // 2
    )
    if hopeless_labels := listed(tuple(sorted(hopeless))):
        advice = "restore other replicas, or delete them"
        return Blocker(node, f"it was forgotten, but {hopeless_labels} still list it and have no leader: {advice}")
    if leaderless:
        return _waits(node, f"{listed(tuple(sorted(queue.label for queue in leaderless)))} to elect a leader")
    return _waits(node, "its old replicas to be removed")


def _endangered(o: Observation, report: queue_facts.QueueReport, node: str) -> Blocker | None:
    """Return a blocker if forgetting `node` would cost a queue its majority, or replicas are still to be added."""
    critical = queue_facts.critical_without(report, node)
    if critical:
        return _waits(node, f"other replicas of {listed(critical)} to be present and caught up")
    missing = missing_replicas(o)
    return _waits(node, f"{missing} replicas of other members to be grown") if missing else None
