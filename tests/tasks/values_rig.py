"""Annotated types, and how their values arrive in a task."""

from __future__ import annotations

from dataclasses import dataclass, field
from decimal import Decimal
from enum import Enum, Flag, IntEnum, StrEnum
from typing import TYPE_CHECKING, Annotated, Any, Generic, NamedTuple, TypedDict, TypeVar  # noqa: F401 - in text
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic

from rmqcluster.tasks.protocol.functions import payload_of, task
from rmqcluster.tasks.protocol.values import (
    arguments_of,
    result_of,
    value_of,
)

if TYPE_CHECKING:
    from fractions import Fraction

T = TypeVar("T")
ID = UUID(int=7)
NEW_YORK = ZoneInfo("America/New_York")
Color, Size = Enum("Color", {"RED": "red", "PAIR": (1, 2), "ID": ID}), IntEnum("Size", "S M")
Status, Right = StrEnum("Status", {"NEW": "new", "ODD": "~odd"}), Flag("Right", "READ WRITE")


@dataclass(frozen=True, slots=True)
class Line:
    price: Decimal
    status: Status = Status.ODD


@dataclass
class Order:
    lines: tuple[Line, ...]
    sizes: dict[Size, set[str]]
    counts: dict[int, Any]
    parent: Order | None = None
    number: UUID = field(init=False, default_factory=uuid4)


@dataclass
class Page(Generic[T]):
    items: list[T]


@dataclass
class Twin:
    price: Decimal
    status: Status = Status.NEW


@dataclass
class Doubling:
    amount: int

    def __post_init__(self):
        self.amount *= 2


class Row(NamedTuple):
    line: Line


class Entry(TypedDict):
    line: Line


class Address(pydantic.BaseModel):
    city: str = "Oslo"
    site: pydantic.HttpUrl | None = None


class Customer(pydantic.BaseModel, strict=True, extra="allow"):
    id: UUID = pydantic.Field(default_factory=uuid4)
    full_name: str = pydantic.Field(alias="fullName")
    photo: bytes = b"\xff"
    color: Color = Color.RED
    tags: frozenset[str] = frozenset("ab")
    addresses: list[Address] = []


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


def taking(annotation):
    def function(value, other: Fraction | None = None): ...

    function.__annotations__ |= {"value": annotation, "return": annotation}
    return task(function)


def arrivals(value, annotation="Any"):
    """As an argument, and as a result."""
    function = taking(annotation)
    argument = arguments_of(function, payload_of(function, [value], {}))[1]["value"]
    return argument, value_of(result_of(function, value), function)
