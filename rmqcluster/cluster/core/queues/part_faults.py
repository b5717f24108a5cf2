"""Decides which parts of the brokers are restarted, which are rebuilt, and which are left to the operator. Pure.

A *part* is a vhost, a listener, a replica or a plugin (see `parts.py`). To *rebuild* a replica is to delete it and copy
it again from the queue's other members.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from rmqcluster.base.amounts import and_more
from rmqcluster.base.commands import Advice, Command, orderly_restart, rabbitmqctl
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core.queues import damaged_replicas
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport, cache_last
from rmqcluster.cluster.core.queues.parts import HUNG_SECONDS, DownPart, PartKind, PartState
from rmqcluster.cluster.core.queues.room import DiskRoom
from rmqcluster.cluster.core.remarks import NoteKind, QueueNote

LABEL_CHARACTERS = 120  # a note is cut off at 400 characters, which must leave room for the command at its end
ADMITTING_CLIENTS = (PartKind.VHOST, PartKind.LISTENER)  # while one of these is down, clients are refused
CRASHING = "a replica keeps crashing"
DIVERGED = "a replica may have the log of a deleted queue"
_SETTLE_DIVERGED = (
    'start the queue\'s other members; if they are lost, see "A replica of a deleted queue returns" in docs/disks.md'
)


def to_restart(kind: PartKind, report: QueueReport) -> tuple[str, ...]:
    """Return the labels of the parts of this kind that should be started again.

    That stops nothing, so it is safe on any number of members at once.
    """
    startable = (part for part in report.down_parts if part.kind is kind and not part.has_diverged)
    down = {part.label for part in startable if part.needs_repair}
    return tuple(sorted(down.difference(to_rebuild(report))))


def to_rebuild(report: QueueReport) -> tuple[str, ...]:
    """Return the labels of the replicas that a restart has not helped, and that the others can safely replace."""
    return tuple(sorted(replica.label for replica in _replaceable(report) if not replica.has_diverged))


def diverged_to_rebuild(report: QueueReport) -> tuple[str, ...]:
    """Return the labels of the replicas that have a deleted queue's log, and that the others can safely replace."""
    return tuple(sorted(replica.label for replica in _replaceable(report) if replica.has_diverged))


def _replaceable(report: QueueReport) -> list[DownPart]:
    return [replica for replica, obstacle in _unusable(report).items() if not obstacle]


def replicas_to_repair(report: QueueReport) -> set[tuple[str, str, str]]:
    """Return the virtual host, queue name and node of each replica that waits for a repair.

    That is a quorum queue's replica that is down, or a stream's on a member whose stream coordinator is.
    """
    parts = [part for part in report.down_parts if part.needs_repair]
    replicas = {(part.vhost, part.name, part.node) for part in parts if part.kind is PartKind.REPLICA}
    for node in (part.node for part in parts if part.kind is PartKind.COORDINATOR):
        streams = (queue for queue in report.queues if queue.kind is QueueKind.STREAM and node in queue.members)
        replicas |= {(stream.vhost, stream.name, node) for stream in streams}
    return replicas


def works_with(queue: QueueFacts, nodes: frozenset[str], report: QueueReport) -> bool:
    """Tell whether the queue's replicas on `nodes` are a majority, apart from any that crash or have diverged."""
    broken = _broken_replicas(report)
    working = [node for node in queue.members & nodes if (queue.vhost, queue.name, node) not in broken]
    return len(working) > len(queue.members) // 2


@cache_last
def _broken_replicas(report: QueueReport) -> set[tuple[str, str, str]]:
    return {(part.vhost, part.name, part.node) for part in report.down_parts if part.is_unusable and part.lasting}


def without_majority(report: QueueReport) -> list[QueueFacts]:
    """Return the queues and streams that confirm nothing, because too many replicas are away or broken.

    The broker may still name a leader for such a queue. One whose only replica is away is left out: like a classic
    queue, it needs its member and no repair.
    """
    replicated = (queue for queue in report.queues if queue.is_replicated)
    repairable = (queue for queue in replicated if len(queue.members) > 1 or queue.members & report.running)
    return [queue for queue in repairable if not works_with(queue, report.running, report)]


@cache_last
def _unusable(report: QueueReport) -> Mapping[DownPart, str]:
    """Return each replica that keeps crashing or has diverged, with the reason why it must not be rebuilt, or ""."""
    unusable = [part for part in report.down_parts if part.is_unusable and part.needs_repair]
    if not unusable:
        return {}
    # The cause of a divergence is known, and each member may have missed the deletion of another queue.
    replicas = (part for part in report.down_parts if part.kind is PartKind.REPLICA)
    affected_nodes = {part.node for part in replicas if not part.has_diverged} - report.accepted_damage
    affected_nodes |= {part.node for part in report.down_parts if part.state is PartState.UNKNOWN}
    if len(affected_nodes) > max(1, len(report.members) // 2):
        return dict.fromkeys(unusable, "replicas are down or unknown on most members, which points to a common cause")
    queues = {(queue.vhost, queue.name): queue for queue in report.queues}
    room = DiskRoom(report)
    return {part: _obstacle(queues[part.vhost, part.name], part.node, report, room) for part in unusable}


def _obstacle(queue: QueueFacts, node: str, report: QueueReport, room: DiskRoom) -> str:
    """Return why the queue's replica on `node` must not be rebuilt, or "" if it may be."""
    others = queue.members - {node}
    if len(others) <= len(queue.members) // 2:
        return "its queue has no majority without it"
    if queue.leader not in others or not others <= (queue.caught_up & report.running) - report.drained:
        return "not all other replicas have caught up"
    if others & queue.unresponsive:
        return "another replica does not answer"
    has_room = room.with_room(replace(queue, members=others), {node})
    return "" if has_room else "its member is not known to have room beside the old files"


def notes(report: QueueReport) -> Iterator[QueueNote]:
    """Yield notes about members that refuse clients, and about faults that no repair covers.

    `cluster/core/repairs.py` reports the rest.
    """

    def parts_in(state: PartState) -> list[DownPart]:
        return [part for part in report.down_parts if part.state is state and part.kind in ADMITTING_CLIENTS]

    if stopped := parts_in(PartState.STOPPED):
        advice = "" if any(part.lasting for part in stopped) else "wait: the monitor starts it if this lasts"
        yield QueueNote(f"clients are REFUSED: {_first(stopped)}", advice, NoteKind.REFUSING)
    if coordinators := [part for part in report.down_parts if part.kind is PartKind.COORDINATOR]:
        advice = "" if any(part.lasting for part in coordinators) else "wait: the monitor starts it if this lasts"
        yield QueueNote(f"consumers of streams are REFUSED: {_first(coordinators)} is down", advice, NoteKind.REFUSING)
    yield from _recoveries([part for part in parts_in(PartState.STARTING) if part.lasting])
    if closed := parts_in(PartState.CLOSED):
        advice = steps(
            Advice("unless that is intended: ", rabbitmqctl(closed[0].node, "resume_listeners")),
            Advice("if that fails, restart the member: ", orderly_restart(closed[0].node)),
        )
        yield QueueNote(f"a listener was suspended or CLOSED: {_first(closed)}", advice, NoteKind.REFUSING)
    if unread := [part for part in parts_in(PartState.UNKNOWN) if part.lasting]:
        log_advice = Advice("check its load, and read its log: ", _logs(unread))
        yield QueueNote(
            f"the vhosts and listeners of {unread[0].node} could not be checked", log_advice, NoteKind.REFUSING
        )
    if silent := [part for part in report.down_parts if part.state is PartState.SILENT and part.lasting]:
        log_advice = Advice("check its load, and read its log: ", _logs(silent))
        yield QueueNote(f"STUCK, a plugin does not answer: {_first(silent)}", log_advice, NoteKind.STUCK)
    yield from damaged_replicas.notes(report)
    yield from _not_rebuilt(report)


def _not_rebuilt(report: QueueReport) -> Iterator[QueueNote]:
    """Yield a note for each fault of replicas and each obstacle to their rebuild."""
    blocked: dict[tuple[str, str], list[DownPart]] = {}
    for replica, obstacle in _unusable(report).items():
        if obstacle:
            fault = DIVERGED if replica.has_diverged else CRASHING
            blocked.setdefault((fault, obstacle), []).append(replica)
    for (fault, obstacle), replicas in sorted(blocked.items()):
        log_advice = Advice("delete none of its files; look for the cause: ", _logs(replicas))
        advice = _SETTLE_DIVERGED if fault == DIVERGED else log_advice
        yield QueueNote(f"{fault} and is NOT REBUILT, as {obstacle}: {_first(replicas)}", advice)


def _recoveries(starting: list[DownPart]) -> Iterator[QueueNote]:
    """Yield notes about vhosts that are still loading their data.

    A restart is advised only for a member on which no vhost may still be making progress, and for one member at a time.
    """
    loading = [part for part in starting if not part.is_hung]
    if loading:
        wait = (
            f"wait: a restart would repeat the recovery. It counts as hung after {HUNG_SECONDS:.0f} s without progress"
        )
        advice = Advice(f"{wait}. To follow it: ", _logs(loading))
        yield QueueNote(f"clients are REFUSED while it loads its data: {_first(loading)}", advice, NoteKind.REFUSING)
    progressing_nodes = {part.node for part in loading}
    if hung := [part for part in starting if part.node not in progressing_nodes]:
        # These are two notes, because `status` withholds the advice of a STUCK note while another member is away.
        yield QueueNote(f"clients are REFUSED, as its recovery HANGS: {_first(hung)}", kind=NoteKind.REFUSING)
        node = hung[0].node
        advice = Advice("restart that broker: ", Command(f"restart-broker {node}"))
        yield QueueNote(
            f"STUCK, the recovery on {node} has made no progress for {HUNG_SECONDS:.0f} s", advice, NoteKind.STUCK
        )


def _logs(parts: list[DownPart]) -> Command:
    """Return the command that shows the log of the first part's member."""
    return Command(f"logs {parts[0].node}")


def _first(parts: list[DownPart]) -> str:
    """Name the first part, and say how many more there are."""
    return parts[0].label[:LABEL_CHARACTERS] + and_more(len(parts) - 1)
