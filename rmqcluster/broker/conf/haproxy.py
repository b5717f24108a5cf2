"""The configuration of HAProxy in front of the members. Pure."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass

from rmqcluster.base.config.settings import TlsMode
from rmqcluster.broker.conf.operator_conf import ConfSetting, find
from rmqcluster.broker.conf.plugin_listeners import MQTT, STOMP
from rmqcluster.cluster.core.admission import AGENT_REQUEST

PLUGINS = (MQTT, STOMP)
AMQP = "amqp"
CONTROL_SOCKET = "/run/haproxy.sock"
CHECK_MILLISECONDS = 800
ERLANG_TICK_SECONDS = 60
IS_TLS = {TlsMode.OFF: (False,), TlsMode.BOTH: (False, True), TlsMode.ONLY: (True,)}

_GENERAL = """\
# HAProxy in front of the members. `rmqcluster haproxy` prints this for your cluster; docs/proxy.md explains it.
global
    stats socket {socket} mode 600 level admin
    log stdout format rfc3164 daemon
    maxconn 30000
    no strict-limits # start also where fewer files may be open

defaults
    mode tcp
    log global
    option logasap
    log-format "client %ci:%cp is %bi:%bp at %b/%s" # the brokers see only the second address
    balance leastconn
    timeout connect 200ms # then another member is tried
    retries 15
    option redispatch 1
    option allbackups
    # The longest that HAProxy takes. Keepalives find a dead peer of a connection without heartbeats.
    timeout client 24d
    timeout server 24d
    timeout client-fin 1m
    timeout server-fin 1m
    option tcpka
    clitcpka-idle 1m
    clitcpka-intvl 10s
    srvtcpka-idle 1m
    srvtcpka-intvl 10s
    default-server on-marked-down shutdown-sessions on-marked-up shutdown-backup-sessions
"""
_DOCKER_DNS = """\
    default-server init-addr libc,none resolvers engine resolve-prefer ipv4 resolve-opts allow-dup-ip

resolvers engine # a container that is started again has another address
    nameserver docker 127.0.0.11:53
    # The last address stays in use while Docker's DNS fails.
    hold nx 24d
    hold other 24d
    hold refused 24d
    hold timeout 24d
"""
_CHECKS = """\
# A broker is lost when three requests in a row get no answer. They go to its management port, since it would log
# each one on a port for clients. Its supervisor can take it out too, but a silent supervisor changes nothing.
backend members
    option httpchk OPTIONS /
    http-check expect status 200-599
    default-server check inter {interval}ms fastinter 20ms downinter 200ms fall 3 rise 2{tls}
    default-server agent-check agent-inter 1s agent-send "{request}\\n"
"""


@dataclass(frozen=True, slots=True)
class ProxyMember:
    name: str
    host: str
    management_port: int
    http_port: int  # of its supervisor


@dataclass(frozen=True, slots=True)
class ProxyListener:
    name: str
    port: int
    member_ports: Mapping[str, int]  # by the member's name


@dataclass(frozen=True, slots=True)
class ProxySetup:
    members: Sequence[ProxyMember]
    listeners: Sequence[ProxyListener]
    is_management_tls: bool = False
    uses_docker_dns: bool = False
    bind: str = ""  # the address; by default all
    socket: str = CONTROL_SOCKET
    peer_timeout_seconds: float = 0.0  # the proxy tolerates any silence that the brokers tolerate of each other


def tolerated_seconds(peer_timeout_seconds: float, given: Sequence[ConfSetting]) -> float:
    """How long the brokers wait for a silent host. Without a peer timeout, only `net_ticktime` applies."""
    ticktime = find(given, "net_ticktime")
    tick_seconds = int(ticktime.value) if ticktime and ticktime.value.isdecimal() else ERLANG_TICK_SECONDS
    return peer_timeout_seconds or tick_seconds


def listener_name(protocol: str, *, is_tls: bool) -> str:
    return f"{protocol}s" if is_tls else protocol


def client_ports(
    mode: TlsMode, enabled: Collection[str], given: Sequence[ConfSetting], amqp_port: int, amqps_port: int
) -> dict[str, int]:
    """List a member's open ports of the protocols that the proxy carries, by the name of their listener.

    `enabled` are its plugins, and `given` is the operator's rabbitmq.conf, which may move, close or add a listener.
    """
    ports = {}
    for is_tls in (True,) if mode is TlsMode.ONLY else (False, True):
        stem = "listeners.ssl" if is_tls else "listeners.tcp"
        own = [setting.value.rpartition(":")[2] for setting in given if f"{setting.key}.".startswith(f"{stem}.")]
        choices = {AMQP: (own, amqps_port if is_tls else amqp_port)}
        for plugin in PLUGINS:
            if plugin.is_listed(enabled):
                usual = plugin.tls_port if is_tls else plugin.plain_port
                choices[plugin.name] = (plugin.own_ports(given, is_tls=is_tls), usual)
        for protocol, (chosen, usual) in choices.items():
            name = listener_name(protocol, is_tls=is_tls)
            if str(usual) in chosen or (not chosen and is_tls in IS_TLS[mode]):
                ports[name] = usual
            elif chosen and chosen[0].isdecimal():
                ports[name] = int(chosen[0])
    return ports


def same_ports(members: Sequence[ProxyMember], ports: Mapping[str, int]) -> list[ProxyListener]:
    """Make the listeners for members that all have these ports."""
    names = [member.name for member in members]
    return [ProxyListener(name, port, dict.fromkeys(names, port)) for name, port in ports.items()]


def configuration(setup: ProxySetup) -> str:
    general = _GENERAL.format(socket=setup.socket) + (_DOCKER_DNS if setup.uses_docker_dns else "")
    listening = ["".join(_listen(setup, listener)) for listener in setup.listeners]
    return "\n".join([general, "".join(_checks(setup)), *listening])


def _checks(setup: ProxySetup) -> Iterator[str]:
    # The last of three checks begins after two intervals.
    interval = max(CHECK_MILLISECONDS, round(500 * setup.peer_timeout_seconds) + 50)
    tls = " check-ssl verify none # nothing secret is sent" if setup.is_management_tls else ""
    yield _CHECKS.format(interval=interval, tls=tls, request=AGENT_REQUEST)
    for member in setup.members:
        yield f"    server {member.name} {member.host}:{member.management_port} agent-port {member.http_port}\n"


def _listen(setup: ProxySetup, listener: ProxyListener) -> Iterator[str]:
    ports = listener.member_ports
    addresses = {member.name: f"{member.host}:{ports[member.name]}" for member in setup.members if member.name in ports}
    yield f"listen {listener.name}\n"
    yield f"    bind {setup.bind}:{listener.port}\n"
    for name, address in addresses.items():
        yield f"    server {name} {address} track members/{name}\n"
    yield "    # If all checks fail, the checks may be what is broken.\n"
    for name, address in addresses.items():
        yield f"    server {name}-unchecked {address} backup\n"
