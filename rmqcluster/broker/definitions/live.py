"""What a broker has now, and the removal of rows that an import cannot remove: the expressions, and their answers."""

import base64
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from rmqcluster.broker.argument_types import BINDINGS, SHOWN
from rmqcluster.broker.definitions.reading import Definitions
from rmqcluster.broker.definitions.rows import SECTIONS, key
from rmqcluster.broker.erlang import as_json, called, function, inlined, json_call
from rmqcluster.cluster.core.queues.helpers import JOURNAL
from rmqcluster.errors import CommandFailed

SECONDS = 30.0

EXPRESSION = inlined(function("definitions/export"), BINDINGS) + "."
REMOVE = function("definitions/remove_rows")
HAND_OVER = function("definitions/hand_over")
TAKE_OVER = called(function("definitions/take_over")) + "."


@dataclass(frozen=True, slots=True)
class Live:
    definitions: Definitions = field(repr=False)
    version: str

    def parameter(self, name: str) -> Mapping[str, Any]:
        """A global one; empty if there is none, or an administrator has set it to something else than an object."""
        value = next((row.get("value") for row in self.definitions["global_parameters"] if row["name"] == name), None)
        return value if isinstance(value, dict) else {}

    @property
    def converting(self) -> frozenset[str]:
        """The keys of the queues whose conversion has begun: only its end may declare and bind them."""
        queues = self.parameter(JOURNAL).get("queues")
        return (
            frozenset(key("queues", row) for row in queues if isinstance(row, dict))
            if isinstance(queues, list)
            else frozenset()
        )


def removal(rows: Sequence[Sequence[object]]) -> str:
    """The expression that removes these [section, row] pairs."""
    return json_call(REMOVE, SHOWN, as_json(rows))


def handing_over(request: str) -> str:
    """The expression that leaves this JSON for `TAKE_OVER`."""
    return json_call(HAND_OVER, f'<<"{base64.b64encode(request.encode()).decode()}">>')


def parse(answer: Any) -> Live:
    """Raises CommandFailed for another shape."""
    try:
        return Live({section: [dict(row) for row in answer[section]] for section in SECTIONS}, answer["version"])
    except (KeyError, TypeError, ValueError) as error:
        raise CommandFailed(f"the broker reported its definitions in an unknown form: {error}") from error
