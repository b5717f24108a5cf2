"""Generates the broker's listener settings for TLS and for the metrics' login, and checks the operator's own.

RMQCLUSTER_TLS=both opens a TLS port beside each plain one, and `only` also closes the plain ports. Every bundled plugin
is configured even if it is not enabled, because it may be enabled at run time, or as a dependency of another.
Throughout this file, `given` are the settings in the operator's rabbitmq.conf.
"""

import re
from collections.abc import Iterator, Sequence
from itertools import compress

from rmqcluster.base.config.settings import Settings
from rmqcluster.broker.conf import plugins
from rmqcluster.broker.conf.decided_keys import terms
from rmqcluster.broker.conf.findings import Findings
from rmqcluster.broker.conf.operator_conf import ConfSetting, advanced_file, find
from rmqcluster.broker.conf.plugin_listeners import LISTENING_PLUGINS
from rmqcluster.broker.http import LOOPBACK
from rmqcluster.broker.version import as_numbers
from rmqcluster.cluster.core.versions import is_older

# The prefix of each plugin's keys, with its usual TLS port. The protocols share `ssl_options` with AMQP, while
# each HTTP server has its own certificate settings.
PROTOCOLS = {f"{plugin.name}.listeners": plugin.tls_port for plugin in LISTENING_PLUGINS if not plugin.is_http}
HTTP_SERVERS = {plugin.name: plugin.tls_port for plugin in LISTENING_PLUGINS if plugin.is_http}
# The keys of rabbitmq.conf that configure a plain listener.
_PLAIN = re.compile(
    r"((mqtt|stomp|stream)\.)?listeners\.tcp(\..+)?|(management|prometheus|web_mqtt|web_stomp)\.tcp\..+"
    r"|management\.listener\..+|web_stomp\.port"
)
# The settings in advanced.config that configure a plain listener, and those that configure TLS.
_PLAIN_TERM = re.compile(r"rabbit\w*\.(tcp_listeners|tcp_config|listener)")
_TLS_TERM = re.compile(r"rabbit\w*\.(ssl_listeners|ssl_options|ssl_config)")
# The plugins that can only listen on a plain port, and are therefore refused in the mode `only`.
_WITHOUT_TLS = ("rabbitmq_web_mqtt_examples", "rabbitmq_web_stomp_examples")
# From this version on, the Prometheus plugin's plain port has to be closed with `none`. Older versions lack that
# key, and open no plain port beside a TLS port anyway.
_PROMETHEUS_NONE_SINCE = (3, 13)
_PROMETHEUS_LOGIN_SINCE = "3.12.2"
PROMETHEUS_LOGIN = "prometheus.authentication.enabled"
PROMETHEUS_ADDRESSES = ("prometheus.tcp.ip", "prometheus.ssl.ip")
_CLOSED = "RMQCLUSTER_TLS=only closes the plain ports"  # the reason that several messages give


def applying(settings: Settings, given: Sequence[ConfSetting]) -> tuple[ConfSetting, ...]:
    """Return those of the operator's settings that take effect.

    These are all of them, unless RMQCLUSTER_TLS is `only`: then the settings for plain listeners are left out.
    """
    return tuple(setting for setting in given if not (settings.tls.is_only and _PLAIN.fullmatch(setting.key)))


def closed(settings: Settings, version: str | None) -> list[str]:
    """Return the lines of rabbitmq.conf that close the plain ports, and the metrics to readers without a login.

    `version` is RabbitMQ's, or None if it is unknown.
    """
    return _without_plain_ports(settings, version) + _without_open_metrics(settings, version)


def _without_open_metrics(settings: Settings, version: str | None) -> list[str]:
    """Return the lines for RMQCLUSTER_HTTP_LOGIN. Where the plugin may have no login, it listens only on loopback."""
    if not settings.http_login:
        return []
    if version is not None and as_numbers(version) and not is_older(version, _PROMETHEUS_LOGIN_SINCE):
        return [f"{PROMETHEUS_LOGIN} = true"]
    is_open = (not settings.tls.is_only, settings.tls.is_on)  # an address for a closed port would open it
    return [f"{key} = {LOOPBACK}" for key in compress(PROMETHEUS_ADDRESSES, is_open)]


def _without_plain_ports(settings: Settings, version: str | None) -> list[str]:
    """Return the lines that close the plain ports, or none unless RMQCLUSTER_TLS is `only`.

    The management plugin needs no such line, because it opens no plain port if it has only TLS settings.
    """
    if not settings.tls.is_only:
        return []
    servers = ["web_mqtt", "web_stomp"]
    if (as_numbers(version) or ()) >= _PROMETHEUS_NONE_SINCE:
        servers.append("prometheus")
    keys = [f"{stem}.tcp" for stem in ("listeners", *PROTOCOLS)] + [f"{stem}.tcp.listener" for stem in servers]
    return [f"{key} = none" for key in keys]


def encrypted(settings: Settings, given: Sequence[ConfSetting]) -> Iterator[str]:
    """Yield the lines of rabbitmq.conf that set the certificate files and open the TLS ports, unless TLS is off.

    A TLS listener binds to the same IP address as the plain listener of its protocol. If the operator has configured a
    TLS listener, no port is set for it here, so the operator's port applies. The exception is the management API, whose
    TLS port always comes from rmqcluster's settings.
    """
    tls = settings.tls
    if not tls.is_on:
        return
    for stem in ("ssl_options", "management.ssl", *(f"{name}.ssl" for name in HTTP_SERVERS)):
        yield from (f"{stem}.cacertfile = {tls.ca}", f"{stem}.certfile = {tls.cert}", f"{stem}.keyfile = {tls.key}")
    for stem, port in {"listeners": tls.amqp_port, **PROTOCOLS}.items():
        if not _under(given, f"{stem}.ssl"):
            addresses = [setting.value.rpartition(":")[0] for setting in _under(given, f"{stem}.tcp")]
            if addresses:
                address = addresses[0]
            elif stem == "listeners":  # AMQP's address may also come from an environment variable.
                address = _node_address(settings)
            else:
                address = ""
            yield f"{stem}.ssl.default = {address}:{port}" if address else f"{stem}.ssl.default = {port}"
    yield f"management.ssl.port = {tls.management_port}"
    for name, port in HTTP_SERVERS.items():
        if not (find(given, f"{name}.ssl.port") or find(given, f"{name}.ssl.listener")):
            yield f"{name}.ssl.port = {port}"
    for name in ("management", *HTTP_SERVERS):
        if (plain_ip := find(given, f"{name}.tcp.ip")) and not find(given, f"{name}.ssl.ip"):
            yield f"{name}.ssl.ip = {plain_ip.value}"


def _node_address(settings: Settings) -> str:
    return dict(settings.variables).get("RABBITMQ_NODE_IP_ADDRESS", "")


def _under(settings: Sequence[ConfSetting], stem: str) -> list[ConfSetting]:
    """Return the settings whose key is `stem`, or begins with `stem` and a dot."""
    return [setting for setting in settings if setting.key == stem or setting.key.startswith(f"{stem}.")]


def review(settings: Settings, given: Sequence[ConfSetting], found: Findings) -> None:
    """Add to `found` the operator's settings and plugins that conflict with RMQCLUSTER_TLS.

    In the mode `only`, a plain listener in advanced.config and a plugin without TLS are refused, because they would
    keep a plain port open. A plain listener in rabbitmq.conf is then ignored, and gets a warning. So do settings that
    override ours.
    """
    tls = settings.tls
    advanced = advanced_file(settings.paths)
    if not tls.is_on:
        if tls.public_cert or tls.public_key:
            found.warnings.append("RMQCLUSTER_TLS_PUBLIC_CERT is not used; set RMQCLUSTER_TLS to both or only")
        return
    amqps_listeners = _under(given, "listeners.ssl")
    if amqps_listeners and all(setting.value.rpartition(":")[2] != str(tls.amqp_port) for setting in amqps_listeners):
        found.warnings.append(
            f"{amqps_listeners[0].place}: {amqps_listeners[0].shown} moves AMQPS away from port {tls.amqp_port}, "
            "where rmqcluster expects it; set RMQCLUSTER_AMQPS_PORT instead"
        )
    for line, term in terms(advanced) if advanced is not None else ():
        if _TLS_TERM.fullmatch(term):
            found.warnings.append(f"{advanced} line {line}: {term} overrides what RMQCLUSTER_TLS sets; keep one")
        elif tls.is_only and _PLAIN_TERM.fullmatch(term):
            found.refused.append(f"{advanced} line {line}: {term} is refused; {_CLOSED}: remove it")
    if not tls.is_only:
        return
    # A `.tcp.ip` setting gets no warning, because `encrypted` uses its address for the TLS listener.
    found.warnings += [
        f"{setting.place}: {setting.key} is not used; {_CLOSED}"
        for setting in given
        if _PLAIN.fullmatch(setting.key) and setting.value != "none" and not setting.key.endswith(".tcp.ip")
    ]
    plugins_file = settings.paths.enabled_plugins
    found.refused += [
        f"{plugins_file} line {line}: {name} has only a plain port, and {_CLOSED}; remove it"
        for name, line in plugins.listed(plugins_file).items()
        if name in _WITHOUT_TLS
    ]
