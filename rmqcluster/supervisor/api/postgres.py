"""Checks whether PostgreSQL accepts connections, without a driver or a password.

It sends the startup message of PostgreSQL's wire protocol, and looks only at the first reply.
"""

import struct
from collections.abc import Mapping

from rmqcluster.base.timed_http import connect
from rmqcluster.cluster.core.task_health import HEALTHY, NOT_CONFIGURED

USER = b"user\0rmqcluster\0\0"
STARTUP = struct.pack("!ii", 8 + len(USER), 3 << 16) + USER  # the message's length, protocol version 3.0, and the user
NOT_NOW = b"C57P03\0"  # the error code cannot_connect_now: the server is starting, recovering or stopping
DEADLINE_SECONDS = 2.0


def postgres_word(environ: Mapping[str, str]) -> str:
    """Probe the server at POSTGRES_HOST and POSTGRES_PORT, and return a short description of its state.

    That is "healthy", "not configured" if POSTGRES_HOST is not set, or what is wrong.
    """
    host = environ.get("POSTGRES_HOST", "")
    port = environ.get("POSTGRES_PORT", "") or "5432"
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
    # A request to authenticate (R) and any other error (E), such as an unknown user, both show a working server.
    return HEALTHY if answer[:1] in (b"R", b"E") else "unhealthy (it does not speak PostgreSQL's protocol)"
