"""What really happened, in its true order. It uses none of the product's decisions, and no host's clock."""

from collections.abc import Collection
from dataclasses import dataclass, field
from itertools import count
from typing import NamedTuple


class Violation(BaseException):
    """A promise is broken. No handler of the product catches this."""

    def __init__(self, promise: str, text: str) -> None:
        super().__init__(f"{promise}: {text}")
        self.promise = promise


def require(holds: object, promise: str, text: str) -> None:
    if not holds:
        raise Violation(promise, text)


class Entry(NamedTuple):
    """One stay of a message in a queue. A message that is restored or moved gets another."""

    order: int
    index: int
    record: bytes


@dataclass(eq=False)
class Cut:
    """An attempt at a point."""

    cluster: str
    stamp: float
    began: int
    ended: int = 0  # when it last asked the brokers anything but to renew its turn
    listed: dict[str, int] = field(default_factory=dict)  # when each queue was listed
    indexes: dict[str, int] = field(default_factory=dict)  # that its log had reached then
    entries: dict[str, list[Entry]] = field(default_factory=dict)
    # The rest is set once its manifest has arrived.
    place: object = None
    number: int = 0
    arrived: int = 0
    seconds: float = 0
    beside: dict[str, bytes] = field(default_factory=dict)  # all that its place had then
    places: list = field(default_factory=list)  # all that have ever had it
    parent: "Cut | None" = None  # the newest point of its place before it


@dataclass(eq=False)
class Loss:
    cluster: str
    queue: str
    order: int
    removed: set[Entry]
    row: dict | None  # as the detector reports it, if it does
    is_known: bool = True  # to the brokers, or else to a point


class Ledger:
    def __init__(self) -> None:
        self._orders = count(1)
        self.points: list[Cut] = []
        self.late: list[Cut] = []  # those that have arrived in the place of a point that had expired
        self.by_manifest: dict[bytes, Cut] = {}
        self.losses: list[Loss] = []

    def next(self) -> int:
        return next(self._orders)

    def last_before(self, loss: Loss, among: Collection[Cut] | None = None) -> Cut | None:
        """Return the cluster's last point that has looked at the queue before this loss."""
        own = [point for point in self.points if point.cluster == loss.cluster and (among is None or point in among)]
        earlier = [point for point in own if point.listed.get(loss.queue, point.ended) < loss.order]
        return max(earlier, key=lambda point: point.began, default=None)
