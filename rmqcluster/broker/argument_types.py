"""Preserves the AMQP types of arguments, such as a binding's, which RabbitMQ's JSON definitions lose.

RabbitMQ exports a void as the text "undefined", a decimal as a float, and bytes as text. It imports every integer as 64
bits. A headers exchange then routes differently, and `unbind`, which compares the types, misses the binding. So a
backup's row can also carry its arguments in their exact form, in the field `EXACT`.
"""

from collections.abc import Mapping
from typing import Any

from rmqcluster.broker.erlang.modules import Modules

EXACT = "amqp_arguments"  # a field of a backup's row: its arguments as an AMQP table, in base64
_VOID = "undefined"  # how RabbitMQ exports a void
_BYTES = "Not UTF-8, base64 is: "  # how its export of bytes that are not text begins

IMPORT = Modules("rmqcluster_import")  # restores the types of a document's arguments, and imports it


def is_ambiguous(row: Mapping[str, Any]) -> bool:
    """Tell whether importing the row's JSON alone might change an argument's value, and not just an integer's width.

    Values inside a list or a nested table are not examined.
    """
    return any(
        isinstance(value, float) or (isinstance(value, str) and (value == _VOID or value.startswith(_BYTES)))
        for value in (row.get("arguments") or {}).values()
    )
