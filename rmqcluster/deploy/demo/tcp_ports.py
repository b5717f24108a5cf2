"""Free ports on loopback for everything that the demo starts."""

import random
import socket
from collections.abc import Collection
from itertools import islice

FIRST_PORT = 20000
LAST_PORT = 32000  # below the range from which the kernel takes ports for outgoing connections

_given: set[int] = set()  # the port of a server that still boots, or was killed, looks free


def free_ports(count: int, taken: Collection[int] = ()) -> list[int]:
    """`count` ports that are free on all addresses, and new to this process. Raises OSError if there are too few."""
    unused = [port for port in range(FIRST_PORT, LAST_PORT + 1) if port not in _given and port not in taken]
    random.Random().shuffle(unused)
    found = list(islice(filter(_is_free, unused), count))
    if len(found) < count:
        raise OSError(f"found {len(found)} of {count} free ports between {FIRST_PORT} and {LAST_PORT}")
    _given.update(found)
    return found


def _is_free(port: int) -> bool:
    with socket.socket() as listener:
        try:
            listener.bind(("", port))
        except OSError:
            return False
    return True
