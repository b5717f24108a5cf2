"""Decides which damaged replicas of streams are rebuilt, and what the operator is told about the others. Pure.

To *rebuild* a replica is to delete it and copy it again from the stream's other members.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from rmqcluster.base.amounts import and_more
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueReport, cache_last
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState
from rmqcluster.cluster.core.queues.room import DiskRoom
from rmqcluster.cluster.core.remarks import QueueNote

LABEL_CHARACTERS = 100  # a note is cut off at 400 characters, which must leave room for the advice at its end
_BY_HAND = 'see "A stream\'s replica is damaged" in docs/disks.md'


def to_rebuild(report: QueueReport) -> tuple[str, ...]:
    """Return the labels of the damaged replicas that may be rebuilt now.

    The damage must have lasted, the stream must be sound and current on all its other members, and there must be room
    for the new copy.
    """
    obstacles = _obstacles(report)
    return tuple(sorted(replica.label for replica in obstacles if replica.lasting and not obstacles[replica]))


def notes(report: QueueReport) -> Iterator[QueueNote]:
    """Yield notes about the damaged replicas that are not rebuilt now. `cluster/core/repairs.py` reports the rest."""
    obstacles = _obstacles(report)
    if recent := [replica for replica in obstacles if not replica.lasting]:
        yield QueueNote(f"a stream's replica is DAMAGED: {_first(recent)}", "wait for the next inspection")
    for obstacle in sorted(set(obstacles.values()) - {""}):
        if blocked := [replica for replica in obstacles if replica.lasting and obstacles[replica] == obstacle]:
            yield QueueNote(
                f"a stream's replica is DAMAGED and NOT REBUILT, as {obstacle}: {_first(blocked)}", _BY_HAND
            )


@cache_last
def _obstacles(report: QueueReport) -> Mapping[DownPart, str]:
    """Return each damaged replica with the reason why it must not be rebuilt, or with "" if it may be."""
    damaged = [part for part in report.down_parts if part.kind is PartKind.STREAM]
    if not damaged:
        return {}
    streams = {(queue.vhost, queue.name): queue for queue in report.queues}
    room = DiskRoom(report)
    replicas = (replica for replica in damaged if (replica.vhost, replica.name) in streams)
    return {
        replica: _obstacle(streams[replica.vhost, replica.name], replica.node, report, room) for replica in replicas
    }


def _obstacle(stream: QueueFacts, node: str, report: QueueReport, room: DiskRoom) -> str:
    """Return why the stream's replica on `node` must not be rebuilt, or "" if it may be.

    All other replicas have to be sound, because any of them may become the writer from which the new replica copies.
    """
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
    """Describe the first replica with the evidence of its damage, and say how many more there are."""
    return f"{replicas[0].label[:LABEL_CHARACTERS]} ({replicas[0].evidence}){and_more(len(replicas) - 1)}"
