"""Keeps a failed publish from going unnoticed when the program does not read its outcome."""

import logging
from concurrent.futures import Future
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any
from weakref import finalize

from rmqcluster.errors import RmqclusterError

log = logging.getLogger("rmqcluster.client")


class UnreadFailures:
    """The failures of one client that nobody has read. Any thread may use this.

    Each is logged once: when the program drops its future, when the client closes, or at exit.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._pending: dict[int, finalize[..., Future[Any]]] = {}  # by the id of a future that may still be read
        self._first: BaseException | None = None
        self._count = 0
        self._is_reported = False

    def add(self, future: Future[Any], error: BaseException) -> None:
        # The frames of a traceback could keep the future alive.
        self._pending[id(future)] = finalize(future, self._give_up, id(future), error.with_traceback(None))

    def forget(self, future: Future[Any]) -> None:
        if finalizer := self._pending.pop(id(future), None):
            finalizer.detach()

    def expire(self) -> None:
        """Take the failures so far for lost, although the program still has their futures.

        `close` calls this before it fails the pending messages, since the program can read those only afterwards.
        """
        for give_up in () if self._is_reported else self._pending.copy().values():
            give_up()

    def note(self, error: BaseException) -> None:
        """Log a failure that nobody is going to read, and keep the first for `report`."""
        log.error("%s: a publish has failed, and nobody has read its outcome: %s", self._name, error)
        self._first = self._first or error
        self._count += 1

    def report(self) -> None:
        """Raise the first failure that was logged. Only the first call does."""
        was_reported, self._is_reported = self._is_reported, True
        if self._first is not None and not was_reported:
            self._first.add_note(f"{self._name} closed with {self._count:,} failed message(s) that nobody had read")
            raise self._first

    def _give_up(self, key: int, error: BaseException) -> None:
        if self._pending.pop(key, None):
            self.note(error)


def closing_after(kind: type[BaseException] | None) -> AbstractContextManager[None]:
    """Return the context for the `close` that ends a block, so that no unread failure hides the block's error."""
    return suppress(RmqclusterError) if kind else nullcontext()
