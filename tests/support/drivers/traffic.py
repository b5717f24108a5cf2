"""The traffic that runs through a fault or a change, and the account of it.

with counted(servers) as ledger:   # messages are being confirmed when the block begins
    ...                            # kill, restart, rotate
    goes_on(ledger)                # they are confirmed again
# they were confirmed once more after the block, and every confirmed message has been received
"""

from collections.abc import Iterator
from contextlib import contextmanager

from rmqcluster.client import Servers
from rmqcluster.client.ledger import Ledger, Summary
from tests.support.common import PATIENCE_SECONDS, wait_until

QUEUES, PUBLISHERS = 3, 2
FLOWING_MESSAGES = 30
BETWEEN_SECONDS = 0.025  # 80 messages a second; at a drill's rate, two clusters would leave no processor for a boot
# For a test that restarts every broker several times, which then needs most of the processors.
SPARSE_SECONDS = 0.1


class Traffic:
    """Publishers on quorum queues that stay from one scenario to the next, as an application's do."""

    def __init__(
        self, servers: Servers, queues: int = QUEUES, prefix: str = "traffic", between_seconds: float = BETWEEN_SECONDS
    ) -> None:
        self._servers, self._between_seconds = servers, between_seconds
        self._declared = Ledger(servers, queues=queues, prefix=prefix)
        self._declared.declare()
        self._earlier_ids: set[str] = set()
        self.queues = self._declared.queues

    @contextmanager
    def flowing(self) -> Iterator[Ledger]:
        """Messages are published during the block, and wait in their queues until `settle`."""
        ledger = Ledger(self._servers, publishers=PUBLISHERS, between_seconds=self._between_seconds)
        ledger.exchange, ledger.queues = self._declared.exchange, self.queues
        ledger.start()
        try:
            goes_on(ledger)
            yield ledger
        finally:
            ledger.stop()

    def settle(self, ledger: Ledger) -> Summary:
        """Receives what was published. Fails unless all that was confirmed is there, and nothing from elsewhere."""
        summary = ledger.drain()
        # A message without an outcome can arrive after its own account was settled.
        foreign = set(summary.unexpected) - self._earlier_ids
        self._earlier_ids |= ledger.published.keys()
        assert not summary.lost, f"{len(summary.lost)} confirmed messages are lost: {summary.outcomes}"
        assert not foreign, f"{len(foreign)} messages were never published"
        return summary

    def delete(self) -> None:
        self._declared.delete()


@contextmanager
def counted(servers: Servers) -> Iterator[Ledger]:
    """Traffic for one block."""
    traffic = Traffic(servers)
    with traffic.flowing() as ledger:
        yield ledger
        goes_on(ledger)
    print(traffic.settle(ledger))
    traffic.delete()


def goes_on(ledger: Ledger, seconds: float = PATIENCE_SECONDS) -> None:
    """Messages that are published from now on are confirmed."""
    before = ledger.confirmed()
    wait_until(lambda: ledger.confirmed() > before + FLOWING_MESSAGES, seconds, "messages are confirmed")
