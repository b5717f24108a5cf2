"""The standard ports of the stack's services, each with its counterpart for TLS."""

from typing import NamedTuple


class Twins(NamedTuple):
    """A plain port, and the TLS port of the same protocol."""

    plain: int
    tls: int


AMQP_PORTS = Twins(5672, 5671)
CONSOLE_PORTS = Twins(15672, 15671)  # RabbitMQ's management UI
REDIS_PORTS = Twins(6379, 6380)
STREAM_TLS_PORT = 5551
