"""Publishes the members' ports for MQTT, STOMP, streams and WebSockets on the hosts.

The functions change the normalised stack in a `Wiring` in place, and do no I/O.
"""

from collections.abc import Collection, Sequence
from typing import Any

from rmqcluster.base.config import parse, table
from rmqcluster.broker.conf.operator_conf import ConfSetting
from rmqcluster.broker.conf.plugin_listeners import MQTT, STOMP, STREAM, WEB_MQTT, WEB_STOMP, ListeningPlugin
from rmqcluster.deploy.rollout.tls import TlsStage
from rmqcluster.deploy.swarm.facts import member_number
from rmqcluster.deploy.swarm.project.ports import Twins
from rmqcluster.deploy.swarm.project.wiring import Wiring, given

SETTING = "PUBLISH_PROTOCOLS"
# These are the first member's ports on its host, and further members count up from them. Some are not the
# standard ports, because those would then collide with each other or with the management consoles.
HOST_PORTS = {
    MQTT: Twins(1883, 8883),
    STOMP: Twins(61613, 61623),
    STREAM: Twins(5552, 5562),
    WEB_MQTT: Twins(15701, 15711),
    WEB_STOMP: Twins(15721, 15731),
}


def publish(wired: Wiring, member: str, enabled: Collection[str], stage: TlsStage, wanted: TlsStage) -> None:
    """Publish a member's plain port, and its TLS port unless TLS is off, for each protocol in `enabled`.

    Except for streams, a plugin has to be listed itself: Web MQTT starts the MQTT plugin too, which is no reason to
    expose that.
    """
    service = wired.stack["services"][member]
    for plugin, first_member_ports in HOST_PORTS.items():
        if not (plugin.runs(enabled) if plugin is STREAM else plugin.is_listed(enabled)):
            continue
        prefix = f"{member}_{plugin.name}".upper()
        wired.used.add(SETTING)
        _add(wired, member, plugin.plain_port, f"{prefix}_PORT", first_member_ports.plain)
        if wanted is not TlsStage.OFF:  # this goes by `wanted`, as warnings are made before the stage is known
            wired.used.add(f"{prefix}_TLS_PORT")
        if stage is TlsStage.OFF:
            continue
        tls_port = _add(wired, member, plugin.tls_port, f"{prefix}_TLS_PORT", first_member_ports.tls)
        if plugin is STREAM and "published" in tls_port:
            service["environment"].setdefault(table.ADVERTISED_STREAM_TLS_PORT.name, str(tls_port["published"]))


def close_plain(wired: Wiring, member: str, conf: Sequence[ConfSetting]) -> None:
    """Stop publishing a member's plain protocol ports, including those that the stack files publish.

    A port stays if `conf`, the member's rabbitmq.conf, has moved a TLS listener onto it.
    """
    service = wired.stack["services"][member]
    if closed := {plugin.plain_port for plugin in _closed_by_tls(service, conf)}:
        service["ports"] = [port for port in service["ports"] if port["target"] not in closed]


def warn_of_unreachable(wired: Wiring, member: str, conf: Sequence[ConfSetting]) -> None:
    """Warn of each protocol whose published plain port TLS closes, and whose TLS port is not published.

    This is for a stack without PUBLISH_PROTOCOLS, where we do not open a port that nobody asked for. Streams need no
    warning, because their published port is led to the TLS listener.
    """
    service = wired.stack["services"][member]
    wired.warnings += [
        f"TLS=1 closes port {plugin.plain_port} of {plugin.title}; to publish its TLS port, set {SETTING}=1"
        for plugin in _closed_by_tls(service, conf)
        if plugin is not STREAM and _port(service, plugin.tls_port) is None
    ]


def _closed_by_tls(service: dict[str, Any], conf: Sequence[ConfSetting]) -> list[ListeningPlugin]:
    """Return the plugins whose plain port is published, and closes once only TLS is allowed.

    A port stays open if the operator's rabbitmq.conf has moved a TLS listener onto it.
    """
    reused = {port for plugin in HOST_PORTS for port in plugin.own_ports(conf, is_tls=True)}
    return [
        plugin for plugin in HOST_PORTS if _port(service, plugin.plain_port) and str(plugin.plain_port) not in reused
    ]


def _port(service: dict[str, Any], target: int) -> dict[str, Any] | None:
    """Return the service's entry for this port of its container, or None."""
    return next((port for port in service.get("ports", ()) if port["target"] == target), None)


def _add(wired: Wiring, member: str, target: int, variable: str, first: int) -> dict[str, Any]:
    """Publish a member's port `target`, unless the stack files already do, and return its entry.

    The port on the host is the value of `variable`, or else counted up from `first`.
    """
    service = wired.stack["services"][member]
    port = _port(service, target)
    if port is None:
        number = given(wired.variables, variable, parse.port, first + member_number(member) - 1)
        port = {"target": target, "published": number, "protocol": "tcp", "mode": "host"}
        service["ports"] = [*service.get("ports", ()), port]
        wired.used.add(variable)
    return port
