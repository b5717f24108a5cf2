"""How a worker's tasks fill its slots: one each, or up to `concurrency` of one kind together. Pure."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field

from rmqcluster.protocol.messages import Offer


def is_shared(offer: Offer) -> bool:
    return bool(offer.function) and offer.concurrency > 1


def kind_of(offer: Offer) -> tuple[object, ...]:
    """What tasks must have in common to run in one process."""
    return offer.name, offer.function, offer.environment, offer.secrets, offer.limits, offer.concurrency


@dataclass(frozen=True, slots=True, order=True)
class SharedSlot:
    """A slot for as long as tasks share it without a break. The older one has the lower number."""

    number: int
    name: str = field(compare=False)  # of their definition
    kind: tuple[object, ...] = field(compare=False)
    seats: int = field(compare=False)


class Seats:
    """`taken` has an entry for each task: the slot that it shares, or None if it has one to itself."""

    def __init__(self, slots: int, taken: Iterable[SharedSlot | None]) -> None:
        self._tasks = Counter(taken)
        self.free_slots = slots - self._tasks.pop(None, 0) - len(self._tasks)
        self._open = sorted(slot for slot, tasks in self._tasks.items() if slot and tasks < slot.seats)

    @property
    def shared(self) -> list[SharedSlot]:
        return [slot for slot in self._tasks if slot]

    def to_join(self, offer: Offer) -> SharedSlot | None:
        """The oldest with a free seat, so that the others empty when there is less to do."""
        return next((slot for slot in self._open if slot.kind == kind_of(offer)), None)

    def has_room(self, slot: SharedSlot | None) -> bool:
        return slot in self._open if slot in self._tasks else self.free_slots > 0

    def take(self, slot: SharedSlot | None) -> None:
        if slot not in self._tasks:
            self.free_slots -= 1
        if slot is not None:
            self._tasks[slot] += 1
            self._open = sorted(one for one in {*self._open, slot} if self._tasks[one] < one.seats)
