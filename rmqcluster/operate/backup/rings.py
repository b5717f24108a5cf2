"""The ring of a consistent-hash exchange, to which each destination is appended when it is first bound. Pure."""

from collections.abc import Iterable

from rmqcluster.operate.backup.contents import Inventory, Row
from rmqcluster.operate.backup.exact import RING

IN_TURN = "in_turn"  # a field of a binding to be declared: RabbitMQ imports the rows of one request concurrently
Ring = list[list[object]]  # kind, name and weight of each destination


def in_order(saved: Inventory) -> list[Row]:
    """Its bindings. Those that made a ring come first, and in the order in which they made it."""
    places = {
        (row.get("vhost"), row.get("name"), *entry): place
        for row in saved.rows("exchanges")
        for place, entry in enumerate(row.get(RING, ()))
    }
    ringed, others = [], []
    for row in saved.rows("bindings"):
        place = places.get((row.get("vhost"), row.get("source"), *_entry(row)))
        others.append(row) if place is None else ringed.append((place, row | {IN_TURN: True}))
    return [*(row for _, row in sorted(ringed, key=lambda pair: pair[0])), *others]


def after(ring: Ring, bindings: Iterable[Row]) -> Ring:
    """With these added in turn."""
    entries = {(kind, name): [kind, name, weight] for kind, name, weight in ring}
    for kind, name, weight in map(_entry, bindings):
        entries.setdefault((kind, name), [kind, name, weight])
    return list(entries.values())


def _entry(binding: Row) -> list[object]:
    key = str(binding.get("routing_key")).removeprefix("+")
    weight = int(key) if key.isdecimal() and len(key) < 256 else None
    return [binding.get("destination_type"), binding.get("destination"), weight]
