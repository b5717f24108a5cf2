"""The container's HEALTHCHECK, which asks whether the supervisor's loop is alive.

It requests /livez from the supervisor in the same container. That also succeeds while the member waits, boots or is
held, because restarting the container would help in none of these cases. Swarm kills an unhealthy container, broker
included, so the check waits for a supervisor that is only slow.

It runs every few seconds, so it imports very little, and reads only the environment, not `.env`.
"""

import socket
import sys
import time
from collections.abc import Mapping

DEADLINE_SECONDS = 25.0
RETRY_SECONDS = 1.0
DEFAULT_PORT = 15680
REQUEST = b"GET /livez HTTP/1.0\r\nHost: localhost\r\n\r\n"
EVERY_ADDRESS = ("", "0.0.0.0", "::", "[::]")  # noqa: S104 - only compared with the setting, never bound


class NotAliveYet(Exception):
    """The supervisor accepts connections, but has not confirmed that its loop ran recently."""


def check(environ: Mapping[str, str]) -> int:
    """Print one line about the supervisor's loop, and return the exit code: 0 if it is alive, and otherwise 1.

    A supervisor that accepts connections gets up to `DEADLINE_SECONDS`. A refused connection fails the check at once.
    """
    bind = environ.get("RMQCLUSTER_HTTP_BIND", "").strip()
    host = "127.0.0.1" if bind in EVERY_ADDRESS else bind.strip("[]")
    port_text = environ.get("RMQCLUSTER_HTTP_PORT", "").strip()
    if port_text and not (port_text.isascii() and port_text.isdigit() and 0 < int(port_text) < 65536):
        return _answer(1, f"RMQCLUSTER_HTTP_PORT is {port_text!r}: it must be a port number")
    port = int(port_text or DEFAULT_PORT)
    deadline = time.monotonic() + DEADLINE_SECONDS
    try:
        try:
            return _answer(0, _alive(host, port, deadline))
        except NotAliveYet:
            from rmqcluster.base.retry import Retry  # imported late, because the usual case does not need it

            retry = Retry(deadline - time.monotonic() - RETRY_SECONDS, RETRY_SECONDS, (NotAliveYet,))
            return _answer(0, retry.call(lambda: _alive(host, port, deadline)))
    except NotAliveYet as error:
        return _answer(1, str(error))
    except OSError as error:
        return _answer(1, f"the supervisor does not answer on {host}:{port}: {error}")


def _alive(host: str, port: int, deadline: float) -> str:
    """Request /livez once, and return the first line of the response's body.

    Raises NotAliveYet unless the status is 200, and OSError if the request fails.
    """
    try:
        head, _, body = _ask(host, port, deadline).partition(b"\r\n\r\n")
    except (ConnectionResetError, BrokenPipeError):  # the server cuts connections that last too long
        head = body = b""
    first_line = body.decode("ascii", "replace").strip().split("\n", 1)[0] or f"no answer from {host}:{port}"
    if head.split(b" ", 2)[1:2] != [b"200"]:
        raise NotAliveYet(first_line)
    return first_line


def _ask(host: str, port: int, deadline: float) -> bytes:
    """Send the request, and return the raw response. Reading stops after about 4 KiB."""
    with socket.create_connection((host, port), max(0.001, deadline - time.monotonic())) as connection:
        connection.sendall(REQUEST)
        response = b""
        while len(response) < 4096:
            connection.settimeout(max(0.001, deadline - time.monotonic()))
            chunk = connection.recv(4096)
            if not chunk:
                break
            response += chunk
        return response


def _answer(code: int, message: str) -> int:
    """Print the message, and return `code`."""
    sys.stdout.write(message + "\n")
    return code
