"""Writes and reads the file format of `messages export` and `messages import`. Pure.

The file is JSON Lines. The first line names the format, and each further line is one message. A header is written as
`[name, type, value]`. Text that is not UTF-8, and a number that JSON cannot express, is written as `{"base64": …}`.
So is any body that is longer than TEXT_BYTES_MAX.
"""

import base64
import json
import math
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import datetime
from itertools import count
from typing import Any

from rmqcluster.base.config import files
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError, OperationRefused
from rmqcluster.operate.transfer.content import (
    FIELD_TYPES,
    PROPERTIES,
    RawMessage,
    join_field,
    join_properties,
    split_fields,
    split_properties,
)

FORMAT = "rmqcluster-messages"
VERSION = 1
MIB = 1024 * 1024
LINE_BYTES_MAX = 700 * MIB  # RabbitMQ's largest message, 512 MiB, in base64
PROPERTIES_BYTES_MAX = 128 * 1024 - 20  # what fits into one AMQP frame
TEXT_BYTES_MAX = MIB  # A longer body is always base64, since escapes can make text six times as long.
VALUES_MAX = 500_000  # JSON values in one line
DEPTH_MAX = 40  # how deeply headers may be nested
SHORT_MAX = 255  # the bytes of an AMQP short string
EXPIRATION_MAX = 315_360_000_000  # ten years, in milliseconds
_TAGS = {name: tag for tag, (name, _) in FIELD_TYPES.items()}
_NO_MEMORY = "there is not enough memory here to read it; a line takes about five times its length"
_KEYS = {"exchange", "routing_key", "properties", "body", "time", "reason"}


def first_line(vhost: str, queue: str) -> bytes:
    """Return the line with which an export of this queue begins."""
    return _line({"format": FORMAT, "version": VERSION, "vhost": vhost, "queue": queue})


def message_line(message: RawMessage, time: datetime | None = None, reason: str = "") -> bytes:
    """Return the line for one message. Raises OperationRefused if it could not be imported again.

    `time` is when a stream has received it, or when it has left its queue for this `reason`. An import ignores both.
    """
    if len(message.properties) > PROPERTIES_BYTES_MAX:
        raise OperationRefused(f"a message has over {PROPERTIES_BYTES_MAX} bytes of properties, and cannot be exported")
    properties = {name: _property_to_json(name, raw) for name, raw in split_properties(message.properties).items()}
    body = _text(message.body) if len(message.body) <= TEXT_BYTES_MAX else _base64(message.body)
    route = {"exchange": _text(message.exchange), "routing_key": _text(message.routing_key)}
    received = {"time": time.isoformat()} if time else {}
    received |= {"reason": reason} if reason else {}
    return _line({**received, **route, "properties": properties, "body": body})


def read_export(read_line: Callable[[int], bytes], name: str) -> Iterator[RawMessage]:
    """Yield the messages of an export. `read_line` is the file's `readline`, and `name` is its name for errors.

    Raises OperationRefused at the first bad line, with that line's number.
    """
    has_begun = False
    for number in count(1):
        try:
            if not (line := _whole_line(read_line) if has_begun else read_line(MIB)):
                break
            if (document := _document(line)) is None:
                continue
            if "format" in document or not has_begun:  # Exports may be concatenated, so a first line may come again.
                has_begun = _check_format(document)
                continue
            message = _message(document)
        except (ValueError, MemoryError) as error:
            problem = f"{printable(name)}, line {number}: {printable(str(error), 300) or _NO_MEMORY}"
            raise OperationRefused(problem, code="bad_line") from None
        del line, document  # They may be huge, so free them before the message is processed.
        yield message
    if not has_begun:
        raise OperationRefused(f"{printable(name)} is empty; give a file that `messages export` wrote", code="bad_line")


def _whole_line(read_line: Callable[[int], bytes]) -> bytes:
    """Read one line in parts, because a single large read takes twice the line's memory.

    If memory runs out, the rest of the line is still measured. So a line that is too long raises ValueError, and only
    one of an allowed length raises MemoryError.
    """
    parts: list[bytes] = []
    size = 0
    is_kept = True
    part = b""
    while not part.endswith(b"\n"):
        try:
            part = read_line(MIB)
        except MemoryError:
            if not parts:
                raise
            parts = []
            is_kept = False
            continue
        if not part:
            break
        if (size := size + len(part)) > LINE_BYTES_MAX:
            raise ValueError(f"it is longer than {LINE_BYTES_MAX // MIB} MiB")
        if is_kept:
            parts.append(part)
    if not is_kept:
        raise MemoryError
    return b"".join(parts)


def _line(document: object) -> bytes:
    return json.dumps(document, separators=(",", ":")).encode() + b"\n"


def _property_to_json(name: str, raw: bytes) -> object:
    if name == "headers":
        return _fields_to_json(raw, 1)
    if _is_number(name):
        return int.from_bytes(raw)
    return _text(raw)


def _is_number(name: str) -> bool:
    return isinstance(PROPERTIES[name], int)


def _base64(raw: bytes | bytearray) -> dict[str, str]:
    return {"base64": base64.b64encode(raw).decode()}


def _text(raw: bytes | bytearray) -> str | dict[str, str]:
    """Return the bytes as text if they are UTF-8, and otherwise in base64."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return _base64(raw)


def _fields_to_json(raw: bytes, depth: int, *, named: bool = True) -> list[list[object]]:
    """Return a raw table as a list of `[name, type, value]`, or a raw array as a list of `[type, value]`."""
    if depth > DEPTH_MAX:
        raise OperationRefused(f"a message has headers nested over {DEPTH_MAX} deep, and cannot be exported")
    return [
        [*([_text(name)] if named else []), FIELD_TYPES[tag][0], _value_to_json(tag, value, depth)]
        for name, tag, value in split_fields(raw, named=named)
    ]


def _value_to_json(tag: bytes, raw: bytes, depth: int) -> object:
    """Return the raw value of one field as JSON. A decimal becomes two numbers, and void becomes None."""
    kind, struct_format = FIELD_TYPES[tag]
    if kind in ("table", "array"):
        return _fields_to_json(raw, depth + 1, named=kind == "table")
    if struct_format is None:
        return _text(raw)
    numbers = struct.unpack(struct_format, raw)
    if not all(map(math.isfinite, numbers)):
        return _base64(raw)
    return numbers[0] if len(numbers) == 1 else numbers or None


def _document(line: bytes) -> dict[str, Any] | None:
    """Parse a line into a JSON object, or return None if it is blank. Raises ValueError, with advice."""
    try:
        text = files.decode(line, "")
    except ConfigurationError:
        raise ValueError("it is not UTF-8; unpack the file, or save it as UTF-8") from None
    if text.isspace():
        return None
    try:
        document = parse_json(text, unique_keys=True, values_max=VALUES_MAX)
    except json.JSONDecodeError as error:
        is_cut = not text.endswith("\n") and error.msg != "Extra data"
        advice = "if the file broke off, delete this line" if is_cut else "each line must be one JSON object"
        raise ValueError(f"it is not JSON ({error.msg}: column {error.pos + 1}); {advice}") from None
    if not isinstance(document, dict):
        raise ValueError("it is not a JSON object")
    return document


def _check_format(document: dict[str, Any]) -> bool:
    """Return True if this is the first line of an export that this release can read. Raises ValueError otherwise."""
    if document.get("format") != FORMAT:
        raise ValueError(f'an export begins with {{"format":"{FORMAT}","version":{VERSION}}}')
    if type(version := document.get("version")) is not int or version != VERSION:
        raise ValueError(f"its version is {json.dumps(version)}, and this rmqcluster reads version {VERSION}")
    return True


def _message(document: dict[str, Any]) -> RawMessage:
    """Build a message from its line's JSON. Raises ValueError if it is malformed, or if the broker would refuse it."""
    json_properties = document.get("properties", {})
    if not isinstance(json_properties, dict):
        raise ValueError("properties must be an object")
    if unknown := (document.keys() - _KEYS) | (json_properties.keys() - PROPERTIES.keys()):
        raise ValueError(f"the key {json.dumps(min(unknown))} is unknown")
    if "body" not in document:
        raise ValueError("it has no body")
    raw_values = {name: _encode_property(name, value) for name, value in json_properties.items()}
    expiration = raw_values.get("expiration", b"0").removeprefix(b"+")
    if not expiration.isdigit() or int(expiration) > EXPIRATION_MAX:
        raise ValueError("expiration must be milliseconds, of at most ten years")
    if any(name in (b"CC", b"BCC") and tag != b"A" for name, tag, _ in split_fields(raw_values.get("headers", b""))):
        raise ValueError("the headers CC and BCC must be arrays")
    if len(properties := join_properties(raw_values)) > PROPERTIES_BYTES_MAX:
        raise ValueError(f"its properties take more than {PROPERTIES_BYTES_MAX} bytes")
    exchange, key = (_short(document.get(name, ""), name) for name in ("exchange", "routing_key"))
    return RawMessage(exchange, key, properties, _bytes(document["body"], "body"))


def _encode_property(name: str, value: object) -> bytes:
    """Return the raw value of a property from its JSON."""
    if name == "headers":
        return _encode_fields(value, "headers", 1)
    if not isinstance(size := PROPERTIES[name], int):
        return _short(value, name)
    if type(value) is not int or not 0 <= value < 256**size:
        raise ValueError(f"{name} must be a whole number from 0 to {256**size - 1}")
    return value.to_bytes(size)


def _bytes(value: object, label: str) -> bytes:
    """Return the bytes that a JSON string or a base64 object stands for. `label` names the value in an error."""
    with suppress(ValueError, TypeError):
        if isinstance(value, str):
            return value.encode()
        if isinstance(value, dict) and value.keys() == {"base64"}:
            return base64.b64decode(value["base64"], validate=True)
    raise ValueError(f'{label} must be text, or {{"base64": "…"}} with valid base64')


def _short(value: object, label: str) -> bytes:
    """Return the bytes of a value that must fit into an AMQP short string."""
    if len(raw := _bytes(value, label)) > SHORT_MAX:
        raise ValueError(f"{label} is longer than {SHORT_MAX} bytes")
    return raw


def _encode_fields(rows: object, description: str, depth: int, *, named: bool = True) -> bytes:
    """Return a raw table, or with `named=False` a raw array, from its JSON. `description` names it in an error."""
    if depth > DEPTH_MAX:
        raise ValueError(f"its headers are nested over {DEPTH_MAX} deep")
    if not isinstance(rows, list) or not all(isinstance(row, list) and len(row) == 2 + named for row in rows):
        raise ValueError(f"{description} must be a list of {'[name, type, value]' if named else '[type, value]'}")
    parts = []
    for *name, kind, value in rows:
        label = f"the header {json.dumps(name[0])[:80]}" if named else description
        if not isinstance(kind, str) or kind not in _TAGS:
            raise ValueError(f"the type of {label} must be one of {', '.join(_TAGS)}")
        raw = _encode_value(kind, value, label, depth)
        parts.append(join_field(_short(name[0], "a header's name") if named else None, _TAGS[kind], raw))
    return b"".join(parts)


def _encode_value(kind: str, value: Any, label: str, depth: int) -> bytes:
    """Return the raw value of a field of the type `kind` from its JSON. Raises ValueError if it does not fit."""
    if kind in ("table", "array"):
        return _encode_fields(value, label, depth + 1, named=kind == "table")
    if (struct_format := FIELD_TYPES[_TAGS[kind]][1]) is None:
        return _bytes(value, label)
    if isinstance(value, dict) and len(raw := _bytes(value, label)) == struct.calcsize(struct_format):
        return raw
    if kind == "decimal" and isinstance(value, list):
        numbers = value
    elif value is None:
        numbers = []
    else:
        numbers = [value]
    with suppress(struct.error, OverflowError, TypeError):
        if all(isinstance(number, bool) == (kind == "bool") and math.isfinite(number) for number in numbers):
            return struct.pack(struct_format, *numbers)
    raise ValueError(f"the value of {label} does not fit the type {kind}")
