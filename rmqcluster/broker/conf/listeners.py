"""The broker's listeners under RMQCLUSTER_TLS, and what becomes of the operator's own.

Every bundled plugin is configured, enabled or not: one may be enabled at run time, or as the dependency of another.
"""

import re
from collections.abc import Iterator, Sequence

from rmqcluster.base.config.settings import Settings
from rmqcluster.broker.conf import plugins
from rmqcluster.broker.conf.decided_keys import terms
from rmqcluster.broker.conf.findings import Findings
from rmqcluster.broker.conf.operator_conf import ConfSetting, advanced_file, find
from rmqcluster.broker.conf.plugin_listeners import LISTENING_PLUGINS
from rmqcluster.broker.version import as_numbers

# With their usual TLS ports. Protocols share `ssl_options`; each HTTP server has its own certificate settings.
PROTOCOLS = {f"{plugin.name}.listeners": plugin.tls_port for plugin in LISTENING_PLUGINS if not plugin.is_http}
HTTP_SERVERS = {plugin.name: plugin.tls_port for plugin in LISTENING_PLUGINS if plugin.is_http}
_PLAIN = re.compile(
    r"((mqtt|stomp|stream)\.)?listeners\.tcp(\..+)?|(management|prometheus|web_mqtt|web_stomp)\.tcp\..+"
    r"|management\.listener\..+|web_stomp\.port"
)
_PLAIN_TERM = re.compile(r"rabbit\w*\.(tcp_listeners|tcp_config|listener)")
_TLS_TERM = re.compile(r"rabbit\w*\.(ssl_listeners|ssl_options|ssl_config)")
_WITHOUT_TLS = ("rabbitmq_web_mqtt_examples", "rabbitmq_web_stomp_examples")
_PROMETHEUS_NONE_SINCE = (3, 13)  # before, it has no such key, and no plain port beside a TLS port
_CLOSED = "RMQCLUSTER_TLS=only closes the plain ports"


def applying(settings: Settings, given: Sequence[ConfSetting]) -> tuple[ConfSetting, ...]:
    """The operator's settings without those that would open a plain port."""
    return tuple(one for one in given if not (settings.tls.is_only and _PLAIN.fullmatch(one.key)))


def closed(settings: Settings, version: str | None) -> list[str]:
    """The lines that close the plain ports. The management plugin has none if it has only TLS settings."""
    if not settings.tls.is_only:
        return []
    servers = ["web_mqtt", "web_stomp"]
    if (as_numbers(version) or ()) >= _PROMETHEUS_NONE_SINCE:
        servers.append("prometheus")
    keys = [f"{stem}.tcp" for stem in ("listeners", *PROTOCOLS)] + [f"{stem}.tcp.listener" for stem in servers]
    return [f"{key} = none" for key in keys]


def encrypted(settings: Settings, given: Sequence[ConfSetting]) -> Iterator[str]:
    """The lines that open the TLS ports, each on the address of its plain one. A plugin keeps the operator's port."""
    tls = settings.tls
    if not tls.is_on:
        return
    for stem in ("ssl_options", "management.ssl", *(f"{name}.ssl" for name in HTTP_SERVERS)):
        yield from (f"{stem}.cacertfile = {tls.ca}", f"{stem}.certfile = {tls.cert}", f"{stem}.keyfile = {tls.key}")
    for stem, port in {"listeners": tls.amqp_port, **PROTOCOLS}.items():
        if not _under(given, f"{stem}.ssl"):
            addresses = [one.value.rpartition(":")[0] for one in _under(given, f"{stem}.tcp")]
            address = addresses[0] if addresses else _node_address(settings) if stem == "listeners" else ""
            yield f"{stem}.ssl.default = {address}:{port}" if address else f"{stem}.ssl.default = {port}"
    yield f"management.ssl.port = {tls.management_port}"
    for name, port in HTTP_SERVERS.items():
        if not (find(given, f"{name}.ssl.port") or find(given, f"{name}.ssl.listener")):
            yield f"{name}.ssl.port = {port}"
    for name in ("management", *HTTP_SERVERS):
        if (plain := find(given, f"{name}.tcp.ip")) and not find(given, f"{name}.ssl.ip"):
            yield f"{name}.ssl.ip = {plain.value}"


def _node_address(settings: Settings) -> str:
    return dict(settings.variables).get("RABBITMQ_NODE_IP_ADDRESS", "")


def _under(given: Sequence[ConfSetting], stem: str) -> list[ConfSetting]:
    return [one for one in given if one.key == stem or one.key.startswith(f"{stem}.")]


def review(settings: Settings, given: Sequence[ConfSetting], found: Findings) -> None:
    """Report the operator's settings that TLS leaves out, or that would undo it."""
    tls, advanced = settings.tls, advanced_file(settings.paths)
    if not tls.is_on:
        if tls.public_cert or tls.public_key:
            found.warnings.append("RMQCLUSTER_TLS_PUBLIC_CERT is not used; set RMQCLUSTER_TLS to both or only")
        return
    own = _under(given, "listeners.ssl")
    if own and all(one.value.rpartition(":")[2] != str(tls.amqp_port) for one in own):
        found.warnings.append(
            f"{own[0].place}: {own[0].shown} moves AMQPS away from port {tls.amqp_port}, where rmqcluster expects it; "
            "set RMQCLUSTER_AMQPS_PORT instead"
        )
    for line, term in terms(advanced) if advanced is not None else ():
        if _TLS_TERM.fullmatch(term):
            found.warnings.append(f"{advanced} line {line}: {term} overrides what RMQCLUSTER_TLS sets; keep one")
        elif tls.is_only and _PLAIN_TERM.fullmatch(term):
            found.refused.append(f"{advanced} line {line}: {term} is refused; {_CLOSED}: remove it")
    if not tls.is_only:
        return
    found.warnings += [
        f"{one.place}: {one.key} is not used; {_CLOSED}"
        for one in given
        if _PLAIN.fullmatch(one.key) and one.value != "none" and not one.key.endswith(".tcp.ip")
    ]
    file = settings.paths.enabled_plugins
    found.refused += [
        f"{file} line {line}: {name} has only a plain port, and {_CLOSED}; remove it"
        for name, line in plugins.listed(file).items()
        if name in _WITHOUT_TLS
    ]
