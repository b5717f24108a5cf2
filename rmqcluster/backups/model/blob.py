"""A reference to stored bytes. Pure."""

from collections.abc import Callable
from typing import Any, NamedTuple

Sink = Callable[[bytes], object]


class Blob(NamedTuple):
    """Bytes that were stored, such as a batch of messages. As JSON it is a list of two numbers.

    Blobs are numbered in the order of storing, and sort in that order. Reading them in it fetches each pack once.
    A blob keeps its number when it moves to another pack.
    """

    number: int
    size: int

    @classmethod
    def from_json(cls, value: Any) -> "Blob":
        """Raises TypeError or ValueError if the parsed JSON has another shape."""
        number, size = value
        if type(number) is not int or type(size) is not int or min(number, size) < 0:
            raise ValueError("a reference to stored data is invalid")
        return cls(number, size)
