"""Assigns loopback ports to the listeners of plugins, such as MQTT, on each member of the demo.

The members share one host, so they cannot all use a plugin's usual port.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from rmqcluster.base.config.settings import Paths, TlsMode
from rmqcluster.broker.conf import operator_conf, plugins
from rmqcluster.broker.conf.plugin_listeners import LISTENING_PLUGINS, ListeningPlugin, address_line
from rmqcluster.deploy.demo import setups
from rmqcluster.deploy.demo.state import HOST, DemoState, NodeState
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.errors import ConfigurationError

# Both paths are relative to a member's directory. FILE is generated from the other files at each start, so the
# pattern OTHER_FILES must not match it.
FILE = "conf.d/55-plugin-ports.generated"
OTHER_FILES = "conf.d/*.conf"
# The listeners that a plugin has in each mode: True is the one with TLS, and False the plain one.
_IS_TLS = {TlsMode.OFF: (False,), TlsMode.BOTH: (True, False), TlsMode.ONLY: (True,)}


@dataclass(frozen=True, slots=True)
class _Listener:
    """A plugin's plain or TLS listener."""

    plugin: ListeningPlugin
    is_tls: bool
    own_address: str | None  # the IP address that the user has configured, for a plugin that serves HTTP

    @property
    def stem(self) -> str:
        """The prefix that this listener's keys in `rabbitmq.conf` share."""
        return self.plugin.stem(is_tls=self.is_tls)


def assigned(demo: DemoState, node: NodeState) -> NodeState:
    """Return the member with a port for each listener that it will start with.

    It keeps the ports that it has, including those of plugins that have been disabled.
    """
    missing = [listener.stem for listener in _listeners(demo, node) if listener.stem not in node.plugin_ports]
    if not missing:
        return node
    new_ports = dict(zip(missing, free_ports(len(missing), demo.ports()), strict=True))
    return replace(node, plugin_ports={**node.plugin_ports, **new_ports})


def configuration(demo: DemoState, node: NodeState) -> str:
    """Return the content of the member's FILE, which puts each listener on its assigned port."""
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
    """Return a line to print for each kind of listener, with its address on every member."""
    addresses: dict[tuple[ListeningPlugin, bool], list[str]] = {}
    for node in demo.nodes:
        for listener, port in with_ports(demo, node):
            address = f"{listener.own_address or HOST}:{port}"
            addresses.setdefault((listener.plugin, listener.is_tls), []).append(address)
    return [
        address_line(plugin, member_addresses, is_tls=is_tls)
        for (plugin, is_tls), member_addresses in addresses.items()
    ]


def with_ports(demo: DemoState, node: NodeState) -> list[tuple[_Listener, int]]:
    """Return the member's listeners with their assigned ports. A member that an earlier release started has none."""
    ports = node.plugin_ports
    return [(listener, ports[listener.stem]) for listener in _listeners(demo, node) if listener.stem in ports]


def own_settings(demo: DemoState, node: NodeState) -> Sequence[operator_conf.ConfSetting]:
    """Return the member's settings, without those that are generated at each start. Raises ConfigurationError."""
    main_file = demo.files_directory(node) / "rabbitmq.conf"
    return operator_conf.read(Paths(config_file=main_file, config_files=demo.node_directory(node.number) / OTHER_FILES))


def _listeners(demo: DemoState, node: NodeState) -> Iterator[_Listener]:
    """Yield the listeners of the member's enabled plugins, except those for which the user has configured a port."""
    try:
        enabled_plugins = plugins.listed(demo.files_directory(node) / setups.PLUGINS)
        user_settings = own_settings(demo, node)
    except ConfigurationError:
        return  # the supervisor refuses such a file, and says why
    for plugin in LISTENING_PLUGINS:
        for is_tls in _IS_TLS[node.tls.mode]:
            if plugin.runs(enabled_plugins) and not plugin.own_ports(user_settings, is_tls=is_tls):
                address = operator_conf.find(user_settings, f"{plugin.stem(is_tls=is_tls)}.ip")
                yield _Listener(plugin, is_tls, address.value if address else None)
