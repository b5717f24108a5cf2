"""The worker's second connection to a slot's process, which is open while async tasks share that slot.

`SlotLink` is the worker's end, and `accept` and `receive` are for the slot. The worker's end has a thread for each
direction, because a slot reads nothing while it imports the application, and the worker must not block.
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

SHARE = b"share"  # sent on the first connection, and followed by the descriptor of the second
OFFER, DROP = b"o", b"d"  # the first byte of a message to the slot


class SlotLink:
    """The worker's end of the connection.

    It calls `on_result` with each result, and `on_end` once the slot or `close` has ended the connection.
    """

    def __init__(
        self,
        slot: Connection,
        logs: LiveLogs,
        on_result: Callable[[Result], None],
        on_end: Callable[["SlotLink"], None],
    ) -> None:
        self._logs = logs
        self._on_result = on_result
        self._on_end = on_end
        self._socket, theirs = socket.socketpair()
        self._socket.setblocking(True)
        self._outbox = queue.SimpleQueue[bytes]()
        with theirs, suppress(OSError):  # If the slot has died, the reading thread sees the end at once.
            slot.send_bytes(SHARE)
            with socket.fromfd(slot.fileno(), socket.AF_UNIX, socket.SOCK_STREAM) as first_connection:
                socket.send_fds(first_connection, [b"s"], [theirs.fileno()])
        for loop in (self._write, self._read):
            Thread(target=loop, args=[Connection(self._socket.dup().detach())], name="shared slot", daemon=True).start()

    def start(self, offer: Offer) -> None:
        """Send the slot a task to run."""
        self._outbox.put(OFFER + encode(offer))

    def end(self, ticket: Ticket) -> None:
        """Order the slot to end one task."""
        self._outbox.put(DROP + encode(Drop(ticket, "")))

    def close(self) -> None:
        """Close the connection. The slot then ends its tasks, and listens to its first connection again."""
        self._outbox.put(b"")  # This ends the writing thread.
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
    """Return the slot's end of the second connection, once it has read `SHARE` from the first.

    Raises EOFError if the worker has ended.
    """
    with socket.fromfd(worker.fileno(), socket.AF_UNIX, socket.SOCK_STREAM) as first_connection:
        descriptors = socket.recv_fds(first_connection, 1, 1)[1]
    if not descriptors:
        raise EOFError
    os.set_inheritable(descriptors[0], False)
    return Connection(descriptors[0])


def receive(worker: Connection) -> Offer | Drop:
    """Wait in the slot for the worker's next order on the second connection.

    Raises EOFError once that connection is closed.
    """
    try:
        message = worker.recv_bytes()
    except OSError:  # It may be closed in the middle of a message.
        raise EOFError from None
    order = decode(Offer.kind if message.startswith(OFFER) else Drop.kind, message[1:])
    assert isinstance(order, Offer | Drop)
    return order
