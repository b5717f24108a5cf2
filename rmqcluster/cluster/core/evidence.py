"""Conclusions about membership, founding and joining that the rules draw from one observation. Pure.

The functions take the point of view of "this member", the node `o.me`. A broker *lists* the nodes that it regards as
members, whether they run or not. A *joiner* is a node that was told to join, and is not yet confirmed. A node is
*heard* if there is a current announcement or a direct answer from it.

A function that returns `bool | None` gives None for what is unknown. From a plain `bool`, False may only mean that the
evidence is missing, and does not prove the opposite. Time limits are derived from the settings in `o.policy`.
"""

from collections import Counter
from collections.abc import Collection, Mapping

from rmqcluster.cluster.core.generations import is_current
from rmqcluster.cluster.core.model import (
    Announcement,
    BrokerPhase,
    Claim,
    DiskKind,
    JoinMode,
    Observation,
    Policy,
    Purpose,
    Stage,
    View,
    once,
)
from rmqcluster.cluster.core.operations import Operation, OperationKind
from rmqcluster.cluster.core.remarks import Blocker, BlockerKind
from rmqcluster.cluster.core.retirement import is_outside, retired
from rmqcluster.cluster.core.versions import series

ANSWER_SECONDS_MIN = 8.0  # the shortest time for which a broker's view counts
WAITING_SECONDS_MAX = 25.0  # the most that a wait for a frozen peer can add to that time
STRANGER_BOOT_SECONDS = 60.0  # how long a joiner's data may take to appear in another cluster than its marker names


@once
def others(o: Observation) -> dict[str, Announcement]:
    """Return the current announcements of all other nodes, by node name. It is empty while Redis is unreadable."""
    if o.store is None:
        return {}
    return {node: peer for node, peer in o.store.announcements.items() if node != o.me}


def stage(o: Observation) -> Stage | None:
    """Return the stage in this member's marker, or None if its disk has no marker."""
    return o.disk.marker.stage if o.disk.marker else None


@once
def peer_views(o: Observation) -> dict[str, View]:
    """Return the view of each other running broker: its direct answer if there is one, otherwise the announced one."""
    announced = {
        node: peer.view
        for node, peer in others(o).items()
        if peer.broker is BrokerPhase.READY and peer.view is not None
    }
    return {**announced, **{node: view for node, view in o.peer_views.items() if node != o.me}}


def majority_of(count: int) -> int:
    """Return the smallest number that is a majority of `count`."""
    return count // 2 + 1


def same_cluster(o: Observation, node: str) -> bool:
    """Tell whether `node` may be in this member's cluster, which is so unless both ids are known and differ."""
    announced = others(o).get(node)
    their_id = announced.cluster_id if announced else None
    own_id = o.disk.cluster_id
    if stage(o) is Stage.JOINING:
        # A joiner's marker only names the cluster that it meant to join. It may have arrived in another one.
        own_id = committed_id(o) or own_id
    return their_id is None or own_id is None or their_id == own_id


def newcomers(peers: Mapping[str, Announcement], cluster_id: str | None, listed: Collection[str]) -> frozenset[str]:
    """Return the `peers` that may have sound data of the cluster, and are neither held nor among the `listed` members.

    They have joined since that list was recorded, so their data may be newer than that of the disk that has the list.
    """
    return frozenset(
        node
        for node, peer in peers.items()
        if node not in listed and (cluster_id is None or peer.cluster_id in (None, cluster_id))
        if peer.disk in (DiskKind.DATA, DiskKind.UNCOMMITTED) and not peer.damage and peer.held is None
    )


@once
def membership_confirmed(o: Observation) -> bool | None:
    """Tell whether this member and a majority of the members, itself included, list each other.

    Returns None while its own broker is not heard, or while the answer depends on brokers that are not heard.

    Both directions are needed: a wiped broker lists only itself, and a broker that was forgotten while it was paused
    still lists all members but is listed by none.
    """
    if o.broker.phase is not BrokerPhase.READY or o.view is None:
        return None
    if o.me not in o.view.members or (o.view.members == {o.me} and retired(o)):
        return False
    views = peer_views(o)
    needed = quorum(o)
    confirming = {
        node for node in o.view.members if node in views and o.me in views[node].members and same_cluster(o, node)
    }
    if len(confirming | {o.me}) >= needed:
        return True
    unheard = {node for node in o.view.members if node != o.me and node not in views}
    return None if len(confirming | unheard | {o.me}) >= needed else False


@once
def quorum(o: Observation) -> int:
    """Return how many members are a majority.

    That is normally a majority of the configured size or of the listed members, whichever is larger. But a cluster can
    be proven to be smaller than its size: the other nodes never joined, or the operator recovered a single member, or
    raised the size. Then only the listed members count.
    """
    listed_count = len(o.view.members) if o.view is not None else 0
    is_proven_smaller = 0 < listed_count < o.policy.size and (_was_proven(o) or _is_vouched_for(o))
    return majority_of(listed_count if is_proven_smaller else max(o.policy.size, listed_count))


def _was_proven(o: Observation) -> bool:
    """Tell whether the marker records this node as a member, and the broker still lists all members that it records."""
    marker = o.disk.marker
    recorded_members = set(marker.members) if marker is not None and marker.stage is Stage.MEMBER else set()
    return o.me in recorded_members and o.view is not None and recorded_members <= o.view.members


def _is_vouched_for(o: Observation) -> bool:
    """Tell whether this broker lists another node that is a confirmed member of the same cluster."""
    listed = o.view.members if o.view is not None else frozenset()
    return any(peer.mutual and node in listed and same_cluster(o, node) for node, peer in others(o).items())


def stands_alone_by_right(o: Observation) -> bool:
    """Tell whether this member is proven to be the whole cluster.

    That is the case in a cluster of one, and after the operator has recovered this member until another node joins.
    """
    return o.view is not None and o.view.members == {o.me} and _was_proven(o)


def alive_needed(o: Observation) -> int:
    """Return how many members must be registered before the lease holder may remove one, or act for the cluster."""
    if o.disk.adopting:
        return 1  # During an adoption, the other members may have no supervisor yet.
    return min(quorum(o), o.policy.majority) if o.view is not None else o.policy.majority


def registers(o: Observation) -> bool:
    """Tell whether this member's next write to Redis may include a heartbeat, which registers it.

    That needs a ready broker, a member's marker, a confirmed membership, and that no stop was requested. While the
    confirmation is unknown, a member that was registered stays so.
    """
    if o.stop_asked_at is not None or o.broker.phase is not BrokerPhase.READY or stage(o) is not Stage.MEMBER:
        return False
    is_confirmed = membership_confirmed(o)
    return is_confirmed is True or (is_confirmed is None and o.was_registered)


@once
def majority_cluster_id(o: Observation) -> str | None:
    """Return the cluster id on which the other members' disks agree, which outranks the record in Redis.

    That is the id that most confirmed members announce. If none is confirmed, it is the id on a majority of the disks,
    counting only those known not to be old copies. Returns None if there is no such id, or if two ids are tied, since
    nothing then says which cluster is the true one.
    """
    with_data = [
        (node, peer) for node, peer in others(o).items() if peer.disk is DiskKind.DATA and peer.cluster_id is not None
    ]
    confirmed_ids = Counter(peer.cluster_id for _, peer in with_data if peer.mutual)
    current_ids = Counter(peer.cluster_id for node, peer in with_data if is_current(o, node) is True)
    return _most_named(confirmed_ids, 1) if confirmed_ids else _most_named(current_ids, o.policy.majority)


def _most_named(ids: Counter[str | None], least: int) -> str | None:
    """Return the commonest id, or None if it is tied with another or occurs fewer than `least` times."""
    ranked = [*ids.most_common(2), (None, 0), (None, 0)]
    commonest_id, count = ranked[0]
    _, runner_up_count = ranked[1]
    return commonest_id if count >= max(least, runner_up_count + 1) else None


@once
def committed_id(o: Observation) -> str | None:
    """Return the id of the committed cluster, as far as a node without data can know it, or None.

    The sources are, in this order: `majority_cluster_id`, the record in Redis, and the other members' disks if they all
    name the same cluster. The result is None while Redis is unreadable.
    """
    if o.store is None:
        return None
    by_disks = majority_cluster_id(o)
    if by_disks is not None:
        return by_disks
    if o.store.record is not None:
        return o.store.record.cluster_id
    ids = sorted({peer.cluster_id for peer in others(o).values() if peer.disk is DiskKind.DATA and peer.cluster_id})
    return ids[0] if len(ids) == 1 else None


def identities(o: Observation) -> list[str]:
    """Return the other nodes whose disks belong to an existing cluster, and so forbid a founding."""
    return sorted(node for node, peer in others(o).items() if peer.has_identity)


def blank_announcements(o: Observation) -> list[str]:
    """Return the nodes whose disks a founding may use, this one included, in order of name.

    Held peers are left out, and so is any node whose unfinished join may have succeeded (see `undecided`). This
    node's own disk is assumed to be usable, without a check of its kind.
    """
    usable_kinds = (DiskKind.BLANK, DiskKind.UNCOMMITTED)
    blank = {node for node, peer in others(o).items() if peer.disk in usable_kinds and peer.held is None} | {o.me}
    return sorted(blank - undecided(o).keys())


def undecided(o: Observation) -> dict[str, frozenset[str]]:
    """Return the nodes whose unfinished join or founding may have succeeded, each with the peers yet to be heard.

    Normally, a missing record in Redis proves that a founding was never committed. That does not hold if the disk has
    seen a higher epoch than Redis knows, because Redis was then emptied since. Nor does it hold if Redis went back to
    an older copy, for the epochs up to then. One of the nodes that the disk lists may then have the proof of a commit,
    so each has to be heard. A peer that still runs a broker of that founding does not settle the question, because it
    may be a member by now.
    """
    if o.store is None:
        return {}
    unfinished = {
        node: (peer.cluster_id, peer.epoch_high, peer.listed)
        for node, peer in others(o).items()
        if peer.disk is DiskKind.UNCOMMITTED
    }
    if o.disk.kind is DiskKind.UNCOMMITTED and o.disk.marker is not None:
        unfinished[o.me] = (o.disk.cluster_id, o.disk.epoch_high, frozenset(o.disk.marker.members))
    awaited_by_node = {}
    went_back_epoch = o.store.went_back_epoch or 0
    for node, (cluster_id, epoch_high, listed) in unfinished.items():
        awaited = frozenset(peer_name for peer_name in listed - {o.me} if not _has_given_up(o, peer_name, cluster_id))
        if awaited and (epoch_high > o.store.epoch or 0 < epoch_high <= went_back_epoch):
            awaited_by_node[node] = awaited
    return awaited_by_node


def _has_given_up(o: Observation, node: str, cluster_id: str | None) -> bool:
    """Tell whether `node` announces itself, and no longer runs a broker of the unfinished founding `cluster_id`."""
    peer = others(o).get(node)
    return peer is not None and not (
        peer.disk is DiskKind.UNCOMMITTED and peer.cluster_id == cluster_id and peer.broker is not BrokerPhase.DOWN
    )


def claim_is_mine(o: Observation) -> bool:
    """Tell whether this instance holds the claim to found the cluster.

    While Redis is unreadable, the claim counts for as long as it cannot have expired.
    """
    if o.store is None:
        return o.now < o.claim_safe_until
    return o.store.claim is not None and o.store.claim.instance == o.instance


def open_claim(o: Observation) -> Claim | None:
    """Return the claim of the founding in which this node may take part, or None.

    A process that has seen a committed cluster takes no part in founding another, because that cluster may only hang.
    """
    claim = o.store.claim if o.store is not None else None
    return claim if claim is not None and o.seen_cluster_id in (None, claim.cluster_id) else None


def is_committed(o: Observation) -> bool:
    """Tell whether the cluster in this member's marker is the committed one.

    While no committed cluster is known, one that this process saw earlier counts.
    """
    return o.disk.cluster_id is not None and (committed_id(o) or o.seen_cluster_id) == o.disk.cluster_id


def was_in_company(o: Observation) -> bool:
    """Tell whether this node's broker may ever have been clustered with another.

    That is so if its marker lists several members, or if a node with the same cluster id, confirmed or not, lists it. A
    running broker whose list is unknown might list it, and counts too.
    """
    marker = o.disk.marker
    if marker is None:
        return False
    return len(marker.members) > 1 or any(
        peer.cluster_id == marker.cluster_id
        and (o.me in peer.listed or (not peer.listed and peer.broker is BrokerPhase.READY))
        for peer in others(o).values()
    )


def arrived(o: Observation) -> bool:
    """Tell whether this joiner seems to be in the committed cluster, whichever cluster it was told to join.

    That is so if a member lists it. Until one of that cluster's disks is a member's, their lists may be from before
    the join, so it is enough that the joiner's own marker lists one of them.
    """
    committed = committed_id(o)
    if committed is None:
        return False
    disks = {node: peer.disk for node, peer in others(o).items() if peer.cluster_id == committed}
    if DiskKind.DATA in disks.values():
        return any(node in disks for node in listed_by(o))
    recorded_members = o.disk.marker.members if o.disk.marker is not None else ()
    return any(disks.get(node) is DiskKind.UNCOMMITTED for node in recorded_members)


def listed_by_strangers(o: Observation) -> list[str]:
    """Return the members that list this node's name, although its disk does not carry their cluster id.

    Unless this node is a joiner that has just arrived there, another disk must have had that name in their cluster.
    """
    return [node for node in listed_by(o) if others(o)[node].cluster_id != o.disk.cluster_id]


def listed_by(o: Observation) -> list[str]:
    """Return the other members that have data and list this node. Forgotten and foreign nodes do not count.

    A member whose broker is down cannot learn that a node was forgotten, so a confirmed member overrules its list.
    """
    overruling_ids = {peer.cluster_id for peer in others(o).values() if _confirms_absence(o, peer)}
    return sorted(
        node
        for node, peer in others(o).items()
        if peer.disk is DiskKind.DATA and o.me in peer.listed and not is_outside(peer)
        if peer.broker is not BrokerPhase.DOWN or peer.cluster_id not in overruling_ids
    )


def unlisted_by(o: Observation) -> list[str]:
    """Return the confirmed members of this node's cluster whose brokers do not list it."""
    return sorted(
        node for node, peer in others(o).items() if peer.cluster_id == o.disk.cluster_id and _confirms_absence(o, peer)
    )


def _confirms_absence(o: Observation, peer: Announcement) -> bool:
    """Tell whether `peer` is a confirmed member whose broker does not list this node."""
    return bool(peer.mutual) and peer.view is not None and o.me not in peer.view.members


def forgotten_by_brokers(o: Observation) -> bool:
    """Tell whether the other brokers, asked directly, no longer list this member.

    Redis may be stale or restored from an older copy, so what it says is never enough to stop a broker. All running
    peers must have answered, and none may list this member. Those of them that see a majority must either be a majority
    of the members in the marker, or include a member that is confirmed and announces the same.
    """
    direct_views = {node: view for node, view in o.peer_views.items() if node != o.me}
    marker = o.disk.marker
    if (
        marker is None
        or not direct_views
        or any(o.me in view.members for view in direct_views.values())
        or unheard_by(o, direct_views)
    ):
        return False
    in_majority = {node for node, view in direct_views.items() if view.sees_majority()}
    confirmed_witnesses = set(unlisted_by(o)) & in_majority
    return len(in_majority & set(marker.members)) >= majority_of(len(marker.members)) or bool(confirmed_witnesses)


def unheard_by(o: Observation, said: Mapping[str, View]) -> frozenset[str]:
    """Return the other nodes that run according to the views in `said`, but whose own view is not among them.

    Such a node might contradict the others.
    """
    return frozenset().union(*(view.running for view in said.values())) - said.keys() - {o.me}


def all_said_whom_they_list(o: Observation) -> bool:
    """Tell whether all peers have reported whom they list: each that announces data, and each seen running."""
    return not peers_without_list(o)


def peers_without_list(o: Observation) -> frozenset[str]:
    """Return the peers that announce data or are seen running, and have not reported whom they list."""
    without_list = {node for node, peer in others(o).items() if peer.disk is DiskKind.DATA and not peer.listed}
    return unheard_by(o, peer_views(o)) | without_list


def operation(o: Observation) -> Operation | None:
    """Return the operation under way, or None if there is none or Redis is unreadable."""
    return o.store.operation if o.store is not None else None


def operation_on_me(o: Observation, *kinds: OperationKind) -> Operation | None:
    """Return the operation under way if it is of one of these kinds and this member is its subject, else None."""
    current = operation(o)
    return current if current is not None and current.subject == o.me and current.kind in kinds else None


def blocker(o: Observation) -> Blocker | None:
    """Return the lease holder's reason for not replacing this member yet, or None if it announces none."""
    blockers = [finding for peer in others(o).values() for finding in peer.findings if finding.node == o.me]
    return blockers[0] if blockers and blockers[0].kind is not BlockerKind.NOTHING else None


def is_listed_for_lost_data(o: Observation) -> bool:
    """Tell whether members or queues list this node, whose disk has no member's data, for a disk that had some.

    A marker that names their cluster may only be that of an interrupted join. Then it takes an old generation, or the
    word of the lease holder, who announces each member that it wants to replace, with or without a `blocker`.
    """
    is_old_marker = bool(listed_by(o)) and is_current(o, o.me) is False
    is_announced = any(finding.node == o.me for peer in others(o).values() for finding in peer.findings)
    return bool(listed_by_strangers(o)) or is_old_marker or is_announced


def peers_are_stopping(o: Observation) -> bool:
    """Tell whether a majority of the members is stopping, which suggests that the whole cluster is being stopped.

    This member is counted as one of them.
    """
    stopping = [
        node for node, peer in others(o).items() if peer.broker is BrokerPhase.STOPPING or peer.state == "stopping"
    ]
    return len(stopping) + 1 >= majority_of(max(o.policy.size, len(o.view.members) if o.view else 0))


def join_target(o: Observation) -> Announcement | None:
    """Return the announcement of the peer through which a blank node joins, or None if there is none yet.

    In a committed cluster that is the master, if it is confirmed and its broker is ready. During a founding it is the
    founder, while its claim stands and its broker is ready, or is booting if `waits_for_founder` allows that, and
    while it sees no other broker under this node's name. It is never this node itself.
    """
    if o.store is None:
        return None
    committed = committed_id(o)
    if committed is not None:
        master = others(o).get(o.store.master or "")
        is_confirmed = master is not None and master.mutual and master.view and master.cluster_id == committed
        return master if is_confirmed and master is not None and master.broker is BrokerPhase.READY else None
    claim = open_claim(o)
    founder = others(o).get(claim.node) if claim is not None else None
    if claim is None or founder is None or founder.instance != claim.instance:
        return None
    if o.broker.phase is BrokerPhase.DOWN and founder.view is not None and o.me in founder.view.running:
        return None  # that broker's supervisor may only be stalled
    is_joinable = founder.broker is BrokerPhase.READY or (
        founder.broker is BrokerPhase.STARTING and waits_for_founder(founder.version)
    )
    return founder if is_joinable and founder.cluster_id == claim.cluster_id else None


def places(o: Observation) -> frozenset[str]:
    """Return the nodes that have a place in the cluster that this node would join.

    In a committed cluster, those are the members that the master lists. In a founding they are the founder and its
    present joiners, and then the waiting blank nodes in order of name, up to the configured size. The set is empty
    while there is no `join_target`.
    """
    target = join_target(o)
    listed = target.view.members if target is not None and target.view is not None else frozenset()
    if target is None or committed_id(o) is not None:
        return listed
    taken = listed | {node for node, peer in others(o).items() if peer.cluster_id == target.cluster_id}
    taken |= {o.me} if o.disk.cluster_id == target.cluster_id else frozenset()
    waiting = [node for node in blank_announcements(o) if node not in taken]
    return taken | frozenset(waiting[: max(0, o.policy.size - len(taken))])


def waits_for_founder(version: str | None) -> bool:
    """Tell whether joiners of this RabbitMQ version may boot while the founder is still booting.

    Their peer discovery then waits for the founder, which saves some seconds. This was measured on 4.3.6 (Khepri). On
    3.10.8 (Mnesia), a joiner that finds the founder before its feature flags are all enabled copies tables that do not
    fit, and dies with `schema_integrity_check_failed`.
    """
    return (series(version) or (0, 0)) >= (4, 3)


def target_cluster_id(o: Observation) -> str | None:
    """Return the id of the cluster that a node would join now: the committed one, or else that of the open claim."""
    claim = open_claim(o)
    return committed_id(o) or (claim.cluster_id if claim is not None else None)


def stands_alone(o: Observation) -> bool:
    """Tell whether this member's broker is ready, and lists no member but itself."""
    return o.broker.phase is BrokerPhase.READY and o.view is not None and o.view.members == {o.me}


def strayed(o: Observation) -> bool:
    """Tell whether this joiner's broker runs outside the cluster that it was to join.

    That is so if it is alone, or if its join target does not list it. A starting broker counts too once it is past peer
    discovery, since it would wait for ever for the members of another founding. If the target's cluster is not the one
    in the marker, it may list this name for another disk. So such a boot has also strayed if the target sees a
    majority, but does not see this broker in time.

    The target's list counts only once it must be newer than this broker's join. An announcement is never older than one
    TTL, but the list in it may have been old already, if the target's broker has not answered since.
    """
    if stage(o) is not Stage.JOINING:
        return False
    if stands_alone(o):
        return True
    is_up = o.broker.phase is BrokerPhase.READY and o.view is not None
    is_starting = o.broker.phase is BrokerPhase.STARTING
    joined_by = _past_discovery_since(o)
    target = join_target(o) if is_up or is_starting else None
    if joined_by is None or target is None or target.view is None or o.busy is not None:
        return False
    oldest_list_seconds = o.policy.ttl_seconds + answer_seconds(o.policy) + WAITING_SECONDS_MAX
    if not was_read_after(o, joined_by, oldest_list_seconds):
        return False
    is_stranger = is_starting and target.node in listed_by_strangers(o) and target.view.sees_majority()
    has_missed_boot = o.me not in target.view.running and o.waited(joined_by, STRANGER_BOOT_SECONDS)
    return o.me not in target.view.members or (is_stranger and has_missed_boot)


def _past_discovery_since(o: Observation) -> float | None:
    """Return since when, in its current phase, this joiner's broker seeks no cluster. None if it may still join one.

    A first boot creates data only after its discovery has found a cluster. That may be the wrong one, if a duplicate
    has answered under the target's name. A broker that is to join by command creates data of its own before it joins.
    """
    if o.broker.phase is BrokerPhase.READY or o.broker.purpose is Purpose.DATA or o.broker.was_ready:
        return max(o.broker.since, o.joined_at)
    if o.has_data_since is None or o.policy.join is JoinMode.RABBITMQCTL:
        return None
    return max(o.broker.since, o.has_data_since)


def answer_seconds(policy: Policy) -> float:
    """Return how long a broker's view counts, unless the next request is waiting for a frozen peer."""
    return max(2 * policy.heartbeat_seconds, ANSWER_SECONDS_MIN)


def operation_read_late(o: Observation) -> bool:
    """Tell whether the current operation was over two heartbeats old at the last reading of Redis that lacked it.

    Its record then comes from an older copy of Redis, or was written before this supervisor started. Either way, the
    operation may have been carried out already.
    """
    return o.operation_read_late_seconds > 2 * o.policy.heartbeat_seconds


def membership_is_changing(o: Observation) -> bool:
    """Tell whether another node, which is not held, has a broker that boots or runs but is not confirmed yet.

    Its confirmation needs fresh views from the other members.
    """
    active_phases = (BrokerPhase.STARTING, BrokerPhase.READY)
    return any(
        peer.broker in active_phases and peer.mutual is not True and peer.held is None for peer in others(o).values()
    )


def was_read_after(o: Observation, since: float, seconds: float) -> bool:
    """Tell whether the last reading of Redis is from at least `seconds` after the time `since`.

    A wait for news from Redis has to use this, because the time since that reading has shown nothing.
    """
    return o.store is not None and o.waited(since, seconds + (o.now - o.store.at))


def store_is_steady(o: Observation) -> bool:
    """Tell whether Redis has replied in time, without a gap, for a TTL plus one heartbeat.

    Until then, a missing heartbeat proves nothing, so no member is removed.
    """
    needed_seconds = o.policy.ttl_seconds + o.policy.heartbeat_seconds
    return o.store is not None and o.steady_since is not None and o.now - o.steady_since >= needed_seconds


def running_by(o: Observation, node: str) -> Mapping[str, bool]:
    """Return, for each other broker that sees a majority, whether it sees `node` running.

    This member's broker is among them, but that of `node` is not. A broker that is not heard has no entry.
    """
    views = dict(peer_views(o))
    if o.view is not None and o.broker.phase is BrokerPhase.READY:
        views[o.me] = o.view
    return {
        witness: node in view.running for witness, view in views.items() if witness != node and view.sees_majority()
    }


def is_gone(o: Observation, node: str) -> bool:
    """Tell whether the brokers agree that `node` is down.

    This member's broker must see a majority, and must not see `node`. The brokers that say the same must be a majority
    of the running ones, because a broker that is not heard may still see it.
    """
    runs_by_witness = running_by(o, node)
    if runs_by_witness.get(o.me, True):
        return False
    down_votes = sum(1 for runs in runs_by_witness.values() if not runs)
    voters = runs_by_witness.keys() | (o.view.running - {node} if o.view is not None else frozenset())
    return down_votes >= majority_of(len(voters))
