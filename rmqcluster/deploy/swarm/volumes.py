"""Removes a stack's volumes from one host. It runs in a job there, with access to that host's Docker engine.

Usage: `python3 -m rmqcluster.swarm.volumes STACK`. With `--is-free VOLUME` instead, it removes nothing, and exits with
0 if that volume exists and no running container uses it.

It speaks HTTP to the engine itself, because the image that it runs in has no Docker SDK.
"""

import http.client
import json
import socket
import sys
from urllib.parse import quote

from rmqcluster.base.retry import Retry
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.timed_http import TimedSocket, ask
from rmqcluster.deploy.swarm.facts import SOCKET, STACK_LABEL

ANSWER_SECONDS = 20.0
ANSWER_BYTES_MAX = 16 * 1024 * 1024
IN_USE_SECONDS = 60.0  # containers of a stack that was just removed may still be stopping
POLL_SECONDS = 1.0
IN_USE = 409  # HTTP status
NOT_THERE = 404  # HTTP status
MODULE = "rmqcluster.swarm.volumes"  # this module's released name, which works in the images of every release
IS_FREE = "--is-free"


class _Connection(http.client.HTTPConnection):
    """An HTTP connection to the Docker engine's Unix socket."""

    def connect(self) -> None:
        self.sock = TimedSocket(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM), ANSWER_SECONDS)
        self.sock.connect(SOCKET)


def main(stack: str) -> int:
    """Remove the stack's volumes, retrying while any is in use. Return 0 if none is left on this host, otherwise 1."""
    remaining = _names(stack)

    def remove() -> bool:
        """Try to remove the remaining volumes, and tell whether any of them is still in use."""
        statuses = {name: ask_engine("DELETE", f"/volumes/{quote(name, safe='')}")[0] for name in remaining}
        remaining[:] = [name for name, status in statuses.items() if status >= 300 and status != NOT_THERE]
        return IN_USE in statuses.values()

    Retry(IN_USE_SECONDS, POLL_SECONDS).until_gone(remove)
    for name in remaining:
        sys.stderr.write(f"{name} could not be removed\n")
    return int(bool(remaining))


def is_free(volume: str) -> bool:
    """Tell whether the volume exists, and no running container uses it."""
    if ask_engine("GET", f"/volumes/{quote(volume, safe='')}")[0] != http.client.OK:
        return False
    status, body = ask_engine("GET", f"/containers/json?filters={quote(json.dumps({'volume': [volume]}))}")
    return status == http.client.OK and parse_json(body) == []


def _names(stack: str) -> list[str]:
    """Return the names of the stack's volumes on this host."""
    filters = quote(json.dumps({"label": [f"{STACK_LABEL}={stack}"]}))
    status, body = ask_engine("GET", f"/volumes?filters={filters}")
    if status != http.client.OK:
        raise SystemExit(f"the engine answered HTTP {status}")
    return [volume["Name"] for volume in parse_json(body).get("Volumes") or ()]


def ask_engine(method: str, path: str) -> tuple[int, bytes]:
    """Send a request to this host's Docker engine, and return the HTTP status and the body."""
    return ask(_Connection("localhost"), method, path, most_bytes=ANSWER_BYTES_MAX)


if __name__ == "__main__":
    sys.exit(int(not is_free(sys.argv[2])) if sys.argv[1] == IS_FREE else main(sys.argv[1]))
