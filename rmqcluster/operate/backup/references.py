"""What a row of definitions refers to: a binding to its two ends, a permission to its user, most to a vhost. Pure."""

from collections.abc import Iterator
from typing import NamedTuple

from rmqcluster.broker.definitions.reading import BUILT_IN
from rmqcluster.operate.backup.contents import SECTIONS, Inventory, Row

_KINDS = {"users": "user", "vhosts": "vhost", "exchanges": "exchange", "queues": "queue"}


class Reference(NamedTuple):
    kind: str
    vhost: str  # "" of a user or a vhost
    name: str

    def __str__(self) -> str:
        return " ".join(filter(None, self))

    @property
    def is_reserved(self) -> bool:
        """Only RabbitMQ itself creates such names; an import passes over them."""
        return self.kind in ("exchange", "queue") and self.name.startswith("amq.")


def defined(section: str, row: Row) -> Reference | None:
    """How other rows refer to this one."""
    return Reference(_KINDS[section], row.get("vhost", ""), row.get("name", "")) if section in _KINDS else None


def all_defined(contents: Inventory) -> set[Reference | None]:
    return {defined(section, row) for section in _KINDS for row in contents.rows(section)}


def needed(section: str, row: Row) -> Iterator[Reference]:
    """What has to exist before the row is imported, but for the exchanges that every vhost has."""
    if "vhost" in row:
        yield Reference("vhost", "", row["vhost"])
    if "user" in row:
        yield Reference("user", "", row["user"])
    if section == "bindings":
        for kind, end in (("exchange", "source"), (row.get("destination_type", ""), "destination")):
            if not is_built_in(reference := Reference(kind, row.get("vhost", ""), row.get(end, ""))):
                yield reference


def is_built_in(reference: Reference) -> bool:
    return reference.kind == "exchange" and reference.name in ("", *BUILT_IN)


def dangling(contents: Inventory) -> set[Reference]:
    """What rows refer to and no row defines. Queues do not count: an export rightly lacks the exclusive ones."""
    wanted = {reference for section in SECTIONS for row in contents.rows(section) for reference in needed(section, row)}
    return {one for one in wanted - all_defined(contents) if one.kind != "queue" and not one.is_reserved}
