"""Decides which replicas with damaged files are rebuilt, and what the operator is told about the others. Pure.

These are a stream's replicas that have a gap or are altered, and a quorum queue's that are altered and still run.
To *rebuild* a replica is to delete it and copy it again from the other members.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from rmqcluster.base.amounts import and_more
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueReport, cache_last
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState
from rmqcluster.cluster.core.queues.room import DiskRoom
from rmqcluster.cluster.core.remarks import QueueNote

LABEL_CHARACTERS = 100  # a note is cut off at 400 characters, which must leave room for the advice at its end
_OWNERS = {PartKind.LOG: "queue", PartKind.STREAM: "stream"}


def to_rebuild(kind: PartKind, report: QueueReport) -> tuple[str, ...]:
    """Return the labels of the damaged replicas of this kind that may be rebuilt now.

    The damage must have lasted, the queue must be sound and current on all its other members, and there must be room
    for the new copy.
    """
    free = (replica for replica, obstacle in _obstacles(report).items() if not obstacle)
    return tuple(sorted(replica.label for replica in free if replica.kind is kind and replica.lasting))


def is_replaceable(label: str, report: QueueReport) -> bool:
    """Tell whether this replica is still damaged, and nothing speaks against the rebuild that has begun."""
    return any(replica.label == label and not obstacle for replica, obstacle in _obstacles(report).items())


def notes(report: QueueReport) -> Iterator[QueueNote]:
    """Yield notes about the damaged replicas that are not rebuilt now. `cluster/core/repairs.py` reports the rest."""
    for kind, owner in _OWNERS.items():
        obstacles = {replica: obstacle for replica, obstacle in _obstacles(report).items() if replica.kind is kind}
        if recent := [replica for replica in obstacles if not replica.lasting]:
            yield QueueNote(f"a {owner}'s replica is DAMAGED: {_first(recent)}", "wait for the next inspection")
        for obstacle in sorted(set(obstacles.values()) - {""}):
            if blocked := [replica for replica in obstacles if replica.lasting and obstacles[replica] == obstacle]:
                yield QueueNote(
                    f"a {owner}'s replica is DAMAGED and NOT REBUILT, as {obstacle}: {_first(blocked)}",
                    f'see "A {owner}\'s replica is damaged" in docs/disks.md',
                )


@cache_last
def _obstacles(report: QueueReport) -> Mapping[DownPart, str]:
    """Return each damaged replica with the reason why it must not be rebuilt, or with "" if it may be."""
    damaged = [part for part in report.down_parts if part.kind in _OWNERS]
    if not damaged:
        return {}
    queues = {(queue.vhost, queue.name): queue for queue in report.queues}
    room = DiskRoom(report)
    replicas = (replica for replica in damaged if (replica.vhost, replica.name) in queues)
    return {replica: _obstacle(queues[replica.vhost, replica.name], replica, report, room) for replica in replicas}


def _obstacle(queue: QueueFacts, replica: DownPart, report: QueueReport, room: DiskRoom) -> str:
    """Return why this replica of the queue must not be rebuilt, or "" if it may be.

    All other replicas have to be sound, because any of them may become the leader from which the new replica copies.
    """
    others = queue.members - {replica.node}
    parts = [part for part in report.down_parts if part.node in others]
    faulty = {part.kind for part in parts if (part.vhost, part.name) == (queue.vhost, queue.name)}
    if not others:
        return "it is the only one"
    if replica.kind is PartKind.LOG and len(others) <= len(queue.members) // 2:
        return "its queue has no majority without it"
    if replica.kind in faulty:
        return "another one is damaged too"
    if any(part.state is PartState.UNKNOWN for part in parts):
        return "another one could not be checked"
    current = (queue.caught_up & report.running) - report.drained - queue.unresponsive
    if queue.leader is None or PartKind.REPLICA in faulty or not others <= current:
        return "not all others have caught up"
    has_room = room.with_room(replace(queue, members=others), {replica.node})
    return "" if has_room else "its member is not known to have room beside the old files"


def _first(replicas: list[DownPart]) -> str:
    """Describe the first replica with the evidence of its damage, and say how many more there are."""
    return f"{replicas[0].label[:LABEL_CHARACTERS]} ({replicas[0].evidence}){and_more(len(replicas) - 1)}"
