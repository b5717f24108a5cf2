"""Lists the bundled plugins that listen on a port, with the keys of rabbitmq.conf that set it. The code is pure."""

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass

from rmqcluster.broker.conf.operator_conf import ConfSetting


@dataclass(frozen=True, slots=True)
class ListeningPlugin:
    """A plugin that listens on a port, with RabbitMQ's default ports for it."""

    name: str  # the plugin's name without `rabbitmq_`, which is also the first part of its keys
    title: str  # its name in messages
    plain_port: int
    tls_port: int
    is_http: bool = False
    dependents: tuple[str, ...] = ()  # the plugins that depend on this one, and so start it too

    def is_listed(self, enabled: Collection[str]) -> bool:
        """Tell whether this plugin itself is among the `enabled` plugins."""
        return f"rabbitmq_{self.name}" in enabled

    def runs(self, enabled: Collection[str]) -> bool:
        """Tell whether this plugin runs, because it or a plugin that depends on it is enabled."""
        return self.is_listed(enabled) or any(f"rabbitmq_{name}" in enabled for name in self.dependents)

    def stem(self, *, is_tls: bool) -> str:
        """Return the prefix of the keys for its plain or its TLS listener, such as `mqtt.listeners.tcp`."""
        transport = "ssl" if is_tls else "tcp"
        return f"{self.name}.{transport}" if self.is_http else f"{self.name}.listeners.{transport}"

    def own_ports(self, given: Iterable[ConfSetting], *, is_tls: bool) -> list[str]:
        """Return the ports that the operator's settings, `given`, choose for its plain or its TLS listener.

        They are returned as text, because the value may also be `none`, which closes the listener.
        """
        key_pattern = re.escape(self.stem(is_tls=is_tls)) + (r"\.(port|listener)" if self.is_http else r"(\..+)?")
        if not is_tls:
            key_pattern += rf"|{self.name}\.port"  # Web STOMP's older key
        return [setting.value.rpartition(":")[2] for setting in given if re.fullmatch(key_pattern, setting.key)]


MQTT = ListeningPlugin("mqtt", "MQTT", 1883, 8883, dependents=("web_mqtt", "web_mqtt_examples"))
STOMP = ListeningPlugin("stomp", "STOMP", 61613, 61614, dependents=("web_stomp", "web_stomp_examples"))
STREAM = ListeningPlugin("stream", "streams", 5552, 5551, dependents=("stream_management",))
PROMETHEUS = ListeningPlugin("prometheus", "Prometheus", 15692, 15691, is_http=True)
WEB_MQTT = ListeningPlugin("web_mqtt", "Web MQTT", 15675, 15676, is_http=True, dependents=("web_mqtt_examples",))
WEB_STOMP = ListeningPlugin("web_stomp", "Web STOMP", 15674, 15673, is_http=True, dependents=("web_stomp_examples",))
LISTENING_PLUGINS = (MQTT, STOMP, STREAM, PROMETHEUS, WEB_MQTT, WEB_STOMP)


def address_line(plugin: ListeningPlugin, addresses: Iterable[str], *, is_tls: bool) -> str:
    """Return the line with which `ui` shows the addresses of one of a plugin's listeners."""
    return f"{plugin.title}{' with TLS' if is_tls else ''}:  {'  '.join(addresses)}"
