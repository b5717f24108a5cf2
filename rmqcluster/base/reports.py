"""Reads what a member or a container reports, which may be of another release and so have more or fewer fields."""

from collections.abc import Mapping, Sequence
from dataclasses import fields
from typing import Any, NamedTuple, TypeVar

Row = TypeVar("Row", bound=NamedTuple)


def known_fields(record: type, document: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values in `document` for the fields of the dataclass `record`, and ignore any others.

    A missing flag is None, because its default would pass for an answer. Any other missing field is left out, so the
    caller has to check those that it cannot do without.
    """
    return {
        field.name: document.get(field.name)
        for field in fields(record)
        if field.name in document or isinstance(field.default, bool)
    }


def known_columns(record: type[Row], values: Sequence[Any]) -> Row:
    """Build the named tuple `record` from a row, and ignore the columns that a later release has appended."""
    return record(*values[: len(record._fields)])
