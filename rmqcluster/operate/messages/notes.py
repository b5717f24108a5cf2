"""What a command changes for applications. Each thing is said before it happens, and is in the answer too."""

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
    def __init__(self, say: Callable[[str], object]) -> None:
        self._say = say
        self._said: list[str] = []
        self._exchanges: list[ExchangeChange] = []

    def add(self, *notes: str) -> None:
        for note in notes:
            if note not in self._said:
                self._said.append(note)
                self._say(note)

    def as_json(self) -> dict[str, Any]:
        return {"notes": self._said, "exchanges": [asdict(change) for change in self._exchanges]}

    def check_return_exchange(self, access: VhostAccess, vhost: str, queue: str, original: str, exchange: str) -> None:
        """Before its first use. Raises TransferFailed if it leads elsewhere too."""
        check_bindings(access, vhost, queue, exchange)
        if exchange != original:
            permissions = access.admin.rows(api_path("vhosts", vhost, "permissions"))
            change = exchange_change(queue, original, exchange, permissions)
            self._exchanges.append(change)
            self.add(str(change))


def check_bindings(access: VhostAccess, vhost: str, queue: str, exchange: str) -> None:
    """Raises TransferFailed if the return exchange has another destination than its queue."""
    bindings = access.api.rows(api_path("exchanges", vhost, exchange, "bindings", "source"))
    if others := {
        row["destination"] for row in bindings if (row["destination_type"], row["destination"]) != ("queue", queue)
    }:
        words = f"the exchange {exchange} may lead only to {queue}, but is also bound to {named(others)}; unbind that"
        raise TransferFailed(printable(words), "shared")
