"""Tells the operator what a `messages` command changes for applications.

A note is shown as soon as it is known, and is also in the command's JSON answer. A *return exchange* is a fanout that
is bound only to the target queue, through which moved messages are published.
"""

from collections.abc import Callable
from dataclasses import asdict
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.broker.http import api_path
from rmqcluster.operate.doctor_queues import named
from rmqcluster.operate.transfer.link import TransferFailed
from rmqcluster.operate.transfer.returning import ExchangeChange, exchange_change
from rmqcluster.operate.vhost_access import VhostAccess


class Notes:
    """Collects the notes of one command, and passes each new one to `say`."""

    def __init__(self, say: Callable[[str], object]) -> None:
        self._say = say
        self._notes: list[str] = []
        self._exchanges: list[ExchangeChange] = []

    def add(self, *notes: str) -> None:
        """Show and keep these notes, except those that were shown before."""
        for note in notes:
            if note not in self._notes:
                self._notes.append(note)
                self._say(note)

    def as_json(self) -> dict[str, Any]:
        return {"notes": self._notes, "exchanges": [asdict(change) for change in self._exchanges]}

    def check_return_exchange(self, access: VhostAccess, vhost: str, queue: str, original: str, exchange: str) -> None:
        """Check a return exchange before its first use, and note what it changes for the messages of `original`.

        Raises TransferFailed if it is also bound to something other than `queue`.
        """
        check_bindings(access, vhost, queue, exchange)
        if exchange != original:
            permissions = access.admin.rows(api_path("vhosts", vhost, "permissions"))
            change = exchange_change(queue, original, exchange, permissions)
            self._exchanges.append(change)
            self.add(str(change))


def check_bindings(access: VhostAccess, vhost: str, queue: str, exchange: str) -> None:
    """Raise TransferFailed if the return exchange is bound to anything other than its queue."""
    bindings = access.api.rows(api_path("exchanges", vhost, exchange, "bindings", "source"))
    if others := {
        row["destination"] for row in bindings if (row["destination_type"], row["destination"]) != ("queue", queue)
    }:
        message = f"the exchange {exchange} may lead only to {queue}, but is also bound to {named(others)}; unbind that"
        raise TransferFailed(printable(message), "shared")
