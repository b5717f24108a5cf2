"""How a worker's tasks fill its slots: one each, or up to `concurrency` of one kind together. Pure."""

from collections.abc import Collection
from dataclasses import dataclass

from rmqcluster.tasks.protocol.messages import Offer, Ticket


def is_shared(offer: Offer) -> bool:
    return bool(offer.function) and offer.concurrency > 1


def kind_of(offer: Offer) -> tuple[object, ...]:
    """What tasks must have in common to run in one process."""
    return offer.name, offer.function, offer.environment, offer.secrets, offer.limits, offer.concurrency


@dataclass(frozen=True, slots=True, eq=False)
class SharedSlot:
    """A slot for as long as tasks share it without a break."""

    name: str  # of their definition
    kind: tuple[object, ...]
    seats: int


class Seats:
    """The tasks that have a slot: one that they share, or None for one to themselves."""

    def __init__(self, slots: int) -> None:
        self.free_slots = slots
        self._taken: dict[Ticket, SharedSlot | None] = {}
        self._free_seats: dict[SharedSlot, int] = {}

    @property
    def shared(self) -> Collection[SharedSlot]:
        return self._free_seats.keys()

    @property
    def is_full(self) -> bool:
        return self.free_slots <= 0 and not any(self._free_seats.values())

    def to_join(self, offer: Offer) -> SharedSlot | None:
        """The oldest with a free seat, so that the others empty when there is less to do."""
        free = (slot for slot, seats in self._free_seats.items() if seats > 0)
        return next((slot for slot in free if slot.kind == kind_of(offer)), None)

    def has_room(self, slot: SharedSlot | None) -> bool:
        if slot is not None and slot in self._free_seats:
            return self._free_seats[slot] > 0 and self.free_slots >= 0
        return self.free_slots > 0

    def take(self, ticket: Ticket, slot: SharedSlot | None) -> None:
        if ticket not in self._taken:
            self._taken[ticket] = slot
            self.free_slots -= slot not in self._free_seats
            if slot is not None:
                self._free_seats[slot] = self._free_seats.get(slot, slot.seats) - 1

    def leave(self, ticket: Ticket) -> None:
        if ticket not in self._taken:
            return
        if (slot := self._taken.pop(ticket)) is not None:
            self._free_seats[slot] += 1
            if self._free_seats[slot] < slot.seats:
                return
            del self._free_seats[slot]
        self.free_slots += 1
