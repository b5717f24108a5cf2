"""Decides which of the replicas that a restore would add fit on their members' disks."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from rmqcluster.base.retry import Retry
from rmqcluster.broker.replicas import disks, inspection
from rmqcluster.cluster.core.placement import no_room
from rmqcluster.cluster.core.queues.room import DiskRoom

COUNT_SECONDS = 10.0  # how long to wait for message counts; a new queue reports its count within 5 s
Replica = Mapping[str, str]  # with the keys "vhost", "name" and "node"
Counts = Mapping[tuple[str, str], int]  # messages by virtual host and name


def fitting(
    replicas: Sequence[Replica], count: Callable[[], Counts], evaluate: Callable[[str], object], node: str
) -> tuple[list[Replica], str]:
    """Return the replicas that may be added, and the reason why the others may not ("" if there is none).

    `count` returns the number of messages in each queue, and `evaluate` evaluates Erlang on the broker of `node`. An
    empty queue needs no room, so a restore into a new cluster measures no disk and needs no cookie. If a queue is not
    known to be empty and the broker's inspection does not list it, its replicas are left out without a reason.
    """
    counts: dict[tuple[str, str], int] = {}

    def are_counted() -> bool:
        counts.update(count())
        return all(_queue(replica) in counts for replica in replicas)

    Retry(COUNT_SECONDS, 1.0).until(are_counted)
    allowed = [replica for replica in replicas if counts.get(_queue(replica)) == 0]
    if len(allowed) == len(replicas):
        return allowed, ""
    report = inspection.parse(evaluate(inspection.EXPRESSION), node)
    room = DiskRoom(replace(report, disks=disks.parse(evaluate(disks.EXPRESSION), node)))
    withheld = []
    queues = {(queue.vhost, queue.name): queue for queue in report.queues}
    for replica in replicas:
        if counts.get(_queue(replica)) == 0 or (queue := queues.get(_queue(replica))) is None:
            continue
        if room.with_room(queue, [replica["node"]]):
            room.reserve(queue, replica["node"])
            allowed.append(replica)
        else:
            withheld.append(room.withhold(queue, [replica["node"]]))
    return allowed, no_room(withheld) if withheld else ""


def _queue(replica: Replica) -> tuple[str, str]:
    return replica["vhost"], replica["name"]
