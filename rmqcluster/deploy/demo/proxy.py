"""The demo's HAProxy, which gives clients one loopback address for all members.

The demo starts it on any machine where HAProxy is installed. A *listener* is one protocol with or without TLS, such as
`amqp` or `mqtts`.
"""

import shutil
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from rmqcluster.base.config.settings import TlsMode
from rmqcluster.broker.conf import haproxy
from rmqcluster.broker.conf.haproxy import ProxyListener, ProxyMember, ProxySetup
from rmqcluster.deploy.demo import layout, plugin_ports, proc, services, state
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.state import HOST, MARKER, DemoState, NodeState
from rmqcluster.deploy.demo.tcp_ports import free_ports

NAME = "proxy"
PROGRAM = "haproxy"
RESTARTS = "restarts with other members or ports, which disconnects its clients"
RECONFIGURED = "restarts with a changed configuration, which disconnects its clients"
USUAL_PORTS = {"amqp": 5672, "amqps": 5671, "mqtt": 1883, "mqtts": 8883, "stomp": 61613, "stomps": 61614}
SOCKET = "haproxy.sock"


def is_installed() -> bool:
    return bool(shutil.which(PROGRAM) or shutil.which(PROGRAM, path=services.SYSTEM_PATH))


def is_up(demo: DemoState) -> bool:
    return demo.proxy is not None and demo.proxy.is_alive()


def directory(demo: DemoState) -> Path:
    return demo.directory / NAME


def differences(demo: DemoState, *, members_change: bool) -> tuple[str, ...]:
    """Return the plan's line on why the proxy has to be started or restarted, or nothing if it need not be.

    There is no line if HAProxy is not installed. `members_change` says that the number of members or their ports are
    about to change.
    """
    if not is_installed():
        return ()
    if not is_up(demo):
        return ("not running",)
    if members_change:
        return (RESTARTS,)
    with suppress(FileNotFoundError):
        if (directory(demo) / "haproxy.cfg").read_text() == _own_configuration(demo):
            return ()
    return (RECONFIGURED,)


def start(demo: DemoState, owner: Owner) -> DemoState:
    """Start or restart the proxy for the members as they run now, and save the record.

    Its listeners keep their ports. Raises NotRunning if it does not come up.
    """
    stop(demo)
    names = list(_listeners(demo))
    without_port = [name for name in names if name not in demo.proxy_ports]
    new_ports = (
        dict(zip(without_port, free_ports(len(without_port), demo.ports()), strict=True)) if without_port else {}
    )
    demo = replace(demo, proxy_ports={**demo.proxy_ports, **new_ports})
    home = layout.make_directory(directory(demo), owner, 0o755)
    config_file = layout.write(home / "haproxy.cfg", _own_configuration(demo), owner)
    log = layout.write(home / "haproxy.log", "", owner, 0o640)
    argv = [services.find_program(PROGRAM, PROGRAM), "-db", "-f", str(config_file)]
    process = services.spawn(argv, {MARKER: demo.marker(NAME).partition("=")[2]}, log, home, owner)
    demo = replace(demo, proxy=process)
    state.save(demo)
    services.await_port(demo.proxy_ports[names[0]], process, "HAProxy", log)
    return demo


def stop(demo: DemoState) -> None:
    proc.end({*proc.marked(demo.marker(NAME)), *filter(None, [demo.proxy])}, term_seconds=3)


def addresses(demo: DemoState) -> dict[str, str]:
    """Return `host:port` by the name of each listener, or nothing if the proxy does not run."""
    ports = demo.proxy_ports if is_up(demo) else {}
    return {name: f"{HOST}:{ports[name]}" for name in _listeners(demo) if name in ports}


def address_lines(demo: DemoState) -> list[str]:
    """Return a line to print with the proxy's ports, or none if it does not run."""
    ports = [f"{name.upper()} port {demo.proxy_ports[name]}" for name in addresses(demo)]
    return [f"proxy, to any member:  {'  '.join(ports)}"] if ports else []


def protocols(demo: DemoState) -> set[str]:
    """Return the protocols, such as `mqtt`, for which the members have ports, with or without TLS."""
    return {name.removesuffix("s") for name in _listeners(demo)}


def setup(demo: DemoState) -> ProxySetup:
    """Describe a proxy for the demo's members that listens on each protocol's usual port."""
    is_tls = demo.tls_in_use is TlsMode.ONLY
    members = [
        ProxyMember(_name(node), HOST, node.management_tls_port if is_tls else node.management_port, node.http_port)
        for node in demo.nodes
    ]
    listeners = [ProxyListener(name, USUAL_PORTS[name], ports) for name, ports in _listeners(demo).items()]
    return ProxySetup(members, listeners, is_management_tls=is_tls, bind=HOST)


def _own_configuration(demo: DemoState) -> str:
    """Return the `haproxy.cfg` of the demo's own proxy, which listens on the ports in the demo's record."""
    usual_setup = setup(demo)
    listeners = [replace(listener, port=demo.proxy_ports.get(listener.name, 0)) for listener in usual_setup.listeners]
    # The socket's path is relative to the proxy's working directory, because the absolute path may be too long.
    return haproxy.configuration(replace(usual_setup, listeners=listeners, socket=f"unix@{SOCKET}"))


def _listeners(demo: DemoState) -> dict[str, dict[str, int]]:
    """Return the members' ports behind each listener, as listener -> member -> port."""
    listeners: dict[str, dict[str, int]] = {}
    for node in demo.nodes:
        amqp_ports = {False: node.amqp_port, True: node.amqps_port}
        ports = [(haproxy.AMQP, is_tls, amqp_ports[is_tls]) for is_tls in haproxy.IS_TLS[node.tls.mode]]
        ports += [
            (listener.plugin.name, listener.is_tls, port)
            for listener, port in plugin_ports.with_ports(demo, node)
            if listener.plugin in haproxy.PLUGINS
        ]
        for protocol, is_tls, port in ports:
            listeners.setdefault(haproxy.listener_name(protocol, is_tls=is_tls), {})[_name(node)] = port
    return listeners


def _name(node: NodeState) -> str:
    """Return the member's name without its host, such as `rmq1`."""
    return node.name.partition("@")[0]
