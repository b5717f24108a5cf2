"""`python3 -m rmqcluster.swarm.volumes STACK` beside one host's engine: removes the stack's volumes there.

With `--is-free VOLUME` it only tells by its exit code whether that volume exists and is unused.
It runs inside the image, which has no Docker SDK.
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
IN_USE = 409
NOT_THERE = 404
MODULE = "rmqcluster.swarm.volumes"  # its released name, which every image knows
IS_FREE = "--is-free"


class _Connection(http.client.HTTPConnection):
    def connect(self) -> None:
        self.sock = TimedSocket(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM), ANSWER_SECONDS)
        self.sock.connect(SOCKET)


def main(stack: str) -> int:
    """0: none is left on this host."""
    left = _names(stack)

    def remove() -> bool:
        """Is one of them still in use?"""
        states = {name: ask_engine("DELETE", f"/volumes/{quote(name, safe='')}")[0] for name in left}
        left[:] = [name for name, state in states.items() if state >= 300 and state != NOT_THERE]
        return IN_USE in states.values()

    Retry(IN_USE_SECONDS, POLL_SECONDS).until_gone(remove)
    for name in left:
        sys.stderr.write(f"{name} could not be removed\n")
    return int(bool(left))


def is_free(volume: str) -> bool:
    if ask_engine("GET", f"/volumes/{quote(volume, safe='')}")[0] != http.client.OK:
        return False
    state, users = ask_engine("GET", f"/containers/json?filters={quote(json.dumps({'volume': [volume]}))}")
    return state == http.client.OK and parse_json(users) == []


def _names(stack: str) -> list[str]:
    filters = quote(json.dumps({"label": [f"{STACK_LABEL}={stack}"]}))
    state, body = ask_engine("GET", f"/volumes?filters={filters}")
    if state != http.client.OK:
        raise SystemExit(f"the engine answered HTTP {state}")
    return [one["Name"] for one in parse_json(body).get("Volumes") or ()]


def ask_engine(method: str, path: str) -> tuple[int, bytes]:
    return ask(_Connection("localhost"), method, path, most_bytes=ANSWER_BYTES_MAX)


if __name__ == "__main__":
    sys.exit(int(not is_free(sys.argv[2])) if sys.argv[1] == IS_FREE else main(sys.argv[1]))
