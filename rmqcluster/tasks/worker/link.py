"""The worker's second connection to a slot, for as long as that runs tasks that share it.

It has threads of its own in both directions: a slot reads nothing while it imports, and the worker must not wait.
"""

import os
import queue
import socket
from collections.abc import Callable
from contextlib import suppress
from multiprocessing.connection import Connection
from threading import Thread

from rmqcluster.tasks.protocol.messages import Drop, Offer, Result, Ticket, decode, encode
from rmqcluster.tasks.worker.live_logs import LiveLogs

SHARE = b"share"  # on the first connection; the second one's descriptor follows
OFFER, DROP = b"o", b"d"  # before a message to the slot


class SlotLink:
    """Calls `on_result` and, when the slot or `close` has ended the connection, `on_end`."""

    def __init__(
        self,
        slot: Connection,
        logs: LiveLogs,
        on_result: Callable[[Result], None],
        on_end: Callable[["SlotLink"], None],
    ) -> None:
        self._logs, self._on_result, self._on_end = logs, on_result, on_end
        self._socket, theirs = socket.socketpair()
        self._socket.setblocking(True)
        self._outbox = queue.SimpleQueue[bytes]()
        with theirs, suppress(OSError):  # then the connection ends at once
            slot.send_bytes(SHARE)
            with socket.fromfd(slot.fileno(), socket.AF_UNIX, socket.SOCK_STREAM) as first:
                socket.send_fds(first, [b"s"], [theirs.fileno()])
        for loop in (self._write, self._read):
            Thread(target=loop, args=[Connection(self._socket.dup().detach())], name="shared slot", daemon=True).start()

    def start(self, offer: Offer) -> None:
        self._outbox.put(OFFER + encode(offer))

    def end(self, ticket: Ticket) -> None:
        self._outbox.put(DROP + encode(Drop(ticket, "")))

    def close(self) -> None:
        """The slot ends what it runs, and listens to its first connection again."""
        self._outbox.put(b"")
        with self._socket, suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def _write(self, connection: Connection) -> None:
        with connection, suppress(OSError):
            while message := self._outbox.get():
                connection.send_bytes(message)

    def _read(self, connection: Connection) -> None:
        with connection:
            while True:
                try:
                    result = self._logs.receive_result(connection)
                except (EOFError, OSError):
                    break
                self._on_result(result)
        self._on_end(self)


def accept(worker: Connection) -> Connection:
    """In the slot, after `SHARE`. Raises EOFError if the worker has ended."""
    with socket.fromfd(worker.fileno(), socket.AF_UNIX, socket.SOCK_STREAM) as first:
        descriptors = socket.recv_fds(first, 1, 1)[1]
    if not descriptors:
        raise EOFError
    os.set_inheritable(descriptors[0], False)
    return Connection(descriptors[0])


def receive(worker: Connection) -> Offer | Drop:
    """In the slot, from the second connection. Raises EOFError once that is closed."""
    try:
        given = worker.recv_bytes()
    except OSError:  # also in the middle of a message
        raise EOFError from None
    order = decode(Offer.kind if given.startswith(OFFER) else Drop.kind, given[1:])
    assert isinstance(order, Offer | Drop)
    return order
