"""Probes the overlay from inside a container. A manager runs this module there, with a mode and `SERVICE:PORT`s.

The mode `check` runs in a member's container. It takes one round, and exits with `DOUBTFUL` if anything looks wrong.
The mode `measure` runs as a job on each host, and prints the probes that keep failing.

The manager and the container may be of different releases, so the path and the modes have to stay.
"""

import os
import sys
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.retry import Retry
from rmqcluster.cluster.core.links import REDIS, FaultKind
from rmqcluster.cluster.core.overlay import KINDS, FailedProbe
from rmqcluster.cluster.store.overlay_reports import encode_failures
from rmqcluster.deploy.swarm.host_job import NODE_VARIABLE
from rmqcluster.supervisor.run.link_client import LinkClient

CHECK = "check"
MEASURE = "measure"
DOUBTFUL = 10  # not 1, with which Python itself exits after an error
MEASURE_SECONDS = 20.0
PAUSE_SECONDS = 0.7
ROUNDS = 4  # enough for the other hosts to learn of a container that has just started
SMALL_PROBES = 8
# Nothing listens here, so the kernel refuses each SYN. A frozen server's port falls silent once its backlog is full.
CLOSED_PORT = 9
REDIS_SERVICE = "redis"


def is_doubtful(client: LinkClient, ports: Mapping[str, int]) -> bool:
    """Tell whether a probe of one of these services fails, or a supervisor reports a bad link to one of them.

    The reports cover the links between two other hosts.
    """
    peers = {REDIS if service == REDIS_SERVICE else f"rabbit@{service}" for service in ports}

    def looks_wrong(service: str) -> bool:
        if _symptom(client, service, ports[service]):
            return True
        reports = None if service == REDIS_SERVICE else client.fetch(service, ports[service])
        links = reports[-1][0].links if reports else ()
        return any(link.peer in peers and not link.is_sound and link.fault != FaultKind.LOSSY for link in links)

    with ThreadPoolExecutor(len(ports)) as pool:
        return any(pool.map(looks_wrong, ports))


def lasting_failure(client: LinkClient, service: str, port: int) -> FailedProbe | None:
    """Probe a service until a round passes. Return a failure only if all rounds have shown the same symptom."""
    symptoms: list[FaultKind | None] = []

    def is_decided() -> bool:
        symptoms.append(_symptom(client, service, port))
        return symptoms[-1] is None or len(symptoms) == ROUNDS

    Retry(MEASURE_SECONDS, PAUSE_SECONDS).until(is_decided)
    kind = symptoms[0]
    if kind is None or symptoms != [kind] * ROUNDS:
        return None
    if kind is not FaultKind.LARGE_PACKETS_LOST:
        return FailedProbe(service, kind)
    largest_bytes = client.largest_packet(service, port)
    return FailedProbe(service, kind, largest_bytes) if largest_bytes else None


def _symptom(client: LinkClient, service: str, port: int) -> FaultKind | None:
    """Send one round, and return its symptom if that points to the overlay."""
    probes = client.probe(service, CLOSED_PORT, SMALL_PROBES, large_port=port, must_listen=False)
    return probes.symptom if probes is not None and probes.symptom in KINDS else None


def main(mode: str, addresses: Sequence[str], settings: Settings) -> int:
    ports = {service: int(port) for service, port in (address.split(":") for address in addresses)}
    client = LinkClient(settings)
    if mode == CHECK:
        return DOUBTFUL if is_doubtful(client, ports) else 0
    with ThreadPoolExecutor(len(ports)) as pool:
        failures = list(filter(None, pool.map(lambda service: lasting_failure(client, service, ports[service]), ports)))
    sys.stdout.write(encode_failures(os.environ[NODE_VARIABLE], failures) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], sys.argv[2:], load(os.environ, role="client")))
