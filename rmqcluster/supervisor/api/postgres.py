"""Does PostgreSQL accept connections? Sends the first message of its wire protocol, without a password."""

import struct
from collections.abc import Mapping

from rmqcluster.base.timed_http import connect
from rmqcluster.cluster.core.task_health import HEALTHY, NOT_CONFIGURED

USER = b"user\0rmqcluster\0\0"
STARTUP = struct.pack("!ii", 8 + len(USER), 3 << 16) + USER  # length, protocol 3.0
NOT_NOW = b"C57P03\0"  # cannot_connect_now: it is starting, recovering or stopping
DEADLINE_SECONDS = 2.0
WELL = (HEALTHY, NOT_CONFIGURED)


def postgres_word(environ: Mapping[str, str]) -> str:
    """`healthy`, `not configured` (no POSTGRES_HOST in the environment), or what is wrong."""
    host, port = environ.get("POSTGRES_HOST", ""), environ.get("POSTGRES_PORT", "") or "5432"
    if not host:
        return NOT_CONFIGURED
    if not (port.isascii() and port.isdigit() and 0 < int(port) < 65536):
        return "unknown (POSTGRES_PORT is not a port)"
    try:
        with connect(host, int(port), DEADLINE_SECONDS) as connection:
            connection.sendall(STARTUP)
            answer = connection.recv(1024)
    except OSError as error:
        return f"unreachable ({error})"
    if NOT_NOW in answer:
        return "starting"
    return HEALTHY if answer[:1] in (b"R", b"E") else "unhealthy (it does not speak PostgreSQL's protocol)"
