"""Named questions about one observation. No thresholds of their own: the numbers come from the policy.

Unknown is `None` or no evidence, never `False`.
"""

from collections import Counter
from collections.abc import Mapping

from rmqcluster.cluster.core.generations import is_current
from rmqcluster.cluster.core.model import (
    Announcement,
    BrokerPhase,
    Claim,
    DiskKind,
    Observation,
    Purpose,
    Stage,
    View,
    once,
)
from rmqcluster.cluster.core.operations import Operation, OperationKind
from rmqcluster.cluster.core.remarks import Blocker, BlockerKind
from rmqcluster.cluster.core.retirement import is_outside, retired
from rmqcluster.cluster.core.versions import series


@once
def others(o: Observation) -> dict[str, Announcement]:
    """Live announcements of all other members."""
    if o.store is None:
        return {}
    return {node: a for node, a in o.store.announcements.items() if node != o.me}


def stage(o: Observation) -> Stage | None:
    return o.disk.marker.stage if o.disk.marker else None


@once
def peer_views(o: Observation) -> dict[str, View]:
    """Whom the other brokers list: their direct answers where there are any, else as announced."""
    announced = {n: a.view for n, a in others(o).items() if a.broker is BrokerPhase.READY and a.view is not None}
    return {**announced, **{n: v for n, v in o.peer_views.items() if n != o.me}}


def majority_of(count: int) -> int:
    return count // 2 + 1


def same_cluster(o: Observation, node: str) -> bool:
    """Does nothing that `node` announces contradict my own cluster id?"""
    announced = others(o).get(node)
    theirs = announced.cluster_id if announced else None
    mine = o.disk.cluster_id
    if stage(o) is Stage.JOINING:
        mine = committed_id(o) or mine  # a joiner's marker is an intention; the brokers know where it arrived
    return theirs is None or mine is None or theirs == mine


@once
def membership_confirmed(o: Observation) -> bool | None:
    """I list a majority of the members and they list me, myself included; None while my broker is not heard.

    A wiped broker that lists only itself is not a member, and one that was forgotten while paused
    still lists all members but is listed by none.
    """
    if o.broker.phase is not BrokerPhase.READY or o.view is None:
        return None
    if o.me not in o.view.members or (o.view.members == {o.me} and retired(o)):
        return False
    views, needed = peer_views(o), quorum(o)
    listing = {n for n in o.view.members if n in views and o.me in views[n].members and same_cluster(o, n)}
    if len(listing | {o.me}) >= needed:
        return True
    unheard = {n for n in o.view.members if n != o.me and n not in views}
    return None if len(listing | unheard | {o.me}) >= needed else False


@once
def quorum(o: Observation) -> int:
    """How many members are a majority: of the expected size or of the listed members, whichever is larger.

    Of the listed members alone where fewer than the size were proven to be all: the others never joined, an operator
    recovered one member, or raised the size.
    """
    listed = len(o.view.members) if o.view is not None else 0
    small = 0 < listed < o.policy.size and (_was_proven(o) or _is_vouched_for(o))
    return majority_of(listed if small else max(o.policy.size, listed))


def _was_proven(o: Observation) -> bool:
    """Does my disk say that I was a member of a cluster of exactly the members that I list now?"""
    marker = o.disk.marker
    known = set(marker.members) if marker is not None and marker.stage is Stage.MEMBER else set()
    return o.me in known and o.view is not None and known <= o.view.members


def _is_vouched_for(o: Observation) -> bool:
    """Is any member that I list a proven one?"""
    listed = o.view.members if o.view is not None else frozenset()
    return any(a.mutual and n in listed and same_cluster(o, n) for n, a in others(o).items())


def stands_alone_by_right(o: Observation) -> bool:
    """This member is the whole cluster, and proven to be: the operator recovered it, and no node has joined it yet."""
    return o.view is not None and o.view.members == {o.me} and _was_proven(o)


def alive_needed(o: Observation) -> int:
    """How many members have to be registered before one is removed or an action is taken for the cluster."""
    if o.disk.adopting:
        return 1  # the others may have no supervisor yet
    return min(quorum(o), o.policy.majority) if o.view is not None else o.policy.majority


def registers(o: Observation) -> bool:
    """May my next write carry a heartbeat? While the broker runs, an unknown keeps what was proven before."""
    if o.stop_asked_at is not None or o.broker.phase is not BrokerPhase.READY or stage(o) is not Stage.MEMBER:
        return False
    mutual = membership_confirmed(o)
    return mutual is True or (mutual is None and o.was_registered)


@once
def majority_cluster_id(o: Observation) -> str | None:
    """The cluster id that outranks Redis: of most confirmed members, else of a majority of the current disks.

    None while two ids are named equally often: nothing decides then which cluster is the true one.
    """
    found = [(node, a) for node, a in others(o).items() if a.disk is DiskKind.DATA and a.cluster_id is not None]
    proven = Counter(a.cluster_id for _, a in found if a.mutual)
    current = Counter(a.cluster_id for node, a in found if is_current(o, node) is True)
    return _most_named(proven, 1) if proven else _most_named(current, o.policy.majority)


def _most_named(ids: Counter[str | None], least: int) -> str | None:
    ranked = [*ids.most_common(2), (None, 0), (None, 0)]
    return ranked[0][0] if ranked[0][1] >= max(least, ranked[1][1] + 1) else None


@once
def committed_id(o: Observation) -> str | None:
    """The id of the committed cluster as far as a blank node can know it; disks outrank the record."""
    if o.store is None:
        return None
    by_disks = majority_cluster_id(o)
    if by_disks is not None:
        return by_disks
    if o.store.record is not None:
        return o.store.record.cluster_id
    ids = sorted({a.cluster_id for a in others(o).values() if a.disk is DiskKind.DATA and a.cluster_id})
    return ids[0] if len(ids) == 1 else None


def identities(o: Observation) -> list[str]:
    """Other members whose disk forbids a founding."""
    return sorted(n for n, a in others(o).items() if a.has_identity)


def blank_announcements(o: Observation) -> list[str]:
    """All nodes, me included, that announced a disk that a founding may use."""
    usable = (DiskKind.BLANK, DiskKind.UNCOMMITTED)
    blank = {n for n, a in others(o).items() if a.disk in usable and a.held is None} | {o.me}
    return sorted(blank - undecided(o).keys())


def undecided(o: Observation) -> dict[str, frozenset[str]]:
    """Unfinished joins that may still have succeeded, and the members that each still has to hear.

    A disk that saw a higher epoch than Redis knows shows that Redis was emptied since: its founding may have been
    committed, and one of those it lists may carry the proof. While Redis remembers, its missing record is proof; one
    that went back to an older copy does not remember what was committed up to that epoch.
    A node that still runs a broker of that founding is undecided as well: it may be a member by now.
    """
    if o.store is None:
        return {}
    known = {n: (a.cluster_id, a.epoch_high, a.listed) for n, a in others(o).items() if a.disk is DiskKind.UNCOMMITTED}
    if o.disk.kind is DiskKind.UNCOMMITTED and o.disk.marker is not None:
        known[o.me] = (o.disk.cluster_id, o.disk.epoch_high, frozenset(o.disk.marker.members))
    found, lost = {}, o.store.went_back_epoch or 0
    for node, (cluster_id, high, listed) in known.items():
        missing = frozenset(n for n in listed - {o.me} if not _has_given_up(o, n, cluster_id))
        if missing and (high > o.store.epoch or 0 < high <= lost):
            found[node] = missing
    return found


def _has_given_up(o: Observation, node: str, cluster_id: str | None) -> bool:
    """Did `node` announce itself, and not as one that still runs this unfinished founding?"""
    a = others(o).get(node)
    return a is not None and not (
        a.disk is DiskKind.UNCOMMITTED and a.cluster_id == cluster_id and a.broker is not BrokerPhase.DOWN
    )


def claim_is_mine(o: Observation) -> bool:
    """Is the founding claim mine, by the last reading or, when Redis is silent, because it cannot have expired yet?"""
    if o.store is None:
        return o.now < o.claim_safe_until
    return o.store.claim is not None and o.store.claim.instance == o.instance


def open_claim(o: Observation) -> Claim | None:
    """The founding that I may take part in: none beside a cluster that this process has met, which may only hang."""
    claim = o.store.claim if o.store is not None else None
    return claim if claim is not None and o.seen_cluster_id in (None, claim.cluster_id) else None


def is_committed(o: Observation) -> bool:
    """Is the cluster that my marker names the committed one? A record that was read once counts while none is there."""
    return o.disk.cluster_id is not None and (committed_id(o) or o.seen_cluster_id) == o.disk.cluster_id


def was_in_company(o: Observation) -> bool:
    """Did my broker list others, or does a node of the same cluster, member or not yet, list me, or may it?"""
    mine = o.disk.marker
    if mine is None:
        return False
    return len(mine.members) > 1 or any(
        a.cluster_id == mine.cluster_id and (o.me in a.listed or (not a.listed and a.broker is BrokerPhase.READY))
        for a in others(o).values()
    )


def arrived(o: Observation) -> bool:
    """Do members of the committed cluster list this joiner, whatever it was told to join?"""
    wanted = committed_id(o)
    return wanted is not None and any(others(o)[n].cluster_id == wanted for n in listed_by(o))


def listed_by_strangers(o: Observation) -> list[str]:
    """Members that list my name though this disk was never in their cluster: another disk had the name there."""
    return [n for n in listed_by(o) if others(o)[n].cluster_id != o.disk.cluster_id]


def listed_by(o: Observation) -> list[str]:
    """Members with data that list my name."""
    return sorted(n for n, a in others(o).items() if a.disk is DiskKind.DATA and o.me in a.listed and not is_outside(a))


def unlisted_by(o: Observation) -> list[str]:
    """Confirmed members of my own cluster whose broker does not list me."""
    return sorted(
        n
        for n, a in others(o).items()
        if a.mutual and a.cluster_id == o.disk.cluster_id and a.view is not None and o.me not in a.view.members
    )


def forgotten_by_brokers(o: Observation) -> bool:
    """Do the peers' brokers, asked directly, no longer list me?

    Redis may be stale or restored, so it alone never stops a broker. The peers that do not list me are a majority
    of those that I list, or also confirmed members of my own cluster; all that run were asked, and none lists me.
    """
    said = {n: v for n, v in o.peer_views.items() if n != o.me}
    marker = o.disk.marker
    if marker is None or not said or any(o.me in v.members for v in said.values()) or unheard_by(o, said):
        return False
    without_me = {n for n, v in said.items() if v.sees_majority()}
    announced = set(unlisted_by(o)) & without_me
    return len(without_me & set(marker.members)) >= majority_of(len(marker.members)) or bool(announced)


def unheard_by(o: Observation, said: Mapping[str, View]) -> frozenset[str]:
    """Members that these brokers see running and that have not reported whom they list: they might contradict."""
    return frozenset().union(*(v.running for v in said.values())) - said.keys() - {o.me}


def all_said_whom_they_list(o: Observation) -> bool:
    """Has every member reported that is heard with data, or that the brokers see running?"""
    silent = any(a.disk is DiskKind.DATA and not a.listed for a in others(o).values())
    return not silent and not unheard_by(o, peer_views(o))


def operation(o: Observation) -> Operation | None:
    """The operation under way, as far as Redis could be read."""
    return o.store.operation if o.store is not None else None


def operation_on_me(o: Observation, *kinds: OperationKind) -> Operation | None:
    """The operation under way, if it is of one of these kinds and about me."""
    found = operation(o)
    return found if found is not None and found.subject == o.me and found.kind in kinds else None


def blocker(o: Observation) -> Blocker | None:
    """Why the lease holder does not replace this member yet."""
    said = [finding for a in others(o).values() for finding in a.findings if finding.node == o.me]
    return said[0] if said and said[0].kind is not BlockerKind.NOTHING else None


def peers_are_stopping(o: Observation) -> bool:
    """Most of the members, me included, are stopping: the whole cluster is being stopped."""
    stopping = [n for n, a in others(o).items() if a.broker is BrokerPhase.STOPPING or a.state == "stopping"]
    return len(stopping) + 1 >= majority_of(max(o.policy.size, len(o.view.members) if o.view else 0))


def join_target(o: Observation) -> Announcement | None:
    """The member that a blank node joins through: the proven master, or a founder whose claim stands; never itself."""
    if o.store is None:
        return None
    committed = committed_id(o)
    if committed is not None:
        master = others(o).get(o.store.master or "")
        proven = master is not None and master.mutual and master.view and master.cluster_id == committed
        return master if proven and master is not None and master.broker is BrokerPhase.READY else None
    claim = open_claim(o)
    founder = others(o).get(claim.node) if claim is not None else None
    if claim is None or founder is None or founder.instance != claim.instance:
        return None
    up = founder.broker is BrokerPhase.READY or (
        founder.broker is BrokerPhase.STARTING and waits_for_founder(founder.version)
    )
    return founder if up and founder.cluster_id == claim.cluster_id else None


def places(o: Observation) -> frozenset[str]:
    """The nodes that have a place in the cluster that I would join.

    Those that the proven master lists; in a founding the founder, its present joiners and the first of those that wait.
    """
    target = join_target(o)
    listed = target.view.members if target is not None and target.view is not None else frozenset()
    if target is None or committed_id(o) is not None:
        return listed
    taken = listed | {n for n, a in others(o).items() if a.cluster_id == target.cluster_id}
    taken |= {o.me} if o.disk.cluster_id == target.cluster_id else frozenset()
    waiting = [n for n in blank_announcements(o) if n not in taken]
    return taken | frozenset(waiting[: max(0, o.policy.size - len(taken))])


def waits_for_founder(version: str | None) -> bool:
    """May joiners boot beside a founder that is not up yet? Their discovery waits for it; that saves seconds.

    Measured on 4.3.6 (Khepri). On 3.10.8 (Mnesia) a joiner that finds the founder before its feature flags are
    all enabled copies tables that do not fit and dies with `schema_integrity_check_failed`.
    """
    return (series(version) or (0, 0)) >= (4, 3)


def target_cluster_id(o: Observation) -> str | None:
    """The id that a joiner joins now: the committed one, else that of the standing claim."""
    claim = open_claim(o)
    return committed_id(o) or (claim.cluster_id if claim is not None else None)


def stands_alone(o: Observation) -> bool:
    """My broker is up and lists no member but itself."""
    return o.broker.phase is BrokerPhase.READY and o.view is not None and o.view.members == {o.me}


def strayed(o: Observation) -> bool:
    """My broker is outside the cluster that it was to join: it is alone, or its target does not list it.

    One that boots with its data counts too: it runs no discovery, and would wait for ever for another founding.
    The target's list counts once it must be newer than my boot: an announcement is never older than a TTL.
    """
    if stage(o) is not Stage.JOINING:
        return False
    if stands_alone(o):
        return True
    is_up = o.broker.phase is BrokerPhase.READY and o.view is not None
    boots_with_data = o.broker.phase is BrokerPhase.STARTING and o.broker.purpose is Purpose.DATA
    target = join_target(o) if is_up or boots_with_data else None
    if target is None or target.view is None or o.busy is not None:
        return False
    settled = o.waited(o.broker.since, o.policy.ttl_seconds + o.policy.heartbeat_seconds)
    return settled and o.me not in target.view.members


def operation_read_late(o: Observation) -> bool:
    """Was the operation under way older than two heartbeats before I could have read of it?

    Then it comes from an older copy of Redis, or was asked for before I started: it may have been carried out already.
    """
    return o.operation_read_late_seconds > 2 * o.policy.heartbeat_seconds


def membership_is_changing(o: Observation) -> bool:
    """A broker boots, or is up and not proven yet: its proof needs fresh reports from the others."""
    waiting = (BrokerPhase.STARTING, BrokerPhase.READY)
    return any(a.broker in waiting and a.mutual is not True and a.held is None for a in others(o).values())


def store_is_steady(o: Observation) -> bool:
    """Timely replies for a TTL and a heartbeat without a gap: before that no member is removed."""
    needed = o.policy.ttl_seconds + o.policy.heartbeat_seconds
    return o.store is not None and o.steady_since is not None and o.now - o.steady_since >= needed


def running_by(o: Observation, node: str) -> Mapping[str, bool]:
    """What each broker that sees a majority reports: does `node` run? Silent brokers have no entry."""
    views = dict(peer_views(o))
    if o.view is not None and o.broker.phase is BrokerPhase.READY:
        views[o.me] = o.view
    return {n: node in v.running for n, v in views.items() if n != node and v.sees_majority()}


def is_gone(o: Observation, node: str) -> bool:
    """Is `node` down for all that is known? The brokers that see a majority, mine among them, do not see it.

    They are most of the running ones: a broker that is not heard may see it.
    """
    said = running_by(o, node)
    if said.get(o.me, True):
        return False
    missing = sum(1 for runs in said.values() if not runs)
    able = said.keys() | (o.view.running - {node} if o.view is not None else frozenset())
    return missing >= majority_of(len(able))
