"""The definitions that a broker has now, and the Erlang expressions that read them and remove rows.

An import can add and change rows, but never removes one. The expressions are evaluated inside a broker.
"""

import base64
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from rmqcluster.broker.definitions import deliveries, large_parameters
from rmqcluster.broker.definitions.reading import Definitions, compacted
from rmqcluster.broker.definitions.rows import SECTIONS, key
from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core.points import POINTS_PARAMETER
from rmqcluster.cluster.core.queues.helpers import JOURNAL
from rmqcluster.errors import CommandFailed

SECONDS = 30.0  # the deadline for one expression

_EXPORT = Modules("rmqcluster_export")
_LEFTOVERS = Modules("rmqcluster_leftovers")
_HANDOVER = Modules("rmqcluster_handover")
EXPRESSION = _EXPORT.run("rmqcluster_export:encoded()") + "."  # `parse` reads its answer.
CHECKSUM = _EXPORT.call("checksum", as_json(POINTS_PARAMETER))
# Returns the request that `handing_over` has left, and erases it on all brokers.
TAKE_OVER = _HANDOVER.run("rmqcluster_handover:take_over()") + "."


@dataclass(frozen=True, slots=True)
class Live:
    """A broker's present definitions, and its version of RabbitMQ."""

    definitions: Definitions = field(repr=False)
    version: str

    @property
    def global_parameters(self) -> large_parameters.Parameters:
        return large_parameters.by_name(self.definitions["global_parameters"])

    def parameter(self, name: str) -> Mapping[str, Any]:
        """Return the value of a global parameter. It is empty if there is none, or if it is not a JSON object."""
        value = large_parameters.joined(self.global_parameters, name)
        return value if isinstance(value, dict) else {}

    @property
    def converting(self) -> frozenset[str]:
        """The keys of the queues whose conversion has begun. Only that conversion may declare and bind them."""
        queues = self.parameter(JOURNAL).get("queues")
        return (
            frozenset(key("queues", row) for row in queues if isinstance(row, dict))
            if isinstance(queues, list)
            else frozenset()
        )


def removal(rows: Sequence[Sequence[object]]) -> str:
    """Return the expression that removes these rows, each given as [section, row]."""
    return _LEFTOVERS.call("remove_rows", as_json(rows))


def handing_over(request: str) -> str:
    """Return the expression that leaves this JSON in every broker's memory, for `TAKE_OVER` to fetch.

    A request contains the secrets of the definitions file, and this way it reaches no disk or export.
    """
    # Erlang needs many times a literal's size in memory to parse and evaluate it.
    packed = base64.b64encode(zlib.compress(request.encode())).decode()
    return _HANDOVER.call("hand_over", f'base64:encode(zlib:uncompress(base64:decode(<<"{packed}">>)))')


def parse(answer: Any) -> Live:
    """Parse the answer to `EXPRESSION`. Raises CommandFailed if it has another shape."""
    try:
        sections = {section: answer[section] for section in SECTIONS}
        for section in ("policies", "parameters"):
            sections[section] = [row for row in sections[section] if not deliveries.is_derived(section, row)]
        return Live(compacted(sections), answer["version"])
    except (AttributeError, KeyError, TypeError) as error:
        raise CommandFailed(f"the broker reported its definitions in an unknown form: {error}") from error
