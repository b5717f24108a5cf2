"""Finds the limits of RabbitMQ that a migration would exceed, at the source (the old broker) or here.

Each function yields refusals for the migration's plan. None contacts a broker.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence

from rmqcluster.broker.definitions.conversion import Concern, ConcernKind, Row
from rmqcluster.broker.definitions.name_patterns import fits
from rmqcluster.broker.definitions.rows import in_words
from rmqcluster.operate.conversion.facts import ConversionFacts
from rmqcluster.operate.transfer.forwarding import LOCK_QUEUE

LIMITS = "vhost-limits"  # the component of the parameter that holds a vhost's limits
FORWARDER_CONNECTIONS = 2  # needed on each side, including that of the command


def refusals(
    vhost: str, there: Sequence[Row], here: Sequence[Row], source_queues: Collection[str], queues: Collection[str]
) -> Iterator[Concern]:
    """Yield a refusal for each of the vhost's limits on queues or connections that is too low on either side.

    `there` and `here` are the vhost's parameters at the source and in this cluster. `source_queues` are its queues at
    the source, and `queues` all that it will have here.
    """
    needs = {
        "at the source": (there, len({*source_queues, LOCK_QUEUE}), "queues, with the forwarder's lock"),
        "here": (here, len(queues), "queues"),
    }
    for side, (parameters, queue_count, queues_label) in needs.items():
        limits = next((row["value"] or {} for row in parameters if row["component"] == LIMITS), {})
        for key, needed, label in (
            ("max-queues", queue_count, queues_label),
            ("max-connections", FORWARDER_CONNECTIONS, "connections for forwarding"),
        ):
            if 0 <= limits.get(key, -1) < needed:
                problem = f"its {key} {side} is {limits[key]:,}, and it needs {needed:,} {label}"
                yield Concern(ConcernKind.QUEUE_LIMIT, problem, "raise that limit", vhost)


def cluster_refusals(cluster: ConversionFacts, new_queues: int) -> Iterator[Concern]:
    """Yield a refusal if this many new queues would exceed this cluster's cluster_queue_limit."""
    limit = min((member.queue_limit for member in cluster.members if member.queue_limit is not None), default=None)
    if new_queues and limit is not None and (needed := cluster.queue_count + new_queues) > limit:
        problem = f"cluster_queue_limit is {limit:,}, and this cluster needs {needed:,} queues"
        yield Concern(ConcernKind.QUEUE_LIMIT, problem, "raise that limit")


def pattern_refusals(additions: Mapping[str, Sequence[Row]], version: str) -> Iterator[Concern]:
    """Yield a refusal for each permission or policy to be copied whose pattern is too long for this RabbitMQ."""
    for section in ("permissions", "topic_permissions", "policies", "parameters"):
        for row in additions[section]:
            fields = row["value"] if section == "parameters" else row
            patterns = (fields[key] for key in ("pattern", "configure", "write", "read") if key in fields)
            if not all(fits(pattern, version) for pattern in patterns):
                problem = f"the {in_words(section, row)}: its pattern is too long for RabbitMQ {version}"
                yield Concern(ConcernKind.VERSION, problem, "shorten it at the source")
