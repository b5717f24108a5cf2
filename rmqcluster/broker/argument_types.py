"""The AMQP types of arguments, which JSON loses: how rows keep them, and the Erlang that reads and writes them. Pure.

RabbitMQ exports a void as the text "undefined", a decimal as a float, and bytes as text; it imports every integer as
64 bits. A headers exchange then routes differently, and `unbind`, which compares the types, misses the binding.
"""

from collections.abc import Mapping
from typing import Any

from rmqcluster.broker.erlang import as_json, called, function

EXACT = "amqp_arguments"  # a field of a backup's row: its arguments as an AMQP table, in base64
_VOID, _BYTES = "undefined", "Not UTF-8, base64 is: "

SHOWN = function("definitions/shown_arguments")
BINDINGS = called(function("definitions/bindings"), SHOWN)
TYPED = called(function("definitions/typed"), as_json(EXACT))


def is_ambiguous(row: Mapping[str, Any]) -> bool:
    """Might an import of its JSON alone give an argument another value, and not only another width?"""
    return any(
        isinstance(value, float) or (isinstance(value, str) and (value == _VOID or value.startswith(_BYTES)))
        for value in (row.get("arguments") or {}).values()
    )
