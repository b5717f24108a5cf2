"""Decides whether the world has to recover by itself, and whether it has (L2).

What may wait for the operator follows from disks, hosts and queues alone. Of a supervisor, only one thing is read:
whether it says that it is held. `run.converge` then follows the advice, which has to end in HEALTHY.
"""

from typing import TYPE_CHECKING

from rmqcluster.cluster.core.model import BrokerPhase, Stage
from tests.sim.brokers import Cluster, SimDisk
from tests.sim.link_checks import is_aside
from tests.sim.tables import KHEPRI

if TYPE_CHECKING:
    from tests.sim.world import World


def serving_cluster(world: "World") -> Cluster | None:
    """The cluster that has accounts or, before that, the one that was committed."""
    stamped = [cluster for cluster in world.clusters if cluster.stamp]
    committed = [cluster for cluster in world.clusters if cluster.founding_id in world.checker.committed[-1:]]
    return next(iter(stamped or committed), None)


def sound_members(world: "World", cluster: Cluster) -> set[str]:
    """The members that have the very disk that the cluster knows, with nothing missing from it.

    If all disks were restored from copies of members, none is newer than the others.
    """
    mounted = {node: db for node, db in cluster.members.items() if node in world.disks and world.disks[node].db is db}
    is_any_early = any(world.disks[node].is_early for node in mounted)
    if not is_any_early and all(db is not None and db.old for db in map(mounted.get, cluster.members)):
        return set(mounted)
    return {node for node, db in mounted.items() if db is not None and not db.is_unfit}


def has_lost_majority(world: "World") -> bool:
    """Are too few disks sound to go on, so that only the operator can say which data is given up?"""
    cluster = serving_cluster(world)
    if cluster is None:
        return False
    witnesses = sound_members(world, cluster) - _unrecorded_joiners(world, cluster)
    return cluster.is_half_recovered or 2 * len(witnesses) <= len(cluster.members)


def _unrecorded_joiners(world: "World", cluster: Cluster) -> set[str]:
    """The members whose join is on no disk's marker, while no broker has Mnesia's tables.

    Such a node may have joined after the others had died, so it does not show that their tables are the newest.
    """
    if world.options.version == KHEPRI or any(broker.loaded and broker.has_tables for broker in world.brokers()):
        return set()
    markers = {node: world.disks[node].marker for node in sound_members(world, cluster)}
    recorded = {node for marker in markers.values() if marker is not None for node in marker.members}
    return {node for node, marker in markers.items() if marker is not None and marker.stage is Stage.JOINING} - recorded


def pending_decision(world: "World", node: str) -> str:
    """What the operator has to decide before this node can be a member; empty if it must become one by itself."""
    cluster = serving_cluster(world)
    if cluster is None or node in sound_members(world, cluster):
        return ""
    if has_lost_majority(world):
        return "which data to go on with"
    disk = world.disks[node]
    if _has_data_of_former_member(disk, cluster):
        return "whether to give up the data of a former member"
    if disk.db is not None and disk.db.is_unfit and (disk.was_rebuilt or not disk.has_room):
        return "what to do about a volume that is suspect or full"
    if queues := _queues_that_need(world, cluster, node):
        return f"whether to give up {', '.join(queues)}"
    if node in cluster.members:
        return "whether its disk may return on another host" if _host_is_new(world, cluster, node) else ""
    return "what becomes of the members that it waits for" if _join_is_a_risk(world, cluster) else ""


def _has_data_of_former_member(disk: SimDisk, cluster: Cluster) -> bool:
    """Was it a member of another cluster, or forgotten by this one? What is old or cut short is no loss."""
    if disk.db is None or disk.marker is None or disk.marker.stage is not Stage.MEMBER:
        return False
    if disk.db.cluster is cluster and disk.db.is_member:
        return False
    return disk.marker.cluster_id != cluster.founding_id or not (disk.db.old or disk.db.shortened)


def _queues_that_need(world: "World", cluster: Cluster, node: str) -> list[str]:
    """The queues that have a replica under this name, and no majority on sound disks."""
    sound = sound_members(world, cluster)
    return [q.name for q in cluster.queues.values() if node in q.voters and len(q.voters & sound) < q.majority]


def _host_is_new(world: "World", cluster: Cluster, node: str) -> bool:
    """Does the disk of a sound member not know the node on its present host? None does, if its join broke off."""
    markers = [world.disks[member].marker for member in sound_members(world, cluster)]
    return any(marker is None or dict(marker.hosts).get(node) != world.hosts[node] for marker in markers)


def _join_is_a_risk(world: "World", cluster: Cluster) -> bool:
    """Do so many members wait for the operator that the others would be no majority once they listed one more?"""
    waiting = {member for member in cluster.members.keys() & world.disks.keys() if pending_decision(world, member)}
    return bool(waiting) and 2 * (len(cluster.members) - len(waiting)) <= len(cluster.members) + 1


def held(world: "World") -> set[str]:
    """The nodes that say that they wait for the operator, and keep their broker down meanwhile."""
    running = [process for process in world.processes.values() if not process.dead]
    down = [process for process in running if process.broker.phase is BrokerPhase.DOWN]
    return {p.node for p in down if p.agent.snapshot is not None and p.agent.snapshot.decision.held is not None}


def missing(world: "World") -> str:
    """What the supervisors have yet to do by themselves; empty when all is whole, or the rest is the operator's."""
    if has_lost_majority(world):
        cluster = serving_cluster(world)
        # A node that has not joined has no data to decide about. It may wait in any way, and has to join in the end.
        joined = {node for node in world.names if cluster.members.get(node) is not None}
        silent = joined - sound_members(world, cluster) - held(world)
        return "; ".join(f"most disks are lost, and {n} is not held: {_last_words(world, n)}" for n in sorted(silent))
    excused = {node for node in held(world) & set(world.names) if pending_decision(world, node)}
    return not_whole(world, set(world.names) - excused)


def not_whole(world: "World", wanted: set[str]) -> str:
    """Why these nodes are not one cluster that serves, with Redis and the queues in order; empty when they are."""
    clusters = [cluster for cluster in world.clusters if cluster.stamp]
    if len(clusters) != 1:
        return f"{len(clusters)} clusters have accounts"
    cluster = clusters[0]
    state = world.state
    for node in sorted(wanted):
        if problem := _unsettled(world, node, cluster):
            return f"{node}: {problem}"
        if unseen := wanted - world.processes[node].broker.view().running:
            return f"{node}: its broker does not see {sorted(unseen)}"
    if state.members != wanted:
        return f"members are {sorted(state.members)}, not {sorted(wanted)}"
    beating = {node for node in state.members | state.known if state.has_heartbeat(node)}
    if beating != wanted:
        return f"heartbeats are {sorted(beating)}, not {sorted(wanted)}"
    if state.master not in wanted:
        return f"master is {state.master}"
    if state.record is None or state.record.cluster_id != cluster.founding_id:
        return f"the record is {state.record}, the cluster {cluster.founding_id}"
    if state.operation is not None:
        return f"an operation is under way: {state.operation}"
    return world.checker.queues.unsettled(cluster, wanted)


def _unsettled(world: "World", node: str, cluster: Cluster) -> str:
    process = world.processes.get(node)
    if process is None or process.dead:
        return "its supervisor is not running"
    if process.broker.phase is not BrokerPhase.READY:
        return f"its broker is {process.broker.phase}: {_last_words(world, node)}"
    if is_aside(process):
        return "it is set aside"
    db = process.disk.db
    if db is None or db.cluster is not cluster or not db.is_member:
        return "its broker is not in the cluster"
    marker = process.disk.marker
    return "" if marker is not None and marker.stage is Stage.MEMBER else f"its marker says {marker}"


def _last_words(world: "World", node: str) -> str:
    process = world.processes.get(node)
    said = process.agent.snapshot if process is not None and not process.dead else None
    return said.decision.reason if said is not None else "no decision yet"
