"""A relay that delays Ethernet frames, for kernels without netem.

It is a tap device on the network's bridge. Each machine has a second link address, its detour, which leads here.
"""

import fcntl
import os
import select
import struct
import threading
import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

DIRECT = bytes([2, 0, 0, 0, 0])  # a link address is one of these, and a byte for the machine
DETOUR = bytes([2, 0, 0, 0, 1])
TUNSETIFF = 0x400454CA
IFF_TAP = 0x0002
IFF_NO_PI = 0x1000
FRAME_BYTES_MAX = 65536


@contextmanager
def delaying_tap(name: str, seconds: float) -> Iterator[None]:
    """Create a tap device for the time of the block, and pass on what is sent to a detour after this delay."""
    is_over = threading.Event()
    with open("/dev/net/tun", "r+b", buffering=0) as tap, ThreadPoolExecutor() as pool:
        fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI))
        relaying = pool.submit(_relay, tap.fileno(), seconds, is_over)
        try:
            yield
        finally:
            is_over.set()
            relaying.result()


def _relay(tap: int, seconds: float, is_over: threading.Event) -> None:
    waiting: deque[tuple[float, bytes]] = deque()
    while not is_over.is_set():
        timeout = max(0.0, waiting[0][0] - time.monotonic()) if waiting else seconds
        if select.select([tap], [], [], timeout)[0]:
            frame = os.read(tap, FRAME_BYTES_MAX)
            if frame.startswith(DETOUR):
                # With the real sender's address, the bridge would learn that this machine is behind the tap.
                waiting.append((time.monotonic() + seconds, DIRECT + frame[5:6] + DETOUR + frame[11:]))
        while waiting and waiting[0][0] <= time.monotonic():
            os.write(tap, waiting.popleft()[1])
