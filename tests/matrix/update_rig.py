"""Releases to update from, and what their members announce."""

import json

from tests.support.clusters.cluster import Cluster

WITHOUT_GENERATIONS, WITH_TASKS = "ec45033", "8181eb3"


def announcements(cluster: Cluster) -> list[dict[str, object]]:
    with cluster.redis() as client:
        return [json.loads(client.get(f"rabbitmq:node:{cluster.name(n)}:announcement")) for n in cluster.numbers]
