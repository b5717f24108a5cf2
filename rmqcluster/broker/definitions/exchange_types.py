"""The exchange types and plugins that RabbitMQ 3.13 to 4.3 ship, and what each type's routing depends on. Pure.

A conversion binds a queue anew, and uses this to tell whether that changes where messages go.
"""

from collections.abc import Iterable, Mapping
from enum import Enum, auto

from rmqcluster.cluster.core.versions import is_older

DELAYED = "x-delayed-message"  # Not shipped, but common. It holds messages back, and then routes like another type.
# RabbitMQ itself publishes to these exchanges.
OF_THE_BROKER = frozenset({"amq.rabbitmq.event", "amq.rabbitmq.log", "amq.rabbitmq.trace"})


class Routing(Enum):
    """What decides where an exchange routes a message, apart from the message itself."""

    BINDINGS = auto()  # only the bindings, in whatever order they were made
    RING = auto()  # a stored ring, to which each destination was appended when it was first bound
    POSITION = auto()  # a destination's position among the bindings; see `sorts_destinations`
    HISTORY = auto()  # the bindings; the exchange also stores its last messages, and sends them to a newly bound queue
    SELECTORS = auto()  # the selector that was bound last, among bindings with the same key and destination
    LOCAL_CLASSIC = auto()  # the publisher's member; only classic queues can be bound
    UNKNOWN = auto()


_ROUTING = {
    **dict.fromkeys(("direct", "fanout", "topic", "headers", "x-random", "x-federation-upstream"), Routing.BINDINGS),
    "x-consistent-hash": Routing.RING,
    "x-modulus-hash": Routing.POSITION,
    "x-recent-history": Routing.HISTORY,
    "x-jms-topic": Routing.SELECTORS,
    "x-local-random": Routing.LOCAL_CLASSIC,
}
_SHIPPED_PLUGINS = frozenset(
    f"rabbitmq_{name}"
    for name in (
        *("amqp1_0", "amqp_client", "aws", "event_exchange", "management", "management_agent", "mqtt", "prometheus"),
        *("sharding", "stomp", "top", "tracing", "trust_store", "web_dispatch", "auth_mechanism_ssl"),
        *(f"auth_backend_{name}" for name in ("cache", "http", "internal_loopback", "ldap", "oauth2")),
        *(f"{name}_exchange" for name in ("consistent_hash", "jms_topic", "random", "recent_history")),
        *("federation", "exchange_federation", "queue_federation"),
        *(f"federation_{name}" for name in ("common", "management", "prometheus")),
        *(f"peer_discovery_{name}" for name in ("aws", "common", "consul", "etcd", "k8s")),
        *("shovel", "shovel_management", "shovel_prometheus", "stream", "stream_common", "stream_management"),
        *("web_mqtt", "web_mqtt_examples", "web_stomp", "web_stomp_examples"),
    )
) | {"amqp_client", "amqp10_client", "amqp10_common", "oauth2_client"}


def routing(exchange_type: str, arguments: Mapping[str, object]) -> Routing:
    """Return how an exchange of this type routes. A delayed exchange routes like the type in its arguments."""
    routes_like = str(arguments.get("x-delayed-type")) if exchange_type == DELAYED else exchange_type
    return _ROUTING.get(routes_like, Routing.UNKNOWN)


def sorts_destinations(version: str, has_khepri: bool | None) -> bool:
    """Tell whether an x-modulus-hash exchange is known to sort its destinations.

    It does from RabbitMQ 4.3 on, and before that with Mnesia. `has_khepri` is None if the metadata store is unknown,
    which gives the same answer as Khepri. Without sorting, each member numbers the destinations in the order in which
    it learnt of them.
    """
    return not is_older(version, "4.3.0") or has_khepri is False


def unknown_plugins(enabled: Iterable[str]) -> list[str]:
    """Return those of the enabled plugins that RabbitMQ does not ship."""
    return sorted(set(enabled) - _SHIPPED_PLUGINS)
