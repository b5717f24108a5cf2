"""The container's HEALTHCHECK: is the supervisor's loop alive? Imports only a socket, to be cheap.

It asks /livez of the supervisor in the same container, which is green while the member waits, boots or is held:
restarting the container would help none of these. Only the environment is read, not `.env`.
Swarm kills an unhealthy container, broker included, so the check waits for a supervisor that is only slow.
"""

import socket
import sys
import time
from collections.abc import Mapping

DEADLINE_SECONDS = 25.0
RETRY_SECONDS = 1.0
DEFAULT_PORT = 15680
REQUEST = b"GET /livez HTTP/1.0\r\nHost: localhost\r\n\r\n"
EVERY_ADDRESS = ("", "0.0.0.0", "::", "[::]")  # noqa: S104 - compared with, never bound


class NotAliveYet(Exception):
    """The supervisor listens, but has not shown a recent turn of its loop."""


def check(environ: Mapping[str, str]) -> int:
    """0 if the loop is alive, 1 otherwise, and one line that says which. Waits `DEADLINE_SECONDS` at most."""
    bind = environ.get("RMQCLUSTER_HTTP_BIND", "").strip()
    host = "127.0.0.1" if bind in EVERY_ADDRESS else bind.strip("[]")
    given = environ.get("RMQCLUSTER_HTTP_PORT", "").strip()
    if given and not (given.isascii() and given.isdigit() and 0 < int(given) < 65536):
        return _answer(1, f"RMQCLUSTER_HTTP_PORT is {given!r}: it must be a port number")
    port = int(given or DEFAULT_PORT)
    deadline = time.monotonic() + DEADLINE_SECONDS
    try:
        try:
            return _answer(0, _alive(host, port, deadline))
        except NotAliveYet:
            from rmqcluster.base.retry import Retry  # too heavy for the usual case

            patiently = Retry(deadline - time.monotonic() - RETRY_SECONDS, RETRY_SECONDS, (NotAliveYet,))
            return _answer(0, patiently.call(lambda: _alive(host, port, deadline)))
    except NotAliveYet as error:
        return _answer(1, str(error))
    except OSError as error:
        return _answer(1, f"the supervisor does not answer on {host}:{port}: {error}")


def _alive(host: str, port: int, deadline: float) -> str:
    """The first line of a good answer. Raises NotAliveYet or OSError."""
    try:
        status, _, body = _ask(host, port, deadline).partition(b"\r\n\r\n")
    except (ConnectionResetError, BrokenPipeError):  # the server cuts connections that last too long
        status = body = b""
    words = body.decode("ascii", "replace").strip().split("\n", 1)[0] or f"no answer from {host}:{port}"
    if status.split(b" ", 2)[1:2] != [b"200"]:
        raise NotAliveYet(words)
    return words


def _ask(host: str, port: int, deadline: float) -> bytes:
    with socket.create_connection((host, port), max(0.001, deadline - time.monotonic())) as connection:
        connection.sendall(REQUEST)
        answer = b""
        while len(answer) < 4096:
            connection.settimeout(max(0.001, deadline - time.monotonic()))
            part = connection.recv(4096)
            if not part:
                break
            answer += part
        return answer


def _answer(code: int, words: str) -> int:
    sys.stdout.write(words + "\n")
    return code
