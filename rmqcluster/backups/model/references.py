"""Finds what a row of definitions refers to, so that backup and restore can tell whether that exists.

A binding refers to its two ends, a permission to its user, and most rows to a vhost.
"""

from collections.abc import Iterator
from typing import NamedTuple

from rmqcluster.backups.model.contents import Inventory, Row
from rmqcluster.broker.definitions.reading import BUILT_IN
from rmqcluster.broker.definitions.rows import SECTIONS

_KINDS = {"users": "user", "vhosts": "vhost", "exchanges": "exchange", "queues": "queue"}


class Reference(NamedTuple):
    """A user, vhost, exchange or queue, as other rows name it."""

    kind: str
    vhost: str  # "" for a user or a vhost
    name: str

    def __str__(self) -> str:
        return " ".join(filter(None, self))

    @property
    def is_reserved(self) -> bool:
        """Whether only RabbitMQ itself can create this exchange or queue. An import skips such names."""
        return self.kind in ("exchange", "queue") and self.name.startswith("amq.")


def defined(section: str, row: Row) -> Reference | None:
    """Return the reference by which other rows name this one, or None if no row can refer to it."""
    return Reference(_KINDS[section], row.get("vhost", ""), row.get("name", "")) if section in _KINDS else None


def all_defined(contents: Inventory) -> set[Reference | None]:
    """Return the references to all users, vhosts, exchanges and queues in the inventory."""
    return {defined(section, row) for section in _KINDS for row in contents.rows(section)}


def needed(section: str, row: Row) -> Iterator[Reference]:
    """Yield what has to exist before the row can be imported, except for the exchanges that every vhost has."""
    if "vhost" in row:
        yield Reference("vhost", "", row["vhost"])
    if "user" in row:
        yield Reference("user", "", row["user"])
    if section == "bindings":
        for kind, end in (("exchange", "source"), (row.get("destination_type", ""), "destination")):
            if not is_built_in(reference := Reference(kind, row.get("vhost", ""), row.get(end, ""))):
                yield reference


def is_built_in(reference: Reference) -> bool:
    """Tell whether this is one of the exchanges that every vhost has."""
    return reference.kind == "exchange" and reference.name in ("", *BUILT_IN)


def dangling(contents: Inventory) -> set[Reference]:
    """Return what the inventory's rows refer to although no row defines it.

    Reserved names do not count. Nor do queues, because an export rightly lacks the exclusive ones.
    """
    referenced = {
        reference for section in SECTIONS for row in contents.rows(section) for reference in needed(section, row)
    }
    return {
        reference
        for reference in referenced - all_defined(contents)
        if reference.kind != "queue" and not reference.is_reserved
    }
