"""Generates the configuration of the HAProxy that stands in front of the members. The code is pure.

Each `listen` section carries one client protocol, and takes the state of its servers from four more sections:

- `probes` checks each broker's management port, and asks its supervisor whether it should get new clients.
- `witnesses` asks another member's supervisor whether the brokers have dropped a member that fails its probe.
- `verdicts` is an internal frontend that combines both into one state: ready, drain or down.
- `members` holds that state for each member, by sending an agent check to `verdicts`.

So a failed probe only keeps new clients away. Connected clients are cut off only once the brokers have dropped their
member.

The probe goes to the management port, because the kernel accepts connections for a frozen broker, and RabbitMQ logs
every handshake on a port for clients. A change restarts HAProxy, because the old process of a reload would keep its
clients but stop checking their members.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass

from rmqcluster.base.config.settings import TlsMode
from rmqcluster.broker.conf import tls_hello
from rmqcluster.broker.conf.operator_conf import ConfSetting
from rmqcluster.broker.conf.plugin_listeners import MQTT, STOMP
from rmqcluster.cluster.core.admission import AGENT_REQUEST, DROPPED_STATUS, WITNESS_PATH

PLUGINS = (MQTT, STOMP)  # the protocols that the proxy carries besides AMQP
AMQP = "amqp"
CONTROL_SOCKET = "/run/haproxy.sock"
CHECK_MILLISECONDS = 800  # between two probes of a broker
# The listeners that each protocol has by default in each mode: False is the plain one, and True the one with TLS.
IS_TLS = {TlsMode.OFF: (False,), TlsMode.BOTH: (False, True), TlsMode.ONLY: (True,)}
DOCKER_NAME_SERVER = "127.0.0.11"

_HEADING = """\
# HAProxy in front of the members. `rmqcluster haproxy` prints this for your cluster; docs/connect.md explains it.
"""
# A reload is recognised by two variables. systemd sets MAINPID for the configuration check with which a reload
# begins, and HAProxy's master process sets the other when it executes itself again.
_NO_RELOAD = """\
# `systemctl reload haproxy` fails on purpose: it would leave the clients with a process that checks no member.
.if defined(MAINPID) || defined(HAPROXY_MWORKER_REEXEC)
    .alert "not reloaded, since connected clients would no longer fail over. Type: systemctl restart haproxy"
.endif

"""
_GENERAL = """\
global
    stats socket {socket} mode 600 level admin
    log stdout format rfc3164 daemon
    maxconn 30000
    nbthread 1 # more would spin on each other's locks when the host is busy
    no strict-limits # start also where fewer files may be open
{account}
defaults
    mode tcp
    log global
    option logasap
    log-format "client %ci:%cp is %bi:%bp at %b/%s" # the brokers see only the second address
    balance leastconn
    timeout connect 200ms # then another member is tried
    retries 50 # for ten seconds, so that a new client waits out a stall of the network
    option redispatch 1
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
    default-server on-marked-down shutdown-sessions
"""
# Plain hosts get no `resolvers` section. HAProxy's resolvers read neither /etc/hosts nor the search domains, and
# would give up a name that needs those after at most 24 days.
_HOST_NAMES = """\
    default-server init-addr libc,none # start without a member whose name does not resolve
"""
_DOCKER_DNS = f"""\
    default-server init-addr libc,none resolvers engine resolve-prefer ipv4 resolve-opts allow-dup-ip

resolvers engine # a container that is started again has another address
    nameserver docker {DOCKER_NAME_SERVER}:53
    # The last address stays in use while Docker's DNS fails.
    hold nx 24d
    hold other 24d
    hold refused 24d
    hold timeout 24d
"""
_PROBES = """\
# A member gets no new clients while its broker misses two requests in a row, or its supervisor says so.
# The requests go to the management port, since the broker would log each one on a port for clients.
backend probes
{check}\
    default-server check inter {interval}ms fastinter 20ms fall 2 rise 2
    default-server agent-check agent-inter 1s agent-send "{request}\\n"
"""
_HTTP_CHECK = """\
    option httpchk OPTIONS /
    http-check expect status 200-599
"""
_TLS_CHECK = f"""\
    # The broker has to answer a TLS ClientHello. A whole handshake would cost both sides several times as much.
    option tcp-check
    tcp-check send-binary {tls_hello.client_hello().hex()}
    tcp-check expect rbinary ^{tls_hello.ANSWER_START.hex()}
"""
_WITNESSES = """\
# The supervisors know whether the brokers have dropped another member. Those of members that get new clients are
# asked first. While there is none, any other will do.
backend witnesses
    mode http
    option allbackups
    balance random # taken in turn, each could be asked only about itself
    timeout server 2s
    retries 0
"""
_VERDICTS = """\
# Answers the agent checks of `members`, which read the status line. Only "down" disconnects clients, and it takes
# a member that fails its probe, and a witness that says that the brokers have dropped it.
frontend verdicts
    mode http
    bind {socket} mode 600{owner}
    http-request set-log-level silent
    option dontlognull
    http-request set-var(txn.clients) int(0)
"""
_VERDICT_RULES = """\
    acl answers var(txn.answers) -m bool
    acl is_willing var(txn.weight) -m int gt 0
    acl is_up var(txn.is_up) -m bool
    acl none_is_open nbsrv(probes) eq 0 # then the probes may be what is broken
    http-request return status 200 if answers || !is_up
    http-request set-query member=%[path,word(1,/)]
    http-request set-query %[query]&clients=%[var(txn.clients)] if {{ var(txn.clients) -m int gt 0 }}
    http-request set-path {path}
    default_backend witnesses
    http-after-response set-status {dropped} reason down if {{ status {dropped} }}
    http-after-response set-status 200 reason drain unless {{ status {dropped} }}
    http-after-response set-status 200 reason ready if none_is_open !{{ status {dropped} }}
    http-after-response set-status 200 reason "up drain" if answers
    http-after-response set-status 200 reason "up ready" if answers is_willing || answers none_is_open
"""
_MEMBERS = """\
# The listeners follow these servers, which get their state from `verdicts` below. An agent check that gets no answer
# changes nothing, so an overloaded proxy disconnects nobody.
backend members
    timeout check 3s
    default-server agent-check agent-port 1 agent-inter 500ms # HAProxy demands a port even for a socket
"""


@dataclass(frozen=True, slots=True)
class ProxyMember:
    """A member as the proxy knows it. `name` is its server name in HAProxy's configuration."""

    name: str
    host: str
    management_port: int
    http_port: int  # the HTTP port of its supervisor


@dataclass(frozen=True, slots=True)
class ProxyListener:
    """A port on which the proxy accepts clients of one protocol, and the members' ports to which it forwards them."""

    name: str
    port: int
    member_ports: Mapping[str, int]  # by the member's name


@dataclass(frozen=True, slots=True)
class ProxyAccount:
    """The user and group that HAProxy switches to after root has opened its sockets.

    Each is a line of HAProxy's configuration, such as `user haproxy` or `uid 65534`.
    """

    user: str
    group: str


PACKAGE_USER = "haproxy"  # the user that a distribution's HAProxy package creates
PACKAGE_ACCOUNT = ProxyAccount(f"user {PACKAGE_USER}", f"group {PACKAGE_USER}")
NOBODY_ACCOUNT = ProxyAccount("uid 65534", "gid 65534")  # numeric ids work without an entry in /etc/passwd


@dataclass(frozen=True, slots=True)
class ProxySetup:
    """Everything from which `configuration` generates HAProxy's file."""

    members: Sequence[ProxyMember]
    listeners: Sequence[ProxyListener]
    is_management_tls: bool = False
    uses_docker_dns: bool = False
    bind: str = ""  # the address to listen on; by default all addresses
    socket: str = CONTROL_SOCKET
    peer_timeout_seconds: float = 0.0  # has no effect: the brokers decide when a member is dropped
    is_host_service: bool = False  # True on a plain host, where systemd may be asked to reload HAProxy
    account: ProxyAccount | None = None  # by default HAProxy keeps running as the user that started it


def listener_name(protocol: str, *, is_tls: bool) -> str:
    """Return the name of a protocol's listener, such as "amqp" or, with TLS, "amqps"."""
    return f"{protocol}s" if is_tls else protocol


def client_ports(
    mode: TlsMode, enabled: Collection[str], given: Sequence[ConfSetting], amqp_port: int, amqps_port: int
) -> dict[str, int]:
    """Return a member's open ports for the protocols that the proxy carries, by the name of their listener.

    `enabled` are the member's plugins. `given` are the settings in the operator's rabbitmq.conf, which may move, close
    or add a listener. If they give a protocol several ports, the usual port is preferred, and otherwise the first.
    """
    ports = {}
    for is_tls in (True,) if mode is TlsMode.ONLY else (False, True):
        key_prefix = "listeners.ssl" if is_tls else "listeners.tcp"
        operator_amqp_ports = [
            setting.value.rpartition(":")[2] for setting in given if f"{setting.key}.".startswith(f"{key_prefix}.")
        ]
        ports_by_protocol = {AMQP: (operator_amqp_ports, amqps_port if is_tls else amqp_port)}
        for plugin in PLUGINS:
            if plugin.is_listed(enabled):
                usual_port = plugin.tls_port if is_tls else plugin.plain_port
                ports_by_protocol[plugin.name] = (plugin.own_ports(given, is_tls=is_tls), usual_port)
        for protocol, (operator_ports, usual_port) in ports_by_protocol.items():
            name = listener_name(protocol, is_tls=is_tls)
            if str(usual_port) in operator_ports or (not operator_ports and is_tls in IS_TLS[mode]):
                ports[name] = usual_port
            elif operator_ports and operator_ports[0].isdecimal():
                ports[name] = int(operator_ports[0])
    return ports


def same_ports(members: Sequence[ProxyMember], ports: Mapping[str, int]) -> list[ProxyListener]:
    """Return the listeners for a cluster in which the proxy and every member use the same `ports`."""
    names = [member.name for member in members]
    return [ProxyListener(name, port, dict.fromkeys(names, port)) for name, port in ports.items()]


def configuration(setup: ProxySetup) -> str:
    """Return the complete text of HAProxy's configuration file."""
    listeners = [_listen(setup, listener) for listener in setup.listeners]
    sections = [_general(setup), *listeners, _members(setup), _probes(setup), _witnesses(setup), _verdicts(setup)]
    return "\n".join(map("".join, sections))


def _general(setup: ProxySetup) -> Iterator[str]:
    """Yield the start of the file: the `global` and `defaults` sections, and how host names are resolved."""
    yield _HEADING
    if setup.is_host_service:
        yield _NO_RELOAD
    account = f"    {setup.account.user}\n    {setup.account.group}\n" if setup.account else ""
    yield _GENERAL.format(socket=setup.socket, account=account)
    if setup.uses_docker_dns:
        yield _DOCKER_DNS
    elif setup.is_host_service:
        yield _HOST_NAMES


def _listen(setup: ProxySetup, listener: ProxyListener) -> Iterator[str]:
    yield f"listen {listener.name}\n"
    yield f"    bind {setup.bind}:{listener.port}\n"
    for member in setup.members:
        if port := listener.member_ports.get(member.name):
            yield f"    server {member.name} {member.host}:{port} track members/{member.name}\n"


def _members(setup: ProxySetup) -> Iterator[str]:
    yield _MEMBERS
    for member in setup.members:
        request = rf"GET /{member.name} HTTP/1.0\r\n\r\n"
        yield f'    server {member.name} {_verdict_socket(setup)} agent-send "{request}"\n'


def _probes(setup: ProxySetup) -> Iterator[str]:
    check = _TLS_CHECK if setup.is_management_tls else _HTTP_CHECK
    yield _PROBES.format(check=check, interval=CHECK_MILLISECONDS, request=AGENT_REQUEST)
    for member in setup.members:
        yield f"    server {member.name} {member.host}:{member.management_port} agent-port {member.http_port}\n"


def _witnesses(setup: ProxySetup) -> Iterator[str]:
    yield _WITNESSES
    for member in setup.members:
        yield f"    server {member.name} {member.host}:{member.http_port} track probes/{member.name}\n"
    for member in setup.members:
        yield f"    server {member.name}-last {member.host}:{member.http_port} backup\n"


def _verdicts(setup: ProxySetup) -> Iterator[str]:
    """Yield the `verdicts` frontend, which reads the state of the member named in the path and then applies the
    rules.
    """
    owner = f" {setup.account.user}" if setup.account else ""  # HAProxy itself connects to this socket
    yield _VERDICTS.format(socket=_verdict_socket(setup), owner=owner)
    for member in setup.members:
        name = member.name
        values = [("answers", f"srv_is_up(probes/{name})"), ("weight", f"srv_uweight(probes/{name})")]
        values.append(("is_up", f"srv_is_up(members/{name})"))
        listeners = [listener.name for listener in setup.listeners if name in listener.member_ports]
        values += [("clients", f"srv_conn({listener}/{name}),add(txn.clients)") for listener in listeners]
        for variable, value in values:
            yield f"    http-request set-var(txn.{variable}) {value} if {{ path /{name} }}\n"
    yield _VERDICT_RULES.format(path=WITNESS_PATH, dropped=DROPPED_STATUS)


def _verdict_socket(setup: ProxySetup) -> str:
    return f"{setup.socket}.verdicts"
