"""The limits that a migration would run into, at the source and here. Pure."""

from collections.abc import Collection, Iterator, Mapping, Sequence

from rmqcluster.broker.definitions.conversion import Concern, ConcernKind, Row
from rmqcluster.broker.definitions.name_patterns import fits
from rmqcluster.broker.definitions.rows import in_words
from rmqcluster.operate.conversion.facts import ConversionFacts
from rmqcluster.operate.transfer.forwarding import LOCK_QUEUE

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


def pattern_refusals(additions: Mapping[str, Sequence[Row]], version: str) -> Iterator[Concern]:
    for section in ("permissions", "topic_permissions", "policies", "parameters"):
        for row in additions[section]:
            fields = row["value"] if section == "parameters" else row
            if not all(
                fits(fields[key], version) for key in ("pattern", "configure", "write", "read") if key in fields
            ):
                words = f"the {in_words(section, row)}: its pattern is too long for RabbitMQ {version}"
                yield Concern(ConcernKind.VERSION, words, "shorten it at the source")
