"""The ports of MQTT, STOMP, streams and WebSockets on the hosts. Pure; it changes a normalised stack in place."""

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
# The first member's; the others count up. Several of the usual ports would meet each other, or the consoles.
HOST_PORTS = {
    MQTT: Twins(1883, 8883),
    STOMP: Twins(61613, 61623),
    STREAM: Twins(5552, 5562),
    WEB_MQTT: Twins(15701, 15711),
    WEB_STOMP: Twins(15721, 15731),
}


def publish(wired: Wiring, member: str, enabled: Collection[str], stage: TlsStage, wanted: TlsStage) -> None:
    """The open ports of the member's protocols. Web MQTT starts MQTT too, which is no reason to expose that."""
    service = wired.stack["services"][member]
    for plugin, first in HOST_PORTS.items():
        if not (plugin.runs(enabled) if plugin is STREAM else plugin.is_listed(enabled)):
            continue
        stem = f"{member}_{plugin.name}".upper()
        wired.used.add(SETTING)
        _add(wired, member, plugin.plain_port, f"{stem}_PORT", first.plain)
        if wanted is not TlsStage.OFF:  # warnings are made before the stage is known
            wired.used.add(f"{stem}_TLS_PORT")
        if stage is TlsStage.OFF:
            continue
        tls_port = _add(wired, member, plugin.tls_port, f"{stem}_TLS_PORT", first.tls)
        if plugin is STREAM and "published" in tls_port:
            service["environment"].setdefault(table.ADVERTISED_STREAM_TLS_PORT.name, str(tls_port["published"]))


def close_plain(wired: Wiring, member: str, conf: Sequence[ConfSetting]) -> None:
    """Also those that the stack's files publish."""
    service = wired.stack["services"][member]
    if closed := {plugin.plain_port for plugin in _closed_by_tls(service, conf)}:
        service["ports"] = [port for port in service["ports"] if port["target"] not in closed]


def warn_of_unreachable(wired: Wiring, member: str, conf: Sequence[ConfSetting]) -> None:
    """For a stack without the setting: a port that nobody asked for is not opened."""
    service = wired.stack["services"][member]
    wired.warnings += [
        f"TLS=1 closes port {plugin.plain_port} of {plugin.title}; to publish its TLS port, set {SETTING}=1"
        for plugin in _closed_by_tls(service, conf)
        if plugin is not STREAM and _port(service, plugin.tls_port) is None
    ]


def _closed_by_tls(service: dict[str, Any], conf: Sequence[ConfSetting]) -> list[ListeningPlugin]:
    """Of those with a published plain port. The operator may have moved a TLS listener onto that."""
    reused = {port for plugin in HOST_PORTS for port in plugin.own_ports(conf, is_tls=True)}
    return [
        plugin for plugin in HOST_PORTS if _port(service, plugin.plain_port) and str(plugin.plain_port) not in reused
    ]


def _port(service: dict[str, Any], target: int) -> dict[str, Any] | None:
    return next((port for port in service.get("ports", ()) if port["target"] == target), None)


def _add(wired: Wiring, member: str, target: int, variable: str, first: int) -> dict[str, Any]:
    """A port that the stack's files publish stays as it is."""
    service = wired.stack["services"][member]
    port = _port(service, target)
    if port is None:
        number = given(wired.variables, variable, parse.port, first + member_number(member) - 1)
        port = {"target": target, "published": number, "protocol": "tcp", "mode": "host"}
        service["ports"] = [*service.get("ports", ()), port]
        wired.used.add(variable)
    return port
