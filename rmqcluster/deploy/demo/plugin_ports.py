"""Ports on loopback for the plugins that listen: the members share one host, so they cannot all have the usual ones."""

from collections.abc import Iterator
from dataclasses import dataclass, replace

from rmqcluster.base.config.settings import Paths, TlsMode
from rmqcluster.broker.conf import operator_conf, plugins
from rmqcluster.broker.conf.plugin_listeners import LISTENING_PLUGINS, ListeningPlugin, address_line
from rmqcluster.deploy.demo import setups
from rmqcluster.deploy.demo.state import HOST, DemoState, NodeState
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.errors import ConfigurationError

# Both in a member's directory. The file is derived from the others at each start, so their pattern must not match it.
FILE = "conf.d/55-plugin-ports.generated"
OTHER_FILES = "conf.d/*.conf"
_IS_TLS = {TlsMode.OFF: (False,), TlsMode.BOTH: (True, False), TlsMode.ONLY: (True,)}


@dataclass(frozen=True, slots=True)
class _Listener:
    plugin: ListeningPlugin
    is_tls: bool
    own_address: str | None  # that the user has given an HTTP server

    @property
    def stem(self) -> str:
        return self.plugin.stem(is_tls=self.is_tls)


def assigned(demo: DemoState, node: NodeState) -> NodeState:
    """With a port for each listener that it starts with. It keeps those of plugins that were disabled."""
    missing = [listener.stem for listener in _listeners(demo, node) if listener.stem not in node.plugin_ports]
    if not missing:
        return node
    new_ports = dict(zip(missing, free_ports(len(missing), demo.ports()), strict=True))
    return replace(node, plugin_ports={**node.plugin_ports, **new_ports})


def configuration(demo: DemoState, node: NodeState) -> str:
    lines = []
    for listener, port in with_ports(demo, node):
        if not listener.plugin.is_http:
            lines.append(f"{listener.stem}.default = {HOST}:{port}\n")
            continue
        lines.append(f"{listener.stem}.port = {port}\n")
        if listener.own_address is None:
            lines.append(f"{listener.stem}.ip = {HOST}\n")
    return "".join(lines)


def address_lines(demo: DemoState) -> list[str]:
    """One for each kind of listener, with its address on each member."""
    addresses: dict[tuple[ListeningPlugin, bool], list[str]] = {}
    for node in demo.nodes:
        for listener, port in with_ports(demo, node):
            address = f"{listener.own_address or HOST}:{port}"
            addresses.setdefault((listener.plugin, listener.is_tls), []).append(address)
    return [address_line(plugin, places, is_tls=is_tls) for (plugin, is_tls), places in addresses.items()]


def with_ports(demo: DemoState, node: NodeState) -> list[tuple[_Listener, int]]:
    """A member that an earlier release started has none."""
    ports = node.plugin_ports
    return [(listener, ports[listener.stem]) for listener in _listeners(demo, node) if listener.stem in ports]


def _listeners(demo: DemoState, node: NodeState) -> Iterator[_Listener]:
    """Those for which the user has chosen no port."""
    directory = demo.files_directory(node)
    paths = Paths(config_file=directory / "rabbitmq.conf", config_files=demo.node_directory(node.number) / OTHER_FILES)
    try:
        enabled = plugins.listed(directory / setups.PLUGINS)
        given = operator_conf.read(paths)
    except ConfigurationError:
        return  # the supervisor refuses such a file, and says why
    for plugin in LISTENING_PLUGINS:
        for is_tls in _IS_TLS[node.tls.mode]:
            if plugin.runs(enabled) and not plugin.own_ports(given, is_tls=is_tls):
                address = operator_conf.find(given, f"{plugin.stem(is_tls=is_tls)}.ip")
                yield _Listener(plugin, is_tls, address.value if address else None)
