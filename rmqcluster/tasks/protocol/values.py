"""The arguments and results of functions, as bytes.

What JSON can carry is plain JSON. Anything else is in the extended form: `PREFIX`, and then JSON with tagged values.
As that is no JSON, a worker or client of an earlier release refuses it rather than pass on wrong values.
"""

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from inspect import Signature
from typing import Any, Protocol

from rmqcluster.base.strict_json import DEPTH_MAX, parse_json
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.protocol.annotations import of_parameter
from rmqcluster.tasks.protocol.effort import TooMuchEffort
from rmqcluster.tasks.protocol.extended import Packer, Unpacker, check_same, repeats_too_much
from rmqcluster.tasks.protocol.messages import PAYLOAD_BYTES_MAX
from rmqcluster.tasks.protocol.positions import by_current_names
from rmqcluster.tasks.protocol.scalars import without_tags

PREFIX = b"rmqcluster-values/1 "
_TYPES = (
    "use str, int, float, bool, None, UUID, datetime, date, time, timedelta, Decimal, bytes, "
    "annotated enums, dataclasses and pydantic models, and lists and dicts of them"
)
_ENDLESS = f"contains itself or is nested too deeply; the limit is {DEPTH_MAX} levels"
_dumps = json.JSONEncoder(separators=(",", ":"), allow_nan=False, check_circular=False).encode  # `_plain` finds cycles


class _Function(Protocol):
    """What encoding and decoding need of a `TaskFunction`."""

    name: str
    function: Callable[..., Any]
    _signature: Signature


class UnfitValue(TypeError, ValueError):
    """An argument or a result cannot be sent or read. No retry would help."""

    __module__ = "rmqcluster.protocol.values"  # stored in tracebacks, where earlier releases look it up


class UnreadableValue(UnfitValue):
    """It is too large, too deep, or no JSON."""

    __module__ = "rmqcluster.protocol.values"


class OversizedValue(UnreadableValue, ConfigurationError):
    """It is too large even to encode. Programs know a payload that is too large as a ConfigurationError."""

    __module__ = "rmqcluster.protocol.values"


def type_name(error: BaseException) -> str:
    """For `TaskFailed.type`, where programs know these two failures by the names of Python's own exceptions."""
    if isinstance(error, UnfitValue):
        return "ValueError" if isinstance(error, UnreadableValue) else "TypeError"
    return type(error).__name__


def is_extended(payload: bytes) -> bool:
    """Of a function's payload or result; an executable's may begin with anything."""
    return payload.startswith(PREFIX)


def payload_from(function: _Function, arguments: Mapping[str, Any]) -> bytes:
    """Of arguments by name. Raises UnfitValue for those that a worker would refuse."""
    what = f"an argument of {function.name}()"
    if data := _plain(arguments, what):
        return data
    unpacker = Unpacker()
    packed = {Packer().pack(name): _packed(function, name, value, unpacker) for name, value in arguments.items()}
    return _extended(packed, what)


def arguments_of(function: _Function, payload: bytes, positional: int = 0) -> tuple[list[Any], dict[str, Any]]:
    """The first `positional` follow their parameters when those are renamed. Raises UnfitValue."""
    advice = 'give the arguments as a JSON object, like {"width": 400}, or as an array'
    try:
        given = parse_json(payload.removeprefix(PREFIX)) if payload.strip() else {}
    except ValueError as error:
        raise UnreadableValue(f"the payload of {function.name}() is not JSON ({error}); {advice}") from None
    if not isinstance(given, dict | list):
        raise UnfitValue(f"the payload of {function.name}() is a single value; {advice}")
    if not is_extended(payload):
        return (
            ([], by_current_names(given, positional, function._signature)) if isinstance(given, dict) else (given, {})
        )
    unpacker = Unpacker(len(payload))
    if isinstance(given, list):
        return [_unpacked(function, place, packed, unpacker) for place, packed in enumerate(given)], {}
    with _refusing(f"the payload of {function.name}()"):
        named = {str(unpacker.unpack(name, None)): packed for name, packed in given.items()}
    named = by_current_names(named, positional, function._signature)
    return [], {name: _unpacked(function, name, packed, unpacker) for name, packed in named.items()}


def result_of(function: _Function, value: object) -> bytes:
    """What a function has returned. Raises UnfitValue."""
    what = f"the result of {function.name}()"
    data = _plain(value, what) or _extended(_packed(function, "return", value, Unpacker()), what)
    if len(data) > PAYLOAD_BYTES_MAX:
        size = f"{len(data)} bytes as JSON, and the limit is {PAYLOAD_BYTES_MAX}"
        raise UnreadableValue(f"{what} has {size}; store it elsewhere and return where it is")
    return data


def value_of(result: bytes, function: Callable[..., Any] | None = None) -> Any:
    """Reads a result. Without its function, an object is a dict and an enum its value. Raises ValueError."""
    given = parse_json(result.removeprefix(PREFIX))
    if not is_extended(result):
        return given
    with _refusing("it"):
        return Unpacker(len(result)).unpack(given, function and of_parameter(function, "return"))


def as_plain_json(result: bytes) -> bytes:
    """For other programs: an extended result without its prefix and tags. Any other output stays as it is."""
    if is_extended(result):
        with suppress(ValueError, TypeError):
            return _dumps(without_tags(value_of(result))).encode()
    return result


def _packed(function: _Function, name: str, value: object, unpacker: Unpacker) -> Any:
    packer, what = Packer(), _subject(function, name)
    try:
        packed = packer.pack(value)
        text = _dumps(packed) if packer.needs_check else ""
    except RecursionError:
        raise UnfitValue(f"{what} {_ENDLESS}") from None
    except TooMuchEffort as error:
        raise UnfitValue(f"{what} does not fit: {error}") from None
    except (TypeError, ValueError) as error:
        raise UnfitValue(f"{what} is not JSON ({error}); {_TYPES}") from None
    if text:
        unpacker.allow(len(text))
        with _refusing(what):
            check_same(value, unpacker.unpack(parse_json(text), of_parameter(function.function, name)))
    return packed


def _unpacked(function: _Function, place: str | int, packed: object, unpacker: Unpacker) -> Any:
    with _refusing(_subject(function, place)):
        return unpacker.unpack(packed, of_parameter(function.function, place))


def _plain(value: object, what: str) -> bytes | None:
    """None if JSON cannot carry it. Raises UnfitValue for what would take too long to encode in either form."""
    try:
        if repeats_too_much(value):
            size = f"more than the limit of {PAYLOAD_BYTES_MAX} bytes as JSON"
            raise OversizedValue(f"{what} has {size}, which repeats its shared parts; store it elsewhere")
    except RecursionError:
        raise UnfitValue(f"{what} {_ENDLESS}") from None
    try:
        data = _dumps(value).encode()
    except (TypeError, ValueError, RecursionError):
        return None
    return _within_depth(data, what)


def _extended(packed: object, what: str) -> bytes:
    try:
        data = _dumps(packed).encode()
    except (ValueError, RecursionError) as error:
        raise UnfitValue(f"{what} is not JSON ({error}); {_TYPES}") from None
    return PREFIX + _within_depth(data, what)


def _within_depth(data: bytes, what: str) -> bytes:
    if len(data) > 2 * DEPTH_MAX and data.count(b"[") + data.count(b"{") > DEPTH_MAX:
        try:
            parse_json(data)  # as the receiver will
        except ValueError as error:
            raise UnreadableValue(f"{what} is {error}") from None
    return data


def _subject(function: _Function, place: str | int) -> str:
    argument = f"argument {place + 1}" if isinstance(place, int) else f"the argument {place}"
    return f"{'the result' if place == 'return' else argument} of {function.name}()"


@contextmanager
def _refusing(what: str) -> Iterator[None]:
    try:
        yield
    except (TypeError, ValueError, RecursionError, TooMuchEffort) as error:
        raise UnfitValue(f"{what} does not fit: {error}") from None
