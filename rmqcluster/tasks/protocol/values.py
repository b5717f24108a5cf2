"""Encodes the arguments and results of task functions as bytes, and decodes them.

Whatever JSON can carry is plain JSON. Anything else is in the *extended form*: `PREFIX`, followed by JSON with tagged
values (see `extended`). That is not valid JSON, so a worker or client of an earlier release refuses it instead of
passing on wrong values.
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
_TYPES_ADVICE = (
    "use str, int, float, bool, None, UUID, datetime, date, time, timedelta, Decimal, bytes, "
    "annotated enums, dataclasses and pydantic models, and lists and dicts of them"
)
_TOO_DEEP = f"contains itself or is nested too deeply; the limit is {DEPTH_MAX} levels"
# This need not check for cycles, because `_plain` finds them first.
_dumps = json.JSONEncoder(separators=(",", ":"), allow_nan=False, check_circular=False).encode


class _Function(Protocol):
    """The part of a `TaskFunction` that encoding and decoding need."""

    name: str
    function: Callable[..., Any]
    _signature: Signature


class UnfitValue(TypeError, ValueError):
    """An argument or a result cannot be encoded or decoded, so no retry would help."""


class UnreadableValue(UnfitValue):
    """A payload or result is too large, is nested too deeply, or is not JSON."""


class OversizedValue(UnreadableValue, ConfigurationError):
    """A value is too large even to be encoded.

    It is also a ConfigurationError, because that is what applications catch for a payload that is too large.
    """


def type_name(error: BaseException) -> str:
    """Return the name of the exception's type for `TaskFailed.type`.

    An UnfitValue is reported as ValueError or TypeError, because applications know it by those names.
    """
    if isinstance(error, UnfitValue):
        return "ValueError" if isinstance(error, UnreadableValue) else "TypeError"
    return type(error).__name__


def is_extended(payload: bytes) -> bool:
    """Tell whether a function's payload or result is in the extended form.

    The answer means nothing for an executable, whose bytes may begin with anything.
    """
    return payload.startswith(PREFIX)


def payload_from(function: _Function, arguments: Mapping[str, Any]) -> bytes:
    """Encode a function's arguments, given by name, as a payload.

    Raises UnfitValue for any that a worker could not decode. The payload's size is checked later, at its submission.
    """
    subject = f"an argument of {function.name}()"
    if data := _plain(arguments, subject):
        return data
    unpacker = Unpacker()
    packed = {Packer().pack(name): _packed(function, name, value, unpacker) for name, value in arguments.items()}
    return _extended(packed, subject)


def arguments_of(function: _Function, payload: bytes, positional: int = 0) -> tuple[list[Any], dict[str, Any]]:
    """Decode a payload into the positional and the keyword arguments of a call. Raises UnfitValue if it cannot.

    The payload is a JSON object or array, or empty. The first `positional` arguments of an object were submitted by
    position, and follow their parameters if those have been renamed.
    """
    advice = 'give the arguments as a JSON object, like {"width": 400}, or as an array'
    try:
        content = parse_json(payload.removeprefix(PREFIX)) if payload.strip() else {}
    except ValueError as error:
        raise UnreadableValue(f"the payload of {function.name}() is not JSON ({error}); {advice}") from None
    if not isinstance(content, dict | list):
        raise UnfitValue(f"the payload of {function.name}() is a single value; {advice}")
    if not is_extended(payload):
        if isinstance(content, dict):
            return [], by_current_names(content, positional, function._signature)
        return content, {}
    unpacker = Unpacker(len(payload))
    if isinstance(content, list):
        return [_unpacked(function, place, packed, unpacker) for place, packed in enumerate(content)], {}
    with _refusing(f"the payload of {function.name}()"):
        packed_by_name = {str(unpacker.unpack(name, None)): packed for name, packed in content.items()}
    packed_by_name = by_current_names(packed_by_name, positional, function._signature)
    return [], {name: _unpacked(function, name, packed, unpacker) for name, packed in packed_by_name.items()}


def result_of(function: _Function, value: object) -> bytes:
    """Encode the value that a function has returned. Raises UnfitValue if it cannot be sent or is too large."""
    subject = f"the result of {function.name}()"
    data = _plain(value, subject) or _extended(_packed(function, "return", value, Unpacker()), subject)
    if len(data) > PAYLOAD_BYTES_MAX:
        size = f"{len(data)} bytes as JSON, and the limit is {PAYLOAD_BYTES_MAX}"
        raise UnreadableValue(f"{subject} has {size}; store it elsewhere and return where it is")
    return data


def value_of(result: bytes, function: Callable[..., Any] | None = None) -> Any:
    """Decode a function's result. Raises ValueError if it cannot be read.

    Without the `function`, whose annotation names the classes, an object becomes a dict and an enum its value.
    """
    content = parse_json(result.removeprefix(PREFIX))
    if not is_extended(result):
        return content
    with _refusing("it"):
        return Unpacker(len(result)).unpack(content, function and of_parameter(function, "return"))


def as_plain_json(result: bytes) -> bytes:
    """Convert a result in the extended form to plain JSON without tags, for other programs to read.

    Any other output is returned unchanged.
    """
    if is_extended(result):
        with suppress(ValueError, TypeError):
            return _dumps(without_tags(value_of(result))).encode()
    return result


def _packed(function: _Function, name: str, value: object, unpacker: Unpacker) -> Any:
    """Pack one argument, or the result if `name` is "return". Raises UnfitValue if it cannot be sent.

    A value that needs an annotation or may be slow to decode is also unpacked again, as the receiver will do, to check
    that it arrives unchanged.
    """
    packer = Packer()
    subject = _subject(function, name)
    try:
        packed = packer.pack(value)
        text = _dumps(packed) if packer.needs_check else ""
    except RecursionError:
        raise UnfitValue(f"{subject} {_TOO_DEEP}") from None
    except TooMuchEffort as error:
        raise UnfitValue(f"{subject} does not fit: {error}") from None
    except (TypeError, ValueError) as error:
        raise UnfitValue(f"{subject} is not JSON ({error}); {_TYPES_ADVICE}") from None
    if text:
        unpacker.allow(len(text))
        with _refusing(subject):
            check_same(value, unpacker.unpack(parse_json(text), of_parameter(function.function, name)))
    return packed


def _unpacked(function: _Function, place: str | int, packed: object, unpacker: Unpacker) -> Any:
    """Unpack the argument at this position or with this name, using its parameter's annotation."""
    with _refusing(_subject(function, place)):
        return unpacker.unpack(packed, of_parameter(function.function, place))


def _plain(value: object, subject: str) -> bytes | None:
    """Encode the value as plain JSON, or return None if JSON cannot carry it.

    Raises UnfitValue if it is too deep, or would take too long to encode in either form.
    """
    try:
        if repeats_too_much(value):
            size = f"more than the limit of {PAYLOAD_BYTES_MAX} bytes as JSON"
            raise OversizedValue(f"{subject} has {size}, which repeats its shared parts; store it elsewhere")
    except RecursionError:
        raise UnfitValue(f"{subject} {_TOO_DEEP}") from None
    try:
        data = _dumps(value).encode()
    except (TypeError, ValueError, RecursionError):
        return None
    return _within_depth(data, subject)


def _extended(packed: object, subject: str) -> bytes:
    """Encode packed data in the extended form."""
    try:
        data = _dumps(packed).encode()
    except (ValueError, RecursionError) as error:
        raise UnfitValue(f"{subject} is not JSON ({error}); {_TYPES_ADVICE}") from None
    return PREFIX + _within_depth(data, subject)


def _within_depth(data: bytes, subject: str) -> bytes:
    """Return the JSON unchanged, or raise UnreadableValue if it is nested too deeply for the receiver."""
    if len(data) > 2 * DEPTH_MAX and data.count(b"[") + data.count(b"{") > DEPTH_MAX:
        try:
            parse_json(data)  # only JSON with that many brackets can be too deep, so only that is parsed
        except ValueError as error:
            raise UnreadableValue(f"{subject} is {error}") from None
    return data


def _subject(function: _Function, place: str | int) -> str:
    """Name an argument or the result for an error message, like "the argument width of resize()"."""
    argument = f"argument {place + 1}" if isinstance(place, int) else f"the argument {place}"
    return f"{'the result' if place == 'return' else argument} of {function.name}()"


@contextmanager
def _refusing(subject: str) -> Iterator[None]:
    """Turn an error from decoding into an UnfitValue that names the value as `subject`."""
    try:
        yield
    except (TypeError, ValueError, RecursionError, TooMuchEffort) as error:
        raise UnfitValue(f"{subject} does not fit: {error}") from None
