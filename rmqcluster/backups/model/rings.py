"""Restores the *ring* of a consistent-hash exchange: the ordered list that maps routing keys to destinations.

RabbitMQ appends a destination to the ring when it is first bound. So a restore gets the same ring only by creating the
bindings in their original order. Nothing here contacts a broker.
"""

from collections.abc import Iterable

from rmqcluster.backups.model.contents import Inventory, Row
from rmqcluster.backups.model.exact import RING

# This field marks a binding to be imported on its own: RabbitMQ imports the rows of one request concurrently.
IN_TURN = "in_turn"
Ring = list[list[object]]  # kind, name and weight of each destination


def in_order(saved: Inventory) -> list[Row]:
    """Return the backup's bindings. Those that built a ring come first, in ring order and marked with IN_TURN."""
    positions = {
        (row.get("vhost"), row.get("name"), *entry): position
        for row in saved.rows("exchanges")
        for position, entry in enumerate(row.get(RING, ()))
    }
    ring_bindings = []
    other_bindings = []
    for row in saved.rows("bindings"):
        position = positions.get((row.get("vhost"), row.get("source"), *_entry(row)))
        if position is None:
            other_bindings.append(row)
        else:
            ring_bindings.append((position, row | {IN_TURN: True}))
    return [*(row for _, row in sorted(ring_bindings, key=lambda pair: pair[0])), *other_bindings]


def after(ring: Ring, bindings: Iterable[Row]) -> Ring:
    """Return the ring as it would be after creating these bindings one after another."""
    entries = {(kind, name): [kind, name, weight] for kind, name, weight in ring}
    for kind, name, weight in map(_entry, bindings):
        entries.setdefault((kind, name), [kind, name, weight])
    return list(entries.values())


def _entry(binding: Row) -> list[object]:
    """Return the binding's entry in a ring. The weight is its routing key, or None if that is not a number."""
    key = str(binding.get("routing_key")).removeprefix("+")
    weight = int(key) if key.isdecimal() and len(key) < 256 else None
    return [binding.get("destination_type"), binding.get("destination"), weight]
