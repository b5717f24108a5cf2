"""The records that describe an HTTP route and its query parameters, and the validation of those parameters.

`routes.py` has the table of routes.
"""

from collections.abc import Callable
from dataclasses import dataclass
from urllib.parse import parse_qsl

from rmqcluster.cluster.status.format import shown
from rmqcluster.supervisor.api.answers import JSON, Answer, Context

TEXT_CHARACTERS = 200  # the maximum length of a text parameter


@dataclass(frozen=True, slots=True)
class Parameter:
    """A query parameter. If `most` is set, it is a whole number from 1 to `most`. Otherwise it is text."""

    name: str
    meaning: str
    required: bool = False
    most: int | None = None

    def objection(self, text: str) -> str:
        """Return why `text` is not a valid value, or "" if it is valid."""
        if self.most is None:
            return "" if 0 < len(text) <= TEXT_CHARACTERS else f"must have 1 to {TEXT_CHARACTERS} characters"
        is_number = text.isascii() and text.isdigit() and len(text) <= len(str(self.most))
        return "" if is_number and 1 <= int(text) <= self.most else f"must be a whole number from 1 to {self.most}"


@dataclass(frozen=True, slots=True)
class Route:
    """One path of the HTTP interface, with its handler and its description for `/openapi.json` and the manual."""

    path: str
    answer: Callable[[Context], Answer]  # the handler
    meaning: str
    content_type: str = JSON
    shape: object = None  # the structure of the response's body, in the notation of `shapes.py`
    statuses: tuple[int, ...] = ()  # the HTTP statuses that it may answer with, besides 200
    parameters: tuple[Parameter, ...] = ()
    changes: bool = False  # True if it changes the cluster, and so takes only a POST with the token
    names_clients: bool = False  # True if it shows clients' accounts and addresses to a request with the token

    @property
    def methods(self) -> tuple[str, ...]:
        return ("POST",) if self.changes else ("GET", "HEAD")

    def read(self, query: str) -> dict[str, str]:
        """Parse and validate a query string, and return its parameters by name.

        Raises ValueError, with a message for the client, if a parameter is unknown, repeated, invalid or missing.
        """
        pairs = parse_qsl(query, keep_blank_values=True, errors="strict", max_num_fields=len(self.parameters) + 1)
        declared = {parameter.name: parameter for parameter in self.parameters}
        values = dict(pairs)
        if len(values) < len(pairs):
            raise ValueError("a parameter is given twice")
        for name, text in values.items():
            objection = declared[name].objection(text) if name in declared else "is no parameter of this path"
            if objection:
                raise ValueError(f"{shown(name, 60)} {objection}")
        for parameter in self.parameters:
            if parameter.required and parameter.name not in values:
                raise ValueError(f"{parameter.name} is missing: {parameter.meaning}")
        return values
