"""What a row of the table of routes says, and how the parameters of a request are checked by it."""

from collections.abc import Callable
from dataclasses import dataclass
from urllib.parse import parse_qsl

from rmqcluster.cluster.status.format import shown
from rmqcluster.supervisor.api.answers import JSON, Answer, Context

TEXT_CHARACTERS = 200


@dataclass(frozen=True, slots=True)
class Parameter:
    """One of the query. `most` is the highest number that is allowed, from 1 on; None for text."""

    name: str
    meaning: str
    required: bool = False
    most: int | None = None

    def objection(self, text: str) -> str:
        """Why it cannot be this; "" if it can."""
        if self.most is None:
            return "" if 0 < len(text) <= TEXT_CHARACTERS else f"must have 1 to {TEXT_CHARACTERS} characters"
        is_number = text.isascii() and text.isdigit() and len(text) <= len(str(self.most))
        return "" if is_number and 1 <= int(text) <= self.most else f"must be a whole number from 1 to {self.most}"


@dataclass(frozen=True, slots=True)
class Route:
    """`shape` is that of its document, see `shapes`; `statuses` are those besides 200 that `answer` gives.

    Only a route that `changes` something takes a POST, and asks for the token. One that `names_clients` does so
    only for a request with the token.
    """

    path: str
    answer: Callable[[Context], Answer]
    meaning: str
    content_type: str = JSON
    shape: object = None
    statuses: tuple[int, ...] = ()
    parameters: tuple[Parameter, ...] = ()
    changes: bool = False
    names_clients: bool = False

    @property
    def methods(self) -> tuple[str, ...]:
        return ("POST",) if self.changes else ("GET", "HEAD")

    def read(self, query: str) -> dict[str, str]:
        """The parameters by their names. Raises ValueError with what is wrong and what is right."""
        given = parse_qsl(query, keep_blank_values=True, errors="strict", max_num_fields=len(self.parameters) + 1)
        known, found = {one.name: one for one in self.parameters}, dict(given)
        if len(found) < len(given):
            raise ValueError("a parameter is given twice")
        for name, text in found.items():
            objection = known[name].objection(text) if name in known else "is no parameter of this path"
            if objection:
                raise ValueError(f"{shown(name, 60)} {objection}")
        for one in self.parameters:
            if one.required and one.name not in found:
                raise ValueError(f"{one.name} is missing: {one.meaning}")
        return found
