"""Probes a TCP port with small and large packets. The other host's kernel answers them, however busy its programs are.

A small probe is a SYN. Its connection is reset before the handshake's last packet, so the server never sees it. A large
probe is one full segment on a new connection, and has passed once it is acknowledged. Linux only.
"""

import errno
import select
import socket
import struct
import time
from bisect import bisect_left
from contextlib import ExitStack

PROBE_SECONDS = 0.9  # the kernel repeats a SYN after a second, which would hide its loss
# The start of a TLS record of 16 kB, and for Erlang without TLS that of a packet of 5,635 bytes. With no line break,
# it is incomplete for HTTP and Redis too. So every server waits for more, and has nothing to complain of.
_PAYLOAD = b"\x16\x03\x01\x3f\xff".ljust(5000, b" ")
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)
_TCP_INFO = struct.Struct("24xI40xI")  # tcpi_unacked, and tcpi_rtt in microseconds
_PATH_MTU = struct.Struct("60xI")  # tcpi_pmtu
_SMALLEST_PAYLOAD = 500  # fits the 576 bytes that every IP network carries
_RESEND_SECONDS = 0.3  # within this time, the kernel repeats a segment that was lost by chance
_UNREACHABLE = (errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EHOSTDOWN, errno.ENETDOWN, errno.EPERM, errno.EACCES)


def probe(
    address: str, port: int, count: int, *, large_port: int, must_listen: bool
) -> tuple[list[float], float | None, bool]:
    """Send `count` small probes to `port` of an IP address, and a large one to `large_port`.

    Returns the round trips of the small probes that were answered, that of the large one, and whether the large one was
    lost. A refusal is an answer unless `must_listen` is set. Raises OSError if this machine cannot send probes.
    """
    with ExitStack() as stack:
        began_at = time.monotonic()
        small = [_begin(stack, address, port) for _ in range(count)]
        large = _begin(stack, address, large_port)
        pending = {connection.fileno(): connection for connection in (*small, large) if connection is not None}
        poller = select.poll()
        for descriptor in pending:
            poller.register(descriptor, select.POLLOUT)
        round_trips = []
        carrier = None
        while pending and (events := poller.poll(max(0.0, 1000 * (began_at + PROBE_SECONDS - time.monotonic())))):
            for descriptor, _ in events:
                poller.unregister(descriptor)
                connection = pending.pop(descriptor)
                error = connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                if connection is large:
                    carrier = None if error else _send_large(connection)
                    continue
                if not error:
                    round_trips.append(_info(connection)[1])
                elif error == errno.ECONNREFUSED and not must_listen:
                    round_trips.append(time.monotonic() - began_at)
                connection.close()
        for connection in pending.values():
            connection.close()
        large_seconds = None if carrier is None else _await_acknowledgement(*carrier)
        return round_trips, large_seconds, carrier is not None and large_seconds is None


def largest_packet(address: str, port: int) -> int | None:
    """Return the size of the largest IP packet that reaches a listening port, or None if the size makes no difference.

    Raises OSError.
    """
    with _connect(address, port) as connection:
        full_payload = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)
        (mtu,) = _PATH_MTU.unpack(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _PATH_MTU.size))

    def is_lost(payload_bytes: int) -> bool:
        with _connect(address, port) as carrier:
            carrier.send(_PAYLOAD[:payload_bytes])
            deadline = time.monotonic() + _RESEND_SECONDS + 4 * _info(carrier)[1]
            return _await_acknowledgement(carrier, deadline) is None

    payloads = range(_SMALLEST_PAYLOAD, min(full_payload, len(_PAYLOAD)) + 1)
    first_lost = bisect_left(payloads, True, key=is_lost)
    header_bytes = mtu - full_payload
    return payloads[first_lost - 1] + header_bytes if 0 < first_lost < len(payloads) else None


def _connect(address: str, port: int) -> socket.socket:
    connection = socket.create_connection((address, port), 2 * PROBE_SECONDS)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
    return connection


def _begin(stack: ExitStack, address: str, port: int) -> socket.socket | None:
    """Send a SYN, and return its socket. Returns None if no route leads there."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    connection = stack.enter_context(socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK))
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)  # holds back the handshake's last packet
    error = connection.connect_ex((address, port))
    if error in _UNREACHABLE:
        return None
    if error not in (0, errno.EINPROGRESS):
        raise OSError(error, f"{address} cannot be probed")
    return connection


def _send_large(connection: socket.socket) -> tuple[socket.socket, float] | None:
    """Send one full segment, and return the connection with the deadline. Returns None if it was reset meanwhile."""
    try:
        connection.send(_PAYLOAD[: connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)])
    except ConnectionError:
        return None
    return connection, time.monotonic() + PROBE_SECONDS


def _await_acknowledgement(connection: socket.socket, deadline: float) -> float | None:
    """Return the connection's round trip once all that was sent is acknowledged, or None at the deadline."""
    pause_seconds = 0.002
    while True:
        seconds_left = deadline - time.monotonic()
        unacknowledged, seconds = _info(connection)
        if not unacknowledged:
            return seconds
        if seconds_left <= 0:
            return None
        select.poll().poll(1000 * min(pause_seconds, seconds_left))  # no event reports an acknowledgement
        pause_seconds *= 4


def _info(connection: socket.socket) -> tuple[int, float]:
    """Return the number of unacknowledged segments, and the round trip as the kernel has timed it."""
    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    unacknowledged, microseconds = _TCP_INFO.unpack(info)
    return unacknowledged, microseconds / 1e6
