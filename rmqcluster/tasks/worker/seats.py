"""Counts how tasks fill a worker's slots. Pure.

A task has a slot to itself, unless it is a function with a `concurrency` above 1. Then up to that many tasks of the
same kind share a slot, and each takes one of its *seats*.
"""

from collections.abc import Collection
from dataclasses import dataclass

from rmqcluster.tasks.protocol.messages import Offer, Ticket


def is_shared(offer: Offer) -> bool:
    """Tell whether the task may share a slot with others."""
    return bool(offer.function) and offer.concurrency > 1


def kind_of(offer: Offer) -> tuple[object, ...]:
    """Return what tasks must have in common to run in one process."""
    return offer.name, offer.function, offer.environment, offer.secrets, offer.limits, offer.concurrency


@dataclass(frozen=True, slots=True, eq=False)
class SharedSlot:
    """A slot, for as long as tasks share it without a break. It is compared by identity."""

    name: str  # the name of the tasks' definition
    kind: tuple[object, ...]  # from `kind_of`
    seats: int


class Seats:
    """Which tasks occupy which slots. Where a method takes a `slot`, None means a slot for the task alone."""

    def __init__(self, slots: int) -> None:
        self.free_slots = slots
        self._taken: dict[Ticket, SharedSlot | None] = {}
        self._free_seats: dict[SharedSlot, int] = {}

    @property
    def shared(self) -> Collection[SharedSlot]:
        """The shared slots that have at least one task."""
        return self._free_seats.keys()

    @property
    def is_full(self) -> bool:
        """Whether there is neither a free slot nor a free seat."""
        return self.free_slots <= 0 and not any(self._free_seats.values())

    def to_join(self, offer: Offer) -> SharedSlot | None:
        """Return a shared slot of the offer's kind that has a free seat, or None.

        The oldest one is chosen, so that the others become empty when there is less to do.
        """
        free = (slot for slot, seats in self._free_seats.items() if seats > 0)
        return next((slot for slot in free if slot.kind == kind_of(offer)), None)

    def has_room(self, slot: SharedSlot | None) -> bool:
        """Tell whether another task fits.

        A shared slot that is in use needs a free seat, on a worker that is not overbooked. Any other needs a free slot.
        """
        if slot is not None and slot in self._free_seats:
            return self._free_seats[slot] > 0 and self.free_slots >= 0
        return self.free_slots > 0

    def take(self, ticket: Ticket, slot: SharedSlot | None) -> None:
        """Give the task a seat, unless it has one. Room is not checked, so `free_slots` can become negative."""
        if ticket not in self._taken:
            self._taken[ticket] = slot
            self.free_slots -= slot not in self._free_seats  # Joining a shared slot takes no further slot.
            if slot is not None:
                self._free_seats[slot] = self._free_seats.get(slot, slot.seats) - 1

    def leave(self, ticket: Ticket) -> None:
        """Free the task's seat, if it has one, and also the slot if no other task is left in it."""
        if ticket not in self._taken:
            return
        if (slot := self._taken.pop(ticket)) is not None:
            self._free_seats[slot] += 1
            if self._free_seats[slot] < slot.seats:
                return
            del self._free_seats[slot]
        self.free_slots += 1
