"""Adds a service to the normalised stack that runs HAProxy in front of the members.

It runs on every Linux host, unless PROXY_PLACEMENT chooses the hosts. The module needs nothing about the proxy in the
stack files, so the files of any release work. It does no I/O.
"""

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
# The host name of one host's proxy. Swarm fills in the template, and does so in an application's environment too.
OWN_HOST = f"{{{{.Node.ID}}}}.{PROXY}.internal"
CERTIFIED_NAMES = (PROXY, f"*.{PROXY}.internal")  # the members' certificate has to cover these
# HAProxy's configuration is passed in this variable. A Swarm config would need a file, which `render` would have
# to leave behind.
CONFIGURATION = "HAPROXY_CONFIGURATION"
HOST_PORTS = {haproxy.AMQP: Twins(5682, 5681), "mqtt": Twins(1893, 8893), "stomp": Twins(61633, 61634)}
LISTENER_LABEL = "rmqcluster.published."  # followed by a listener's name; its value is the port on the hosts
_SCRATCH = "/tmp"  # noqa: S108 - a tmpfs of this container alone
# -W starts a master process, because only that handles SIGTERM when HAProxy is process 1.
_START = f"printenv {CONFIGURATION} >{_SCRATCH}/haproxy.cfg && exec haproxy -W -db -f {_SCRATCH}/haproxy.cfg"
_MODES = {TlsStage.UNUSED: TlsMode.BOTH, TlsStage.BOTH: TlsMode.BOTH, TlsStage.ONLY: TlsMode.ONLY}


def setup(
    size: int, stage: TlsStage, environment: Mapping[str, Any], enabled: Collection[str], conf: Sequence[ConfSetting]
) -> ProxySetup:
    """Describe the proxy for members with this environment, these plugins and this rabbitmq.conf."""

    def value(setting: Setting[Any]) -> Any:
        """Return the members' value for a setting, or its default, parsed."""
        return given({setting.name: str(environment.get(setting.name) or setting.default)}, setting.name, setting.parse)

    mode = _MODES.get(stage) or value(table.TLS)
    # The operator may have put the management API behind TLS in rabbitmq.conf, without our TLS setting.
    is_tls_by_hand = mode is TlsMode.OFF and is_tls_alone(conf)
    is_tls = is_tls_by_hand or mode is TlsMode.ONLY
    management_port = value(table.MANAGEMENT_TLS_PORT if is_tls else table.MANAGEMENT_PORT)
    if is_tls_by_hand and (port_setting := find(conf, "management.ssl.port")):
        management_port = given({port_setting.key: port_setting.value}, port_setting.key, parse.port, management_port)
    members = [ProxyMember(name, name, management_port, value(table.HTTP_PORT)) for name in MEMBERS[:size]]
    ports = haproxy.client_ports(mode, enabled, conf, value(table.NODE_PORT), value(table.AMQPS_PORT))
    return ProxySetup(
        members,
        haproxy.same_ports(members, ports),
        is_management_tls=is_tls,
        uses_docker_dns=True,
        socket=f"{_SCRATCH}/haproxy.sock",
    )


def host_ports(wired: Wiring, proxy: ProxySetup, *, has_amqp: bool, has_protocols: bool) -> dict[str, int]:
    """Return the port on the hosts for each of the proxy's listeners that is published, by the listener's name.

    `has_amqp` says that AMQP is to be published (PUBLISH), and `has_protocols` that MQTT and STOMP are
    (PUBLISH_PROTOCOLS).
    """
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
    """Add the proxy's service, with the networks, the logging and the limit of open files that the members have.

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
        "stop_signal": "SIGTERM",  # the image's own stop signal waits for the clients, which never leave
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
