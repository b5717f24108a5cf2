"""Status checks for Redis, the other services, and the cluster as a whole: its network, settings, master and size.

A *check* takes a `Picture` of the cluster and yields `Note`s (both in `picture.py`). A note has a fact, what happens
next by itself, and what the operator should do. `summary.py` runs the checks.
"""

from collections.abc import Iterator

from rmqcluster.base.amounts import plural
from rmqcluster.base.commands import STATUS, UP, Advice, Command, LiteralCommand
from rmqcluster.base.config.policy import SIZES
from rmqcluster.base.hosting import Hosting
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core.differences import differences
from rmqcluster.cluster.core.hosts import ClusterKind
from rmqcluster.cluster.core.links import REDIS
from rmqcluster.cluster.core.model import Announcement, DiskKind
from rmqcluster.cluster.core.records import FROZEN, REPLACING
from rmqcluster.cluster.status import expiry
from rmqcluster.cluster.status.causes import FREE_SPACE, SEE_LOG, fix_of
from rmqcluster.cluster.status.format import name, shown
from rmqcluster.cluster.status.members import known_views
from rmqcluster.cluster.status.picture import Note, Picture

CHECK_SWARM = Advice("check this host's engine and the Swarm: ", LiteralCommand("docker node ls"))
DOCKERS_DISK = LiteralCommand("df -h $(docker info --format '{{.DockerRootDir}}')")
SHOW_POSTGRES = Advice("Swarm restarts PostgreSQL if it exits; if this lasts, see: ", Command("show postgres"))


def redis(picture: Picture) -> Iterator[Note]:
    """Report that Redis cannot be read, and what still works without it."""
    if picture.sources.store is not None:
        return
    if picture.cut_off or any(REDIS in fault.nodes for fault in picture.links.faults) or expiry.affected(picture):
        yield Note(store_trouble(picture))  # The cause lies elsewhere, and its own check has the advice.
        return
    address = shown(picture.sources.store_address, 120)
    advice = f"bring Redis back at {address} (an empty Redis is fine, keys are rebuilt from the brokers)"
    if fix := picture.sources.store_fix:
        advice = Advice("Redis: ", fix)
    if picture.majority_lost and picture.up and picture.hosting not in (Hosting.DEMO, Hosting.COMPOSE):
        ask_elsewhere = Advice("this host may be cut off while the others serve, so first ask on another: ", STATUS)
        advice = steps(ask_elsewhere, advice)
    yield Note(
        store_trouble(picture),
        "when Redis answers, all members register again; none counts as lost before it has had time to do so",
        advice,
    )
    if picture.serving >= picture.needed:
        yield Note(
            "until Redis is back, no new node joins, the master does not move, and operations such as drain wait. "
            "Clients can publish and consume, and members can stop and restart with their own disks"
        )


def postgres(picture: Picture) -> Iterator[Note]:
    """Report that PostgreSQL is down, or has started empty in place of a task database."""
    health = picture.sources.tasks
    if health.is_postgres_down:
        outlook = "the cluster serves without it; applications that need it wait"
        is_service = picture.cluster_kind is ClusterKind.SWARM
        advice = SHOW_POSTGRES if is_service else "see the log of PostgreSQL, as the cluster does not repair a database"
        yield Note(f"postgres: {shown(health.postgres)}", outlook, advice, restarts_fix=True)
    if (lost_at := health.lost_at) and not picture.closed_phase:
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
    """Report the proxies that should run, but do not."""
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
    """Report task services that do not run or cannot be checked, and a development project that does not load."""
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
    """Report that Redis has gone back to an older copy of its data.

    This degrades the cluster until a member has taken a new lease, and is then shown for a while as information.
    """
    store = picture.sources.store
    if store is None or store.went_back_epoch is None:
        return
    is_settled = store.epoch > store.went_back_epoch
    yield Note(
        "Redis WENT BACK to an older copy: operations recorded in it are not carried out again",
        "" if is_settled else "all members register again; no operation begins until a majority has done so",
        harmless=is_settled,
    )


def store_trouble(picture: Picture) -> str:
    """Describe why Redis cannot be read, and add its address unless the description names it already."""
    address = picture.sources.store_address
    trouble = picture.sources.store_trouble or "does not answer"
    return shown(trouble if address in trouble else f"Redis at {address}: {trouble}").rstrip(".")


def alarm(picture: Picture) -> Iterator[Note]:
    """Report each disk or memory alarm of a broker. Consumers are not blamed while that member receives replicas."""
    receiving = {work.node for work in picture.progress if work.takes_room}
    for alarm_text in picture.alarms:
        kind, _, node = alarm_text.partition(" ")
        if node in receiving:
            yield _alarm_during_copy(picture, kind, node)
            continue
        remedy = "free space on" if kind == "disk" else "give more memory to"
        make_room = f"or {remedy} {node}. Restarting brokers frees nothing"
        if kind == "memory" and picture.hosting is Hosting.SWARM:
            make_room = Advice("or raise BROKER_MEMORY in .env, as a restart alone frees nothing, and apply that: ", UP)
        yield Note(
            f"{kind} alarm on {node}{picture.place(node)}",
            "nothing happens by itself: no restart, failover or rebalance while the alarm lasts",
            steps(Advice("start the consumers of the longest queues, which this shows: ", Command("top")), make_room),
        )


def _alarm_during_copy(picture: Picture, kind: str, node: str) -> Note:
    """Return the note for an alarm of a member to which a copy is advancing."""
    reason = f"{kind} alarm on {node}{picture.place(node)}, while replicas are copied to it"
    if kind == "disk":
        return Note(reason, f"the copy to {node} takes more space as it continues", f"free space on {node}")
    advice = f"if the alarm lasts or returns, give more memory to {node}"
    if picture.hosting is Hosting.SWARM:
        advice = Advice("if the alarm lasts or returns, raise BROKER_MEMORY in .env, and apply that: ", UP)
    return Note(reason, f"{node} frees memory as it writes the copied messages to disk", advice)


def troubled(picture: Picture) -> Iterator[Note]:
    """Report the supervisors that cannot do their work. A restart or another version is usually the fix."""
    for member in picture.members:
        announced = picture.said(member.node)
        if announced is not None and announced.trouble and announced.state != FROZEN:
            if announced.cannot_boot and announced.state == REPLACING:
                continue  # It has stopped retrying, and `operations.blank` reports its replacement.
            yield Note(
                f"{member.node} has trouble: {picture.quoted(announced.trouble)}",
                f"running brokers are not touched; {member.node} retries",
                _for_trouble(picture, announced),
                restarts_fix=True,
                essential=True,
            )


def _for_trouble(picture: Picture, announced: Announcement) -> Advice:
    """Advise on a member's trouble. For a full volume, say where it is: the error has only the container's path."""
    fix = fix_of(announced.trouble) or _for_unknown_cause(picture, announced)
    if fix == FREE_SPACE and picture.hosting.is_docker:
        location = f"{announced.node}{picture.place(announced.node)}"
        return Advice(f"{location}: {fix}. On that host, this shows the disk with Docker's volumes: ", DOCKERS_DISK)
    return Advice(f"{announced.node}: ", fix)


def _for_unknown_cause(picture: Picture, announced: Announcement) -> str:
    """Advise on a trouble that has no known fix: read the log, and perhaps rebuild a member that cannot boot.

    The rebuild is offered only while the others can provide the data, and no planned change may be the cause.
    """
    can_be_rebuilt = picture.serving >= picture.needed and not picture.is_adopting and picture.change is None
    see_log = Advice(f"{SEE_LOG}: ", Command(f"logs {announced.node}"))
    if not (announced.cannot_boot and can_be_rebuilt) or announced.held or picture.is_replaced(announced.node):
        return see_log
    rebuild = "if its files are damaged, delete none, but rebuild it from the other members: "
    return steps(see_log, Advice(rebuild, Command(f"replace {announced.node}")))


def founding_again(picture: Picture) -> Iterator[Note]:
    """Report that the founding has begun several times without creating a cluster."""
    store = picture.sources.store
    past = picture.sources.past
    if store is not None and store.record is None and past.foundings > 1:
        cause = shown(past.founding_end, 200) or "its founder went silent, or lost contact with Redis"
        remedy = fix_of(cause) or "check the load on its hosts and on Redis"
        yield Note(
            f"the founding has begun {past.foundings} times; an attempt ended because {cause}",
            do=Advice(f"{remedy}, and see: ", Command("history")),
            essential=True,
        )


def forming(picture: Picture) -> Iterator[Note]:
    """Report that Redis has no record of the cluster, because it is not founded yet or the record was lost."""
    store = picture.sources.store
    policy = picture.sources.policy
    if store is None or store.record is not None or picture.is_adopting:
        return
    if picture.listed and store.members:
        outlook = "the record is restored from a majority of the disks"
        yield Note("the cluster record is missing in Redis", outlook, by_monitor=True)
        return
    node_count = len(store.announcements)
    reason = f"the cluster is not formed yet: {node_count} of {policy.size} nodes have announced themselves"
    if store.claim is not None:
        yield Note(reason, f"{name(store.claim.node)} is founding the cluster, which needs {policy.majority} members")
    elif node_count < policy.majority:
        missing = policy.majority - node_count
        yield Note(
            reason,
            f"the cluster is founded when {policy.majority} nodes have announced themselves",
            steps(
                f"start at least {missing} more {plural(missing, 'node')}",
                "if they run already, check that they use the same Redis and prefix",
            ),
        )
    else:  # Enough nodes are here, but none founds beside existing data, or while it waits for an earlier cluster.
        may_found = [
            announced
            for announced in store.announcements.values()
            if not (announced.held or announced.trouble or announced.has_identity)
        ]
        any_has_data = any(announced.has_identity for announced in store.announcements.values())
        outlook_if_blank = "one of the nodes founds the cluster" if len(may_found) >= policy.majority else ""
        yield Note(reason, "the record is restored from a majority of the disks" if any_has_data else outlook_if_blank)


def strays(picture: Picture) -> Iterator[Note]:
    """Report the members that have a heartbeat, but are not confirmed or not registered."""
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
    """Report running brokers that do not see each other, as in a network partition.

    The network is blamed only if both say so. Otherwise one of the two reports is probably out of date.
    """
    views = known_views(picture.sources)
    for node, view in sorted(views.items()):
        for other in sorted(view.members - view.running - {node}):
            if picture.is_restarted(node) or picture.is_restarted(other) or picture.limps(other):
                continue
            if other not in views or other not in views[other].running:
                continue
            if node in views[other].running:
                yield Note(
                    f"{name(node)} does not see {name(other)}, whose last report says that it runs",
                    f"the next reports show whether {name(other)} has just crashed, has just returned, or is cut off",
                )
            else:
                yield Note(
                    f"{name(node)} does not see {name(other)}, which runs: a network partition or a recent crash",
                    "the brokers reconnect when the network recovers",
                    f"check the network between {name(node)} and {name(other)} (ports 4369 and 25672)",
                )


def identity(picture: Picture) -> Iterator[Note]:
    """Report members that disagree about the cluster's id, its configuration or its Erlang cookie.

    If they agree on the configuration, but it has not been provisioned yet, this reports that too.
    """
    store = picture.sources.store
    if store is None:
        return
    announcements = sorted(store.announcements.values(), key=lambda announced: announced.node)
    for announced in announcements:
        was_member = announced.disk is DiskKind.DATA or announced.disk is DiskKind.AMNESIC
        if was_member and store.record is not None and announced.cluster_id not in (None, store.record.cluster_id):
            yield Note(
                f"{name(announced.node)} carries cluster id {shown(announced.cluster_id or '', 60)}, Redis says "
                f"{shown(store.record.cluster_id, 60)}",
                "a majority of the disks decides which id is right",
            )
    if differing := differences(announcements):
        outlook = "provisioning continues when all live members are configured alike"
        for difference, fix, _ in differing:
            if picture.change is not None:
                yield Note(f"{difference}: expected during the change", harmless=True)
            else:
                yield Note(f"{difference}: nothing is provisioned", outlook, fix, restarts_fix=True)
    elif (
        (coordinator := picture.coordinator)
        and not picture.is_adopting
        and coordinator.stamp is not None
        and coordinator.wanted not in (None, coordinator.stamp)
    ):
        detail = "the existing ones differ from the configured ones" if coordinator.stamp else "none exist yet"
        yield Note(
            f"accounts, permissions and queues wait to be provisioned: {detail}",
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
    """Report that Redis names no master, or names one that is not a live member."""
    store = picture.sources.store
    if store is None or store.record is None or picture.majority_lost or picture.unconverted:
        return
    by_name = {member.node: member for member in picture.members}
    if store.master is None:
        yield Note("no master is named", "the monitor names a live member as master within seconds", by_monitor=True)
    elif store.master not in by_name or not by_name[store.master].proven:
        reason = f"the master {name(store.master)} is not a live member; that is only a label, which no queue needs"
        yield Note(reason, "the monitor names another member as master", by_monitor=True)


def count(picture: Picture) -> Iterator[Note]:
    """Report that there are too few or too many members, which can happen without any other trouble.

    An even size gets a harmless note too. Nothing is reported without Redis, or while the majority is lost.
    """
    size = picture.sources.policy.size
    known_count = len(picture.members)
    placed_count = sum(1 for member in picture.members if member.held is None or member.node in picture.listed)
    ready_count = sum(1 for member in picture.members if member.proven) + len(picture.unconverted)
    store = picture.sources.store
    if store is None or picture.majority_lost:
        return
    # During a change the configured size may differ from the membership, so only the listed members count.
    if picture.change is not None:
        expected = [member for member in picture.members if member.node in picture.listed]
        if any(not (member.proven or picture.is_restarted(member.node)) for member in expected):
            yield Note(f"{ready_count} of {picture.total} members are ready (confirmed by peers, registered in Redis)")
    elif store.record is not None and known_count < size:
        missing = size - known_count
        start = f"start {missing} more {plural(missing, 'node')}"
        yield Note(
            f"{ready_count} of {size} members are ready, and only {known_count} are known",
            f"a node with a blank disk joins by itself when it is started with RMQCLUSTER_SIZE={size}",
            steps(Advice(f"{start}: ", UP) if picture.has_up else start, _resize(picture, "or", known_count)),
        )
    elif ready_count < size:
        yield Note(f"{ready_count} of {size} members are ready (confirmed by peers, registered in Redis)")
    elif placed_count > size:
        shrink = Command(f"scale {size}" if picture.has_up and size in SIZES else "retire NODE")
        yield Note(
            f"{placed_count} members are known, RMQCLUSTER_SIZE is {size}",
            "",
            steps(_resize(picture, "to keep them all,", placed_count), Advice("to shrink: ", shrink)),
        )
    if size % 2 == 0:
        yield Note(f"RMQCLUSTER_SIZE is {size}: an even size tolerates no more losses than {size - 1}", harmless=True)


def _resize(picture: Picture, introduction: str, size: int) -> str:
    """Return the step that gives the cluster this size, or "" if that size is not supported."""
    if size not in SIZES:
        return ""
    if picture.has_up:
        return Advice(f"{introduction} change the size: ", Command(f"scale {size}"))
    return f"{introduction} set RMQCLUSTER_SIZE={size} on every node"
