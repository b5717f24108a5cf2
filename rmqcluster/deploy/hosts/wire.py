"""The format of requests to a host's agent, and of its answers: one line of JSON each, with bytes in base64."""

import base64
import json
from dataclasses import asdict
from typing import Any

from rmqcluster.base.strict_json import parse_json

SILENCE_SECONDS = 120.0  # an agent that hears nothing for this long ends, and so releases its lock
CALL_VARIABLE = "STACK_CALL"  # marks the commands that an agent interrupts when it ends
_BYTES = "$bytes"


def encode(message: object) -> bytes:
    """Return the line for a message. A dataclass in it arrives as a dict."""

    def as_json(value: Any) -> object:
        return {_BYTES: base64.b64encode(value).decode()} if isinstance(value, bytes) else asdict(value)

    return json.dumps(message, default=as_json).encode() + b"\n"


def decode(line: bytes) -> Any:
    """Return the message in a line. Raises ValueError if that is malformed or incomplete."""
    return _with_bytes(parse_json(line))


def _with_bytes(value: Any) -> Any:
    if isinstance(value, list):
        return [_with_bytes(item) for item in value]
    if not isinstance(value, dict):
        return value
    if _BYTES in value:
        return base64.b64decode(value[_BYTES])
    return {key: _with_bytes(item) for key, item in value.items()}
