"""What may be wrong with Redis, the cluster as a whole, its network, its configuration, and its labels.

Each check covers one kind of trouble and yields notes: fact, what happens by itself, what the operator should type.
"""

from collections.abc import Iterator

from rmqcluster.base.commands import UP, Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core.differences import differences
from rmqcluster.cluster.core.hosts import ClusterKind
from rmqcluster.cluster.core.model import Announcement, DiskKind
from rmqcluster.cluster.core.records import FROZEN, REPLACING
from rmqcluster.cluster.status.causes import SEE_LOG, fix_of
from rmqcluster.cluster.status.format import name, shown
from rmqcluster.cluster.status.members import known_views
from rmqcluster.cluster.status.picture import Note, Picture

CHECK_SWARM = "check this host's engine and the Swarm: docker node ls"
SHOW_POSTGRES = Advice("Swarm restarts PostgreSQL if it exits; if this lasts, see: ", Command("show postgres"))


def redis(picture: Picture) -> Iterator[Note]:
    if picture.sources.store is not None:
        return
    address = shown(picture.sources.store_address, 120)
    fix = picture.sources.store_fix
    yield Note(
        store_trouble(picture),
        "when Redis answers, all members register again; none counts as lost before it has had time to do so",
        Advice("Redis: ", fix)
        if fix
        else f"bring Redis back at {address} (an empty Redis is fine, keys are rebuilt from the brokers)",
    )
    if picture.serving >= picture.needed:
        yield Note(
            "until Redis is back, no new node joins, the master does not move, and operations such as drain wait. "
            "Clients can publish and consume, and members can stop and restart with their own disks"
        )


def postgres(picture: Picture) -> Iterator[Note]:
    health = picture.sources.tasks
    if trouble := health.postgres if health.is_postgres_down else picture.sources.postgres:
        then = "the cluster serves without it; applications that need it wait"
        is_service = picture.cluster_kind is ClusterKind.SWARM
        do = SHOW_POSTGRES if is_service else "see the log of PostgreSQL, as the cluster does not repair a database"
        yield Note(f"postgres: {shown(trouble)}", then, do, restarts_fix=True)
    if lost_at := health.lost_at or picture.sources.tasks_lost:
        yield Note(
            f"postgres: started EMPTY at {shown(lost_at)}; earlier tasks and definitions are gone",
            "new tasks run; a restore replaces them",
            steps(
                Advice("restore a backup (docs/backup.md): ", Command("restore FILE --only tasks")),
                Advice("or keep it empty: ", Command("task accept-empty")),
            ),
            restarts_fix=True,
            essential=True,
        )


def proxies(picture: Picture) -> Iterator[Note]:
    count = picture.sources.proxies
    if count is not None and count.running < count.wanted:
        is_service = picture.cluster_kind is ClusterKind.SWARM
        missing = "the proxy" if count.wanted == 1 else f"{count.wanted - count.running} of {count.wanted} proxies"
        yield Note(
            f"not running: {missing}",
            "clients that use only such a proxy cannot connect",
            Advice("see why: ", Command("logs rabbitmq-proxy"))
            if is_service
            else Advice("start what is missing: ", UP),
            restarts_fix=True,
        )


def task_services(picture: Picture) -> Iterator[Note]:
    if stopped := picture.sources.stopped_services:
        is_service = picture.cluster_kind is ClusterKind.SWARM
        yield Note(
            f"not running: {shown(', '.join(stopped))}",
            "tasks wait unless PostgreSQL, a scheduler and a worker run",
            Advice("see why: ", Command("logs")) if is_service else Advice("start what is missing: ", UP),
            restarts_fix=True,
        )
    if error := picture.sources.swarm_error:
        reason = f"it is unknown whether the schedulers and workers run, as Swarm did not answer: {shown(error, 200)}"
        yield Note(reason, do=CHECK_SWARM, restarts_fix=True)
    if picture.sources.has_unloaded_project:
        yield Note(
            "the development worker's project does not load",
            "tasks wait until it does",
            "correct the error that the development worker shows, and save the file",
            restarts_fix=True,
        )


def went_back(picture: Picture) -> Iterator[Note]:
    """Degraded until a member may act for the cluster again; then shown for a while as information."""
    store = picture.sources.store
    if store is None or store.went_back_epoch is None:
        return
    settled = store.epoch > store.went_back_epoch
    yield Note(
        "Redis WENT BACK to an older copy: operations recorded in it are not carried out again",
        "" if settled else "all members register again; no operation begins until a majority has done so",
        harmless=settled,
    )


def store_trouble(picture: Picture) -> str:
    """The trouble, with the address named exactly once."""
    address, trouble = picture.sources.store_address, picture.sources.store_trouble or "does not answer"
    return shown(trouble if address in trouble else f"Redis at {address}: {trouble}").rstrip(".")


def alarm(picture: Picture) -> Iterator[Note]:
    for one in picture.alarms:
        kind, _, node = one.partition(" ")
        more = "free space on" if kind == "disk" else "give more memory to"
        yield Note(
            f"{kind} alarm on {node}{picture.place(node)}",
            "nothing happens by itself: no restart, failover or rebalance while the alarm lasts",
            steps("start the consumers of the longest queues", f"or {more} {node}. Restarting brokers frees nothing"),
        )


def troubled(picture: Picture) -> Iterator[Note]:
    """Supervisors that cannot do their work. A restart, or another version, is usually the fix."""
    for member in picture.members:
        said = picture.said(member.node)
        if said is not None and said.trouble and said.state != FROZEN:
            if said.cannot_boot and said.state == REPLACING:
                continue  # it does not retry, and its replacement is reported
            yield Note(
                f"{member.node} has trouble: {picture.quoted(said.trouble)}",
                f"running brokers are not touched; {member.node} retries",
                Advice(f"{member.node}: ", fix_of(said.trouble) or _for_unknown_cause(picture, said)),
                restarts_fix=True,
                essential=True,
            )


def _for_unknown_cause(picture: Picture, said: Announcement) -> str:
    """Offers a replacement only while the others can rebuild the member, and no change may be the cause."""
    can_be_rebuilt = picture.serving >= picture.needed and not picture.is_adopting and picture.change is None
    see_log = Advice(f"{SEE_LOG}: ", Command(f"logs {said.node}"))
    if not (said.cannot_boot and can_be_rebuilt) or said.held or picture.is_replaced(said.node):
        return see_log
    rebuild = "if its files are damaged, delete none, but rebuild it from the other members: "
    return steps(see_log, Advice(rebuild, Command(f"replace {said.node}")))


def founding_again(picture: Picture) -> Iterator[Note]:
    store = picture.sources.store
    past = picture.sources.past
    if store is not None and store.record is None and past.foundings > 1:
        why = shown(past.founding_end, 200) or "its founder went silent, or lost contact with Redis"
        yield Note(
            f"the founding has begun {past.foundings} times; an attempt ended because {why}",
            do=Advice("check the load on its hosts and on Redis, and see: ", Command("history")),
            essential=True,
        )


def forming(picture: Picture) -> Iterator[Note]:
    store, policy = picture.sources.store, picture.sources.policy
    if store is None or store.record is not None or picture.is_adopting:
        return
    if picture.listed and store.members:
        then = "the record is restored from a majority of the disks"
        yield Note("the cluster record is missing in Redis", then, by_monitor=True)
        return
    there = len(store.announcements)
    reason = f"the cluster is not formed yet: {there} of {policy.size} nodes have announced themselves"
    if store.claim is not None:
        yield Note(reason, f"{name(store.claim.node)} is founding the cluster, which needs {policy.majority} members")
    elif there < policy.majority:
        missing = policy.majority - there
        yield Note(
            reason,
            f"the cluster is founded when {policy.majority} nodes have announced themselves",
            steps(
                f"start at least {missing} more node{'s' * (missing > 1)}",
                "if they run already, check that they use the same Redis and prefix",
            ),
        )
    else:  # no node founds beside data, or while it waits for an older cluster
        free = [one for one in store.announcements.values() if not (one.held or one.trouble or one.has_identity)]
        data = any(one.has_identity for one in store.announcements.values())
        founding = "one of the nodes founds the cluster" if len(free) >= policy.majority else ""
        yield Note(reason, "the record is restored from a majority of the disks" if data else founding)


def strays(picture: Picture) -> Iterator[Note]:
    for member in picture.members:
        if picture.is_restarted(member.node):
            continue
        has_heartbeat = member.heartbeat_age_seconds is not None
        if has_heartbeat and member.running and member.mutual is False and member.held is None:
            yield Note(
                f"{member.node} has a heartbeat, but its membership is not confirmed",
                f"{member.node} is confirmed when it and a majority of the members list each other",
            )
        elif has_heartbeat and member.registered is False:
            yield Note(
                f"{member.node} has a heartbeat, but is not in the members set in Redis",
                f"{member.node} registers with its next heartbeat",
            )


def unseen(picture: Picture) -> Iterator[Note]:
    """Brokers that run and do not see each other: a network partition."""
    views = known_views(picture.sources)
    for node, view in sorted(views.items()):
        for other in sorted(view.members - view.running - {node}):
            if picture.is_restarted(node) or picture.is_restarted(other):
                continue
            if other in views and other in views[other].running:
                yield Note(
                    f"{name(node)} does not see {name(other)}, which runs: a network partition or a recent crash",
                    "the brokers reconnect when the network recovers; one that stays apart is restarted",
                    f"check the network between {name(node)} and {name(other)} (ports 4369 and 25672)",
                )


def identity(picture: Picture) -> Iterator[Note]:
    """Announcements whose id is not the recorded one, and configuration that differs."""
    store = picture.sources.store
    if store is None:
        return
    said = sorted(store.announcements.values(), key=lambda one: one.node)
    for one in said:
        proven = one.disk is DiskKind.DATA or one.disk is DiskKind.AMNESIC
        if proven and store.record is not None and one.cluster_id not in (None, store.record.cluster_id):
            yield Note(
                f"{name(one.node)} carries cluster id {shown(one.cluster_id or '', 60)}, Redis says "
                f"{shown(store.record.cluster_id, 60)}",
                "a majority of the disks decides which id is right",
            )
    if differing := differences(said):
        then = "provisioning continues when all live members are configured alike"
        for what, fix, _ in differing:
            if picture.change is not None:
                yield Note(f"{what}: expected during the change", harmless=True)
            else:
                yield Note(f"{what}: nothing is provisioned", then, fix, restarts_fix=True)
    elif (
        (coordinator := picture.coordinator)
        and not picture.is_adopting
        and coordinator.stamp is not None
        and coordinator.wanted not in (None, coordinator.stamp)
    ):
        kept = "the existing ones differ from the configured ones" if coordinator.stamp else "none exist yet"
        yield Note(
            f"accounts, permissions and queues wait to be provisioned: {kept}",
            f"{name(coordinator.node)} provisions them, and retries on failure (its log says why)",
            harmless=picture.change is not None and bool(coordinator.stamp),
            by_monitor=True,
        )
    if store.strangers:
        yield Note(
            f"{', '.join(map(name, sorted(store.strangers)))}: another Erlang cookie, or an older rmqcluster",
            "nodes with another cookie cannot join",
            "give every node the same RABBITMQ_ERLANG_COOKIE and restart those that differ",
        )


def labels(picture: Picture) -> Iterator[Note]:
    store = picture.sources.store
    if store is None or store.record is None or picture.majority_lost or picture.unconverted:
        return
    by_name = {member.node: member for member in picture.members}
    if store.master is None:
        yield Note("no master is named", "the monitor names a live member as master within seconds", by_monitor=True)
    elif store.master not in by_name or not by_name[store.master].proven:
        reason = f"the master {name(store.master)} is not a live member"
        yield Note(reason, "the monitor names another member as master", by_monitor=True)


def count(picture: Picture) -> Iterator[Note]:
    """Checked last: there may be too few or too many members without any other trouble."""
    size = picture.sources.policy.size
    known = len(picture.members)
    placed = sum(1 for member in picture.members if member.held is None or member.node in picture.listed)
    proven = sum(1 for member in picture.members if member.proven) + len(picture.unconverted)
    store = picture.sources.store
    if store is None or picture.majority_lost:
        return
    if picture.change is not None:  # the size may be ahead of the members, or behind them
        expected = [member for member in picture.members if member.node in picture.listed]
        if any(not (member.proven or picture.is_restarted(member.node)) for member in expected):
            yield Note(f"{proven} of {picture.total} members are ready (confirmed by peers, registered in Redis)")
    elif store.record is not None and known < size:
        missing = size - known
        yield Note(
            f"{proven} of {size} members are ready, and only {known} are known",
            f"a node with a blank disk joins by itself when it is started with RMQCLUSTER_SIZE={size}",
            steps(f"start {missing} more node{'s' * (missing > 1)}", f"or set RMQCLUSTER_SIZE={known} on every node"),
        )
    elif proven < size:
        yield Note(f"{proven} of {size} members are ready (confirmed by peers, registered in Redis)")
    elif placed > size:
        shrink = Command("retire NODE" if picture.cluster_kind is ClusterKind.HOSTS else f"scale {size}")
        yield Note(
            f"{placed} members are known, RMQCLUSTER_SIZE is {size}",
            "",
            steps(f"to keep them all, set RMQCLUSTER_SIZE={placed} on every node", Advice("to shrink: ", shrink)),
        )
    if size % 2 == 0:
        yield Note(f"RMQCLUSTER_SIZE is {size}: an even size tolerates no more losses than {size - 1}", harmless=True)
