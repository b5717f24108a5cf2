"""Finds out from a TCP connection whether a response has reached its client.

A write proves nothing: it also succeeds if the client has given up, or if the network loses the response.
"""

import fcntl
import select
import socket
import termios
from collections.abc import Callable
from contextlib import suppress

CLOSE_SECONDS = 1.0  # a proxy that has its response closes at once, and one that times out does so later than this


def deliver(connection: socket.socket, send: Callable[[], None]) -> bool:
    """Call `send`, and tell whether the client received the response while it was still waiting for it."""
    was_waiting = not _closes_within(connection, 0.0)
    with suppress(ConnectionError):  # A proxy needs only the status line, and may close before the body is written.
        send()
    return was_waiting and (_closes_within(connection, CLOSE_SECONDS) or _is_all_acknowledged(connection))


def _closes_within(connection: socket.socket, seconds: float) -> bool:
    poller = select.poll()
    poller.register(connection, select.POLLRDHUP)
    return bool(poller.poll(1000 * seconds))


def _is_all_acknowledged(connection: socket.socket) -> bool:
    """Tell whether the client's host has acknowledged every byte, so that the send queue is empty."""
    zero = bytes(4)
    return fcntl.ioctl(connection, termios.TIOCOUTQ, zero) == zero
