"""One bounded HTTP request to a management API: a deadline for the whole answer, a limit to its size."""

import http.client
import socket
import threading
from queue import Empty, SimpleQueue

from rmqcluster.config import parse
from rmqcluster.config.settings import Secret
from rmqcluster.errors import BrokerRefused, BrokerUnavailable
from rmqcluster.strict_json import parse_json
from rmqcluster.timed_http import TimedSocket, ask, login

REPLY_BYTES_MAX = 4 * 1024 * 1024
LOOPBACK = "127.0.0.1"


def get_json(
    address: str, path: str, user: str, password: Secret | None, *, deadline_seconds: float, also_accept: int = 200
) -> object:
    """GET `path` at `address` ("host:port"), anonymously without a `password`.

    Raises BrokerRefused (401, 403, 404) or BrokerUnavailable.
    """
    try:
        host, port = parse.address(address)
    except ValueError as allowed:
        raise BrokerUnavailable(f"{address!r} is not a management address; it must be {allowed}") from None
    connection = http.client.HTTPConnection(host, port)
    try:
        connection.sock = TimedSocket(connect(host, port, deadline_seconds), deadline_seconds)
        headers = login(user, password.value) if password is not None else {}
        status, body = ask(connection, "GET", path, headers, REPLY_BYTES_MAX + 1)
    except (OSError, http.client.HTTPException) as error:
        words = str(error) or type(error).__name__
        raise BrokerUnavailable(f"the management API at {host}:{port} did not answer in time: {words}") from error
    if len(body) > REPLY_BYTES_MAX:
        raise BrokerUnavailable(f"the answer of the management API at {address} is larger than 4 MiB")
    if status in (401, 403):
        raise BrokerRefused(f"the broker at {address} does not accept the account {user} (HTTP {status})")
    if status == 404:
        raise BrokerRefused(f"the broker at {address} has no {path} (HTTP 404): management.path_prefix has moved it")
    if status not in (200, also_accept):
        raise BrokerUnavailable(f"the broker at {address} answered {path} with HTTP {status}")
    try:
        return parse_json(body)
    except ValueError as error:
        raise BrokerUnavailable(f"the broker at {address} answered {path} with something that is not JSON") from error


def connect(host: str, port: int, seconds: float) -> socket.socket:
    """To the first address that accepts; at most so long for its name, and for each address. Raises OSError."""
    trouble: OSError = OSError("its name has no address")
    for address in resolved(host, port, seconds):
        try:
            return socket.create_connection(address, seconds)
        except OSError as error:
            trouble = error
    raise trouble


def resolved(host: str, port: int, seconds: float) -> list[tuple[str, int]]:
    """Resolve within a time limit, as the resolver itself may wait long for a dead name server. Raises OSError."""
    if host == LOOPBACK:  # asked all the time, and needs no thread
        return [(host, port)]
    answers: SimpleQueue[list[tuple[str, int]] | OSError] = SimpleQueue()

    def ask() -> None:
        try:
            found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
            answers.put([(str(where[0]), port) for *_, where in found])
        except OSError as error:
            answers.put(error)
        except UnicodeError:
            answers.put(OSError("its name is malformed"))

    threading.Thread(target=ask, name=f"resolve {host}", daemon=True).start()
    try:
        answer = answers.get(timeout=seconds)
    except Empty:
        raise TimeoutError("its name could not be resolved in time") from None
    if isinstance(answer, OSError):
        raise answer
    return answer
