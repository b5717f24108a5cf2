"""Finds free TCP ports for everything that the demo starts."""

import random
import socket
from collections.abc import Collection
from itertools import islice

FIRST_PORT = 20000
LAST_PORT = 32000  # below the range from which the kernel takes ports for outgoing connections

# The ports that this process has handed out. They are not used again, because the port of a server that is still
# booting, or was killed, looks free.
_given: set[int] = set()


def free_ports(count: int, taken: Collection[int] = ()) -> list[int]:
    """Return `count` random ports that are free on all IPv4 addresses, not in `taken`, and not returned before.

    Raises OSError if there are too few.
    """
    candidates = [port for port in range(FIRST_PORT, LAST_PORT + 1) if port not in _given and port not in taken]
    random.Random().shuffle(candidates)
    ports = list(islice(filter(_is_free, candidates), count))
    if len(ports) < count:
        raise OSError(f"found {len(ports)} of {count} free ports between {FIRST_PORT} and {LAST_PORT}")
    _given.update(ports)
    return ports


def _is_free(port: int) -> bool:
    with socket.socket() as listener:
        try:
            listener.bind(("", port))
        except OSError:
            return False
    return True
