"""HAProxy on every host. Pure. It needs nothing of the stack's files, so that those of any release follow it."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from rmqcluster.base.config import parse, table
from rmqcluster.base.config.settings import Setting, TlsMode
from rmqcluster.broker.conf import haproxy
from rmqcluster.broker.conf.endpoints import is_tls_alone
from rmqcluster.broker.conf.haproxy import ProxyMember, ProxySetup
from rmqcluster.broker.conf.operator_conf import ConfSetting, find
from rmqcluster.deploy.rollout.tls import TlsStage
from rmqcluster.deploy.swarm.compose import normal_form
from rmqcluster.deploy.swarm.facts import MEMBERS, PROXY, PROXY_ROLE, ROLE_LABEL
from rmqcluster.deploy.swarm.project.ports import Twins
from rmqcluster.deploy.swarm.project.wiring import Wiring, given
from rmqcluster.errors import ConfigurationError

IMAGE = "PROXY_IMAGE"
PLACEMENT = "PROXY_PLACEMENT"
OFFICIAL_IMAGE = "haproxy:3.2-alpine"
OWN_HOST = f"{{{{.Node.ID}}}}.{PROXY}.internal"  # Swarm fills it in, also in an application's environment
CERTIFIED_NAMES = (PROXY, f"*.{PROXY}.internal")
# A variable, since a config of Swarm needs a file, which `render` would have to leave behind.
CONFIGURATION = "HAPROXY_CONFIGURATION"
HOST_PORTS = {haproxy.AMQP: Twins(5682, 5681), "mqtt": Twins(1893, 8893), "stomp": Twins(61633, 61634)}
LISTENER_LABEL = "rmqcluster.published."  # followed by a listener's name; its value is the port on the hosts
_SCRATCH = "/tmp"  # noqa: S108 - a tmpfs of this container alone
# Only its master process handles SIGTERM as process 1.
_START = f"printenv {CONFIGURATION} >{_SCRATCH}/haproxy.cfg && exec haproxy -W -db -f {_SCRATCH}/haproxy.cfg"
_MODES = {TlsStage.UNUSED: TlsMode.BOTH, TlsStage.BOTH: TlsMode.BOTH, TlsStage.ONLY: TlsMode.ONLY}


def setup(
    size: int, stage: TlsStage, environment: Mapping[str, Any], enabled: Collection[str], conf: Sequence[ConfSetting]
) -> ProxySetup:
    """Describe the proxy for members with this environment, these plugins and this rabbitmq.conf."""

    def value(setting: Setting[Any]) -> Any:
        return given({setting.name: str(environment.get(setting.name) or setting.default)}, setting.name, setting.parse)

    mode = _MODES.get(stage) or value(table.TLS)
    is_by_hand = mode is TlsMode.OFF and is_tls_alone(conf)
    is_tls = is_by_hand or mode is TlsMode.ONLY
    management = value(table.MANAGEMENT_TLS_PORT if is_tls else table.MANAGEMENT_PORT)
    if is_by_hand and (moved := find(conf, "management.ssl.port")):
        management = given({moved.key: moved.value}, moved.key, parse.port, management)
    members = [ProxyMember(name, name, management, value(table.HTTP_PORT)) for name in MEMBERS[:size]]
    ports = haproxy.client_ports(mode, enabled, conf, value(table.NODE_PORT), value(table.AMQPS_PORT))
    return ProxySetup(
        members,
        haproxy.same_ports(members, ports),
        is_management_tls=is_tls,
        uses_docker_dns=True,
        socket=f"{_SCRATCH}/haproxy.sock",
    )


def host_ports(wired: Wiring, proxy: ProxySetup, *, has_amqp: bool, has_protocols: bool) -> dict[str, int]:
    """Choose the port on the hosts of each listener that is published, by its name."""
    listeners = {listener.name for listener in proxy.listeners}
    ports = {}
    for protocol, defaults in HOST_PORTS.items():
        for is_tls, default in ((False, defaults.plain), (True, defaults.tls)):
            name = haproxy.listener_name(protocol, is_tls=is_tls)
            if name in listeners and (has_amqp if protocol == haproxy.AMQP else has_protocols):
                variable = f"PROXY_{name.upper()}_PORT"
                ports[name] = given(wired.variables, variable, parse.port, default)
                wired.used.add(variable)
    return ports


def wire(wired: Wiring, proxy: ProxySetup, published: Mapping[str, int]) -> None:
    """Add the service, with the networks, the logging and the limit of open files that the members have.

    It has no health check: the container ends with HAProxy, and Swarm withholds a name until a check has passed.
    """
    services = wired.stack["services"]
    if PROXY in services:
        raise ConfigurationError(f"compose.yml: services.{PROXY}: PROXY in .env needs this name. Rename that service")
    member = services[MEMBERS[0]]
    targets = {listener.name: listener.port for listener in proxy.listeners}
    order = "stop-first" if published else "start-first"  # two containers cannot share a port of their host
    service = {
        "image": wired.variables.get(IMAGE) or OFFICIAL_IMAGE,
        "hostname": OWN_HOST,
        "user": "haproxy",
        "entrypoint": ["/bin/sh", "-c", _START],
        "environment": {CONFIGURATION: haproxy.configuration(proxy)},
        "networks": list(member.get("networks") or ["default"]),
        "ports": [{"target": targets[name], "published": port} for name, port in published.items()],
        "volumes": [{"type": "tmpfs", "target": _SCRATCH, "tmpfs": {"size": 2**20}}],
        "stop_signal": "SIGTERM",  # the image's own waits for the clients, which never leave
        "read_only": True,
        "cap_drop": ["ALL"],
        **{key: member[key] for key in ("logging", "ulimits") if key in member},
        "deploy": {
            "mode": "global",
            "endpoint_mode": "dnsrr",
            "labels": {ROLE_LABEL: PROXY_ROLE} | {LISTENER_LABEL + name: str(port) for name, port in published.items()},
            "placement": {"constraints": [wired.variables.get(PLACEMENT) or "node.platform.os == linux"]},
            "restart_policy": {"condition": "any", "delay": "1s"},
            "update_config": {"order": order, "delay": "1s", "failure_action": "pause", "monitor": "3s"},
        },
    }
    services[PROXY] = normal_form.service(service)
    wired.used |= {IMAGE, PLACEMENT}
