"""The ports inside the stack that have a twin for TLS."""

from typing import NamedTuple


class Twins(NamedTuple):
    plain: int
    tls: int


AMQP_PORTS, CONSOLE_PORTS, REDIS_PORTS = Twins(5672, 5671), Twins(15672, 15671), Twins(6379, 6380)
STREAM_TLS_PORT = 5551
