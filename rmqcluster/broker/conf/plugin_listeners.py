"""The bundled plugins that listen on a port, and the keys of rabbitmq.conf that move them. Pure."""

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass

from rmqcluster.broker.conf.operator_conf import ConfSetting


@dataclass(frozen=True, slots=True)
class ListeningPlugin:
    """`name` begins its keys. The ports are RabbitMQ's usual ones."""

    name: str
    title: str
    plain_port: int
    tls_port: int
    is_http: bool = False
    dependents: tuple[str, ...] = ()  # plugins that start it too

    def is_listed(self, enabled: Collection[str]) -> bool:
        return f"rabbitmq_{self.name}" in enabled

    def runs(self, enabled: Collection[str]) -> bool:
        return self.is_listed(enabled) or any(f"rabbitmq_{name}" in enabled for name in self.dependents)

    def stem(self, *, is_tls: bool) -> str:
        """What the keys of this listener begin with."""
        transport = "ssl" if is_tls else "tcp"
        return f"{self.name}.{transport}" if self.is_http else f"{self.name}.listeners.{transport}"

    def own_ports(self, given: Iterable[ConfSetting], *, is_tls: bool) -> list[str]:
        """Those that the operator has chosen, as written; `none` closes the listener."""
        keys = re.escape(self.stem(is_tls=is_tls)) + (r"\.(port|listener)" if self.is_http else r"(\..+)?")
        if not is_tls:
            keys += rf"|{self.name}\.port"  # Web STOMP's older key
        return [setting.value.rpartition(":")[2] for setting in given if re.fullmatch(keys, setting.key)]


MQTT = ListeningPlugin("mqtt", "MQTT", 1883, 8883, dependents=("web_mqtt", "web_mqtt_examples"))
STOMP = ListeningPlugin("stomp", "STOMP", 61613, 61614, dependents=("web_stomp", "web_stomp_examples"))
STREAM = ListeningPlugin("stream", "streams", 5552, 5551, dependents=("stream_management",))
PROMETHEUS = ListeningPlugin("prometheus", "Prometheus", 15692, 15691, is_http=True)
WEB_MQTT = ListeningPlugin("web_mqtt", "Web MQTT", 15675, 15676, is_http=True, dependents=("web_mqtt_examples",))
WEB_STOMP = ListeningPlugin("web_stomp", "Web STOMP", 15674, 15673, is_http=True, dependents=("web_stomp_examples",))
LISTENING_PLUGINS = (MQTT, STOMP, STREAM, PROMETHEUS, WEB_MQTT, WEB_STOMP)


def address_line(plugin: ListeningPlugin, addresses: Iterable[str], *, is_tls: bool) -> str:
    """What `up` prints for a listener."""
    return f"{plugin.title}{' with TLS' if is_tls else ''}:  {'  '.join(addresses)}"
