"""Which damaged replicas of streams are rebuilt, and what the operator is told about the others. Pure."""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueReport, cache_last
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState
from rmqcluster.cluster.core.queues.room import DiskRoom
from rmqcluster.cluster.core.remarks import QueueNote

LABEL_CHARACTERS = 100  # a note is cut at 400, and its advice comes last
_BY_HAND = 'see "A stream\'s replica is damaged" in docs/disks.md'


def to_rebuild(report: QueueReport) -> tuple[str, ...]:
    """Names the damaged replicas whose streams are sound and current on all their other members."""
    obstacles = _obstacles(report)
    return tuple(sorted(replica.label for replica in obstacles if replica.lasting and not obstacles[replica]))


def notes(report: QueueReport) -> Iterator[QueueNote]:
    """Reports the damaged replicas that are not rebuilt now. `core.repairs` reports the rest."""
    obstacles = _obstacles(report)
    if recent := [replica for replica in obstacles if not replica.lasting]:
        yield QueueNote(f"a stream's replica is DAMAGED: {_first(recent)}", "wait for the next inspection")
    for obstacle in sorted(set(obstacles.values()) - {""}):
        if held := [replica for replica in obstacles if replica.lasting and obstacles[replica] == obstacle]:
            yield QueueNote(f"a stream's replica is DAMAGED and NOT REBUILT, as {obstacle}: {_first(held)}", _BY_HAND)


@cache_last
def _obstacles(report: QueueReport) -> Mapping[DownPart, str]:
    """The damaged replicas, each with the reason why it must not be rebuilt, if there is one."""
    damaged = [part for part in report.down_parts if part.kind is PartKind.STREAM]
    if not damaged:
        return {}
    streams = {(queue.vhost, queue.name): queue for queue in report.queues}
    room = DiskRoom(report)
    listed = (replica for replica in damaged if (replica.vhost, replica.name) in streams)
    return {replica: _obstacle(streams[replica.vhost, replica.name], replica.node, report, room) for replica in listed}


def _obstacle(stream: QueueFacts, node: str, report: QueueReport, room: DiskRoom) -> str:
    """Any of the others may become the writer, from which the new replica copies. So all have to be sound."""
    others = stream.members - {node}
    parts = [part for part in report.down_parts if part.node in others]
    if not others:
        return "it is the only one"
    if any((part.kind, part.vhost, part.name) == (PartKind.STREAM, stream.vhost, stream.name) for part in parts):
        return "another one is damaged too"
    if any(part.state is PartState.UNKNOWN for part in parts):
        return "another one could not be checked"
    if stream.leader is None or not others <= (stream.caught_up & report.running) - report.drained:
        return "not all others have caught up"
    has_room = room.with_room(replace(stream, members=others), {node})
    return "" if has_room else "its member is not known to have room beside the old files"


def _first(replicas: list[DownPart]) -> str:
    more = f" and {len(replicas) - 1} more" if len(replicas) > 1 else ""
    return f"{replicas[0].label[:LABEL_CHARACTERS]} ({replicas[0].evidence}){more}"
