"""Questions the lease holder asks: are queues replicated, is the cluster settled, may a wiped member go."""

from dataclasses import replace

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core import generations as g
from rmqcluster.cluster.core.hosts import host_name, is_same_host
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, Observation, StoreView
from rmqcluster.cluster.core.operations import KINDS, Operation, OperationKind
from rmqcluster.cluster.core.queues import facts as q
from rmqcluster.cluster.core.queues import growth
from rmqcluster.cluster.core.remarks import Blocker, BlockerKind
from rmqcluster.cluster.core.versions import join_refusal

MISSING_MOUNT = "the empty directory may be a missing mount"
# `status` calls no cluster healthy whose last inspection is a minute old.
INSPECT_SECONDS_MIN, INSPECT_SECONDS_MAX = 2.0, 30.0
SUSPECT_SECONDS = 6.0  # between inspections while a replica does not respond
REBALANCE_AGAIN_SECONDS = (60.0, 600.0)
GRACE_PERIODS_AFTER_STALL = 4  # before leaders are moved again
ACCEPTED_SECONDS = 3600.0  # how long accepted damage explains why a member's replicas crash
FAILED_SECONDS, FAILED_SECONDS_MAX = 10.0, 300.0  # after a command that failed, and after many


def live_members(o: Observation) -> frozenset[str]:
    """Registered, with a heartbeat."""
    return o.store.members & o.store.heartbeats.keys() if o.store is not None else frozenset()


def serving(view: StoreView) -> frozenset[tuple[str, str]]:
    """Members that announce that they take clients and leaders, each with the instance of its supervisor."""
    said, beating = view.announcements, view.members & view.heartbeats.keys()
    return frozenset((n, said[n].instance if n in said else "") for n in beating if n not in said or _serves(said[n]))


def _serves(announced: Announcement) -> bool:
    return announced.broker is BrokerPhase.READY and announced.mutual is not False and not announced.drained


def holds_lease(o: Observation) -> bool:
    return o.store is not None and o.store.lease is not None and o.store.lease.instance == o.instance


def usable(o: Observation) -> frozenset[str]:
    """Members that can take replicas and leaders: my broker sees them running, and they are not in maintenance."""
    drained = {n for n, a in e.others(o).items() if a.drained} | ({o.me} if o.drained else set())
    drained |= o.queues.drained if o.queues is not None else frozenset()
    return o.view.running - drained if o.view is not None else frozenset()


def failed_lately(o: Observation, longest_seconds: float = FAILED_SECONDS_MAX) -> bool:
    """Did the last long action fail recently? More failures in a row lengthen the pause."""
    pause = min(longest_seconds, FAILED_SECONDS * 2 ** max(0, min(o.failures, 10) - 1))
    return o.act_failed_at is not None and not o.waited(o.act_failed_at, pause)


def failed_just_now(o: Observation) -> bool:
    """What the operator requested is retried after the shortest pause."""
    return o.act_failed_at is not None and not o.waited(o.act_failed_at, FAILED_SECONDS)


def is_converting(o: Observation) -> bool:
    operation = e.operation(o)
    return operation is not None and operation.kind is OperationKind.CONVERT


def is_current(o: Observation) -> bool:
    """Were the queues inspected after the members last changed?"""
    return o.queues is not None and o.queues_at >= o.members_changed_at


def inspect_again_seconds(o: Observation) -> float:
    """The interval between inspections while something is unfinished: short after a change, then longer."""
    if _may_be_stuck(o):
        return SUSPECT_SECONDS
    longest = SUSPECT_SECONDS if _suspects_a_part(o) else INSPECT_SECONDS_MAX
    return min(longest, max(INSPECT_SECONDS_MIN, (o.now - o.members_changed_at) / 4))


def _suspects_a_part(o: Observation) -> bool:
    return o.queues is not None and not all(part.lasting for part in o.queues.down_parts)


def _may_be_stuck(o: Observation) -> bool:
    return o.queues is not None and any(queue.unresponsive or queue.lost_actions for queue in o.queues.queues)


def missing_replicas(o: Observation) -> int:
    """Those that can be added now. One without room holds up nothing here: the status reports it."""
    return growth.missing_count(o.queues, usable(o), o.policy.replicas) if o.queues is not None else 0


def withholds_replicas(o: Observation) -> bool:
    return o.queues is not None and bool(growth.plan(o.queues, usable(o), o.policy.replicas).withheld)


def withholds_redundancy(o: Observation) -> bool:
    """Is more withheld than further replicas of streams?"""
    if o.queues is None:
        return False
    withheld = growth.plan(o.queues, usable(o), o.policy.replicas).withheld
    return any(growth.lacks_redundancy(replica.queue, o.queues, o.policy.replicas) for replica in withheld)


def is_fully_replicated(o: Observation) -> bool:
    """A current inspection found every queue with its replicas on the running members, all caught up."""
    if o.queues is None or not is_current(o):
        return False
    return missing_replicas(o) == 0 and q.all_caught_up(o.queues, usable(o))


def rebalance_pending(o: Observation) -> bool:
    """The leaders are not balanced, and were not rebalanced since the members changed, or not for a while.

    A restart that is too short to be noticed changes no member, but moves its leaders elsewhere; a network cut between
    two others keeps them there. Attempts become rarer while they do not help.
    """
    spread = o.queues is None or not q.is_worth_rebalancing(o.queues, usable(o))
    soonest, latest = REBALANCE_AGAIN_SECONDS
    again_seconds = min(latest, max(soonest, o.rebalanced_at - o.members_changed_at))
    return not spread and (o.rebalanced_at < o.members_changed_at or o.waited(o.rebalanced_at, again_seconds))


def is_unfinished(o: Observation) -> bool:
    """Is anything pending that only another inspection can show to be done? A rebalance only waits for quiet."""
    joins = e.operation(o)
    joining = joins is not None and KINDS[joins.kind].joins
    is_suspect = _may_be_stuck(o) or _suspects_a_part(o) or (o.queues is not None and bool(o.queues.stranded))
    return joining or not is_fully_replicated(o) or withholds_replicas(o) or bool(wiped(o)) or is_suspect


def is_quiet(o: Observation) -> bool:
    """The settle time has passed since members last changed, none is missing or joining, and there is no alarm.

    Nor is a rollout under way: its next drain would move the leaders back.
    """
    if o.store is not None and o.store.change is not None:
        return False
    alarms = o.view.alarms if o.view is not None else ()
    stopping = any(a.broker is BrokerPhase.STOPPING for a in e.others(o).values())
    drained = any(a.drained for a in e.others(o).values()) or o.drained
    settled = o.waited(o.members_changed_at, o.policy.settle_seconds)
    missed = o.view is not None and not live_members(o) <= o.view.running
    return not (alarms or stopping or drained or missed or not settled or e.membership_is_changing(o))


def stalled_lately(o: Observation) -> bool:
    """Has a member stalled a short while ago? If that repeats, each leader that went back to it pauses its clients."""
    if o.last_silence is None:
        return False
    began_at, ended_at = o.last_silence
    was_stall = ended_at - began_at < o.policy.grace_seconds
    return was_stall and not o.waited(ended_at, GRACE_PERIODS_AFTER_STALL * o.policy.grace_seconds)


def arrived_subject(o: Observation) -> Operation | None:
    """The operation under way, if it is a join whose subject is registered and all queues are fully replicated."""
    found = e.operation(o)
    if found is None or not KINDS[found.kind].joins or found.subject not in live_members(o):
        return None
    seen = o.view is not None and found.subject in o.view.running
    return found if seen and is_fully_replicated(o) else None


def wiped(o: Observation) -> list[str]:
    """Members that announce a disk without its data, broker down, while the cluster or a queue still lists them.

    A blank disk that is marked as joining this very cluster is an interrupted join: without replicas
    it continues by itself.
    """
    if o.view is None or o.store is None:
        return []
    found = []
    for node, a in e.others(o).items():
        if a.broker is not BrokerPhase.DOWN or not e.is_gone(o, node):
            continue
        named = o.queues is not None and bool(q.replicas_on(o.queues, node))
        lost = a.disk is DiskKind.AMNESIC or (a.disk is DiskKind.BLANK and a.cluster_id != o.disk.cluster_id)
        if (lost and node in o.view.members) or (named and a.disk in (DiskKind.AMNESIC, DiskKind.BLANK)):
            found.append(node)
    return sorted(found)


def replacement_blocker(o: Observation, node: str) -> Blocker | None:
    """Why a wiped member is not replaced now."""
    if o.queues is None or not is_current(o):
        return _waits(node, "the monitor to inspect its queues")
    if o.view is not None and node not in o.view.members:
        return _stray(o.queues, node)
    if refusal := join_refusal(node, o.store.announcements.values() if o.store is not None else ()):
        return Blocker(node, refusal)
    if needed := needed_disk(o, node):
        return needed
    if may_return := disk_may_return(o, node, e.others(o).get(node)):
        return Blocker(node, may_return)
    dying = q.lost_with(o.queues, node)
    if dying and damage_of(o, node):
        return Blocker(node, f"only its disk holds {listed(dying)}")
    if dying:
        lost = "the newest copy may be on another volume" if g.is_current(o, node) is False else MISSING_MOUNT
        return Blocker(node, f"{lost}, and only its old disk holds {listed(dying)}")
    if endangered := _endangered(o, o.queues, node):
        return endangered
    is_registered = o.store is not None and node in o.store.heartbeats
    return _waits(node, "its last heartbeat to expire") if is_registered else None


def damage_of(o: Observation, node: str) -> str:
    """The evidence that another member announces against its own files."""
    announced = e.others(o).get(node)
    return announced.damage if announced is not None else ""


def has_accepted_damage(o: Observation) -> bool:
    return o.damage_accepted_at is not None and o.now - o.damage_accepted_at < ACCEPTED_SECONDS


def with_known_damage(o: Observation, report: q.QueueReport) -> q.QueueReport:
    """Adds which members the operator has lately booted with damaged files."""
    accepted = {node: said.accepted_damage for node, said in e.others(o).items()} | {o.me: has_accepted_damage(o)}
    return replace(report, accepted_damage=frozenset(node for node in report.running if accepted.get(node)))


def needed_disk(o: Observation, node: str) -> Blocker | None:
    """Names the queues that have no majority without `node`, and will not get one by waiting."""
    if o.queues is None or not is_current(o):
        return None
    report = o.queues
    crashed = {(part.vhost, part.name, part.node) for part in report.down_parts if part.has_crashed and part.lasting}

    def needs_it(queue: q.QueueFacts) -> bool:
        others = queue.members - {node}
        if node not in queue.members or not others or not others <= report.running:
            return False
        working = [other for other in others if (queue.vhost, queue.name, other) not in crashed]
        return queue.stays_leaderless or len(working) <= len(queue.members) // 2

    labels = listed(tuple(queue.label for queue in report.queues if needs_it(queue)))
    return Blocker(node, f"its old disk is needed for a majority of {labels}", BlockerKind.NEEDED) if labels else None


def disk_may_return(o: Observation, node: str, announced: Announcement | None) -> str:
    """Why the good disk of a member that announces a blank one may still be somewhere; "" if it was on this host."""
    here = announced.host if announced is not None else None
    before = dict(o.disk.marker.hosts).get(node) if o.disk.marker is not None else None
    if here is None or before is None:
        return "the host of its good disk is unknown (RMQCLUSTER_HOST_ID), it may return"
    if is_same_host(here, before):
        return ""
    if host_name(here) != host_name(before):
        here, before = host_name(here), host_name(before)
    return f"its disk was last on {before} and may return; this is {here}"


def _waits(node: str, awaited: str) -> Blocker:
    return Blocker(node, f"waits for {awaited}", BlockerKind.WAITS)


def _stray(report: q.QueueReport, node: str) -> Blocker:
    """What keeps replicas of a forgotten node listed: they are removed where the queue has a leader."""
    if node in report.members:  # the inspection is older than the forget
        return _waits(node, "the monitor to inspect its queues")
    waiting = [queue for queue in q.leaderless(report) if node in queue.members]
    hopeless = (
        queue.label
        for queue in waiting
        if queue.stays_leaderless or len(queue.members & report.members) <= len(queue.members) // 2
    )
    if stuck := listed(tuple(sorted(hopeless))):
        do = "restore other replicas, or delete them"
        return Blocker(node, f"it was forgotten, but {stuck} still list it and have no leader: {do}")
    if waiting:
        return _waits(node, f"{listed(tuple(sorted(queue.label for queue in waiting)))} to elect a leader")
    return _waits(node, "its old replicas to be removed")


def _endangered(o: Observation, report: q.QueueReport, node: str) -> Blocker | None:
    """Why `node` cannot be forgotten yet: queues that would lose their majority or lack replicas."""
    critical = q.critical_without(report, node)
    if critical:
        return _waits(node, f"other replicas of {listed(critical)} to be present and caught up")
    missing = missing_replicas(o)
    return _waits(node, f"{missing} replicas of other members to be grown") if missing else None


def listed(names: tuple[str, ...], limit: int = 4) -> str:
    """The first few names, and how many more there are."""
    rest = f" and {len(names) - limit} more" if len(names) > limit else ""
    return ", ".join(names[:limit]) + rest
