"""Finds the ports that members need of each other, and cannot reach. It opens no port itself.

A closed port that refuses a connection is not blocked. So a firewall that rejects with a reset is noticed only on
ports where something listens already.
"""

from collections.abc import Iterator, Mapping

from rmqcluster.base.config import table
from rmqcluster.base.config.settings import TlsMode
from rmqcluster.base.config.sources import Reader
from rmqcluster.deploy.backups import service_setup
from rmqcluster.deploy.hosts.fleet import HostFleet, in_parallel
from rmqcluster.deploy.hosts.wanted import WantedHosts
from rmqcluster.deploy.rollout.model import RolloutPlan
from rmqcluster.destinations import piped

DIST_PORT_OFFSET = 20000  # from the AMQP port, as RabbitMQ chooses it
STREAM_PORTS = (6000, 6250, 6500)  # samples of the range from which each replica of a stream takes a port
_STREAMS = "6000 to 6500, without which streams cannot commit"


def findings(fleet: HostFleet, wanted: WantedHosts) -> RolloutPlan:
    """Return a plan with only refusals and warnings. Only a new member that could not join is refused."""
    reader = Reader(wanted.settings, None, lenient=True)
    other_ports = [*_other_ports(reader, wanted.tls), *_backup_ports(fleet.project.variables), *STREAM_PORTS]
    ports = {name: [*_vital_ports(reader), *other_ports] for name in fleet.wanted}
    vital_ports = {name: _vital_ports(reader) for name in fleet.wanted}
    if fleet.redis_host in ports:
        for of_host in (ports, vital_ports):
            of_host[fleet.redis_host].append(reader.value(table.REDIS_PORT))
    refusals: list[str] = []
    warnings: list[str] = []
    for name, blocked in _blocked(fleet, ports):
        stops_a_join = not fleet.facts[name].is_installed and any(port in blocked for port in vital_ports[name])
        finding = f"{fleet.facts[name].host_name}: {_in_words(blocked, reader.value(table.EPMD_PORT))}"
        (refusals if stops_a_join else warnings).append(finding)
    return RolloutPlan(refusals=tuple(refusals), warnings=tuple(warnings))


def dist_port(reader: Reader) -> int:
    """Return the port on which the brokers talk to each other."""
    chosen = reader.values.get("RABBITMQ_DIST_PORT", "")
    return int(chosen) if chosen.isdecimal() else reader.value(table.NODE_PORT) + DIST_PORT_OFFSET


def _vital_ports(reader: Reader) -> list[int]:
    return [reader.value(table.EPMD_PORT), dist_port(reader)]


def _other_ports(reader: Reader, tls: TlsMode) -> list[int]:
    rows = [table.HTTP_PORT]
    if tls is not TlsMode.ONLY:
        rows += [table.NODE_PORT, table.MANAGEMENT_PORT]
    if tls is not TlsMode.OFF:
        rows += [table.AMQPS_PORT, table.MANAGEMENT_TLS_PORT]
    return [reader.value(row) for row in rows]


def _backup_ports(variables: Mapping[str, str]) -> list[int]:
    """Return the port through which the hosts copy local restore points, if there are any."""
    return [piped.PORT] if service_setup.is_wanted(variables) and not variables.get(table.BACKUP_TO.name) else []


def _blocked(fleet: HostFleet, ports: Mapping[str, list[int]]) -> Iterator[tuple[str, dict[int, list[str]]]]:
    """Yield each host that has blocked ports, with the hosts that cannot reach each of them."""
    listening = in_parallel(lambda name: fleet.hosts[name].call("probe", {"localhost": ports[name]}), ports)
    host_names = {name: fleet.facts[name].host_name for name in ports}

    def probe_others(name: str) -> dict[str, list[str]]:
        others = {host_names[other]: of_other for other, of_other in _without(ports, name).items()}
        return dict(fleet.hosts[name].call("probe", others))

    answers = in_parallel(probe_others, ports)
    for name, own_ports in ports.items():
        blocked: dict[int, list[str]] = {}
        for peer in _without(ports, name):
            from_peer = answers[peer][host_names[name]]
            for port, here, there in zip(own_ports, listening[name]["localhost"], from_peer, strict=True):
                if there == "silent" or (there == "refused" and here == "open"):
                    blocked.setdefault(port, []).append(peer)
        if blocked:
            yield name, blocked


def _without(ports: Mapping[str, list[int]], name: str) -> dict[str, list[int]]:
    return {other: of_other for other, of_other in ports.items() if other != name}


def _in_words(blocked: Mapping[int, list[str]], epmd_port: int) -> str:
    peers = sorted({peer for peers in blocked.values() for peer in peers})
    ports = [str(port) for port in sorted(blocked) if port not in STREAM_PORTS]
    ports += [_STREAMS] if any(port in blocked for port in STREAM_PORTS) else []
    advice = "Open them in its firewall, for the members"
    if epmd_port in blocked:
        advice += (
            ". If epmd.socket listens only on loopback, type there:  systemctl mask --now epmd.socket epmd.service"
        )
    return f"{', '.join(peers)} cannot reach its TCP ports {', '.join(ports)}. {advice}"
