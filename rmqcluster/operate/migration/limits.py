"""The limits that a migration would run into, at the source and here. Pure."""

from collections.abc import Collection, Iterator, Sequence

from rmqcluster.broker.definitions.conversion import Concern, ConcernKind, Row
from rmqcluster.broker.definitions.conversion_facts import ConversionFacts
from rmqcluster.transfer.forwarding import LOCK_QUEUE

LIMITS = "vhost-limits"
FORWARDER_CONNECTIONS = 2  # on either side, with that of the command


def refusals(
    vhost: str, there: Sequence[Row], here: Sequence[Row], source_queues: Collection[str], queues: Collection[str]
) -> Iterator[Concern]:
    """`there` and `here` are its parameters, and `queues` all that it will have here."""
    needs = {
        "at the source": (there, len({*source_queues, LOCK_QUEUE}), "queues, with the forwarder's lock"),
        "here": (here, len(queues), "queues"),
    }
    for side, (parameters, count, counted) in needs.items():
        limits = next((row["value"] or {} for row in parameters if row["component"] == LIMITS), {})
        for key, needed, what in (
            ("max-queues", count, counted),
            ("max-connections", FORWARDER_CONNECTIONS, "connections for forwarding"),
        ):
            if 0 <= limits.get(key, -1) < needed:
                words = f"its {key} {side} is {limits[key]:,}, and it needs {needed:,} {what}"
                yield Concern(ConcernKind.QUEUE_LIMIT, words, "raise that limit", vhost)


def cluster_refusals(cluster: ConversionFacts, new_queues: int) -> Iterator[Concern]:
    most = min((member.queue_limit for member in cluster.members if member.queue_limit is not None), default=None)
    if new_queues and most is not None and (needed := cluster.queue_count + new_queues) > most:
        words = f"cluster_queue_limit is {most:,}, and this cluster needs {needed:,} queues"
        yield Concern(ConcernKind.QUEUE_LIMIT, words, "raise that limit")
