"""Encodes the arguments and results of task functions as bytes, and decodes them.

A value arrives equal, or its sender refuses it. It travels in the first of three forms that leaves it unchanged: plain
JSON, or one of the two versions of the *extended form*, which is a prefix followed by JSON with tagged values (see
`extended`). So whatever an earlier release could send unchanged still has the same bytes. Only a subclass that no
annotation names changes its type, to its base.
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
from rmqcluster.tasks.protocol.extended import (
    COLLECTION_TAGS,
    Packer,
    Unpacker,
    as_base_types,
    check_same,
    is_plain,
    repeats_too_much,
)
from rmqcluster.tasks.protocol.messages import PAYLOAD_BYTES_MAX
from rmqcluster.tasks.protocol.positions import by_current_names
from rmqcluster.tasks.protocol.scalars import MARK, without_tags
from rmqcluster.tasks.protocol.task_ids import is_from_earlier_release

PREFIX = b"rmqcluster-values/1 "
EXACT_PREFIX = b"rmqcluster-values/2 "  # as long as `PREFIX`
_TYPES_ADVICE = (
    "use str, int, float, bool, None, UUID, datetime, date, time, timedelta, Decimal, bytes, "
    "annotated enums, dataclasses and pydantic models, and lists, tuples and dicts of them"
)
_TOO_DEEP = f"contains itself or is nested too deeply; the limit is {DEPTH_MAX} levels"
# This need not check for cycles, because `_check_size` finds them first.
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
    return payload.startswith((PREFIX, EXACT_PREFIX))


def payload_from(function: _Function, arguments: Mapping[str, Any]) -> bytes:
    """Encode a function's arguments, given by name, as a payload.

    Raises UnfitValue for any that a worker could not decode. The payload's size is checked later, at its submission.
    """
    subject = f"an argument of {function.name}()"
    _check_size(arguments, subject)
    try:
        return _payload(function, arguments, subject)
    except UnfitValue:
        sendable = {as_base_types(name): _sendable(function, name, value) for name, value in arguments.items()}
    return _payload(function, sendable, subject)


def _payload(function: _Function, arguments: Mapping[str, Any], subject: str) -> bytes:
    if not is_plain(list(arguments)):
        raise UnfitValue(f"the name of {subject} would arrive changed; give it as a plain str")

    def pack(is_exact: bool) -> dict[str, Any]:
        unpacker = Unpacker(is_exact=is_exact)
        return {Packer().pack(name): _packed(function, name, value, unpacker) for name, value in arguments.items()}

    return _encoded(arguments, pack, subject)


def arguments_of(function: _Function, payload: bytes, positional: int = 0) -> tuple[list[Any], dict[str, Any]]:
    """Decode a payload into the positional and the keyword arguments of a call. Raises UnfitValue if it cannot.

    The payload is a JSON object or array, or empty. The first `positional` arguments of an object were submitted by
    position, and follow their parameters if those have been renamed.
    """
    advice = 'give the arguments as a JSON object, like {"width": 400}, or as an array'
    try:
        content = parse_json(_without_prefix(payload)) if payload.strip() else {}
    except ValueError as error:
        raise UnreadableValue(f"the payload of {function.name}() is not JSON ({error}); {advice}") from None
    if not isinstance(content, dict | list):
        raise UnfitValue(f"the payload of {function.name}() is a single value; {advice}")
    if not is_extended(payload):
        if isinstance(content, dict):
            return [], by_current_names(content, positional, function._signature)
        return content, {}
    unpacker = _unpacker_of(payload)
    if isinstance(content, list):
        return [_unpacked(function, place, packed, unpacker) for place, packed in enumerate(content)], {}
    with _refusing(f"the payload of {function.name}()"):
        packed_by_name = {str(unpacker.unpack(name, None)): packed for name, packed in content.items()}
    packed_by_name = by_current_names(packed_by_name, positional, function._signature)
    return [], {name: _unpacked(function, name, packed, unpacker) for name, packed in packed_by_name.items()}


def result_of(function: _Function, value: object, task_id: str = "") -> bytes:
    """Encode the value that a function has returned. Raises UnfitValue if it cannot be sent or is too large."""
    subject = f"the result of {function.name}()"
    _check_size(value, subject)
    data = _earlier_result(function, value, subject) if is_from_earlier_release(task_id) else None
    with suppress(UnfitValue):
        data = data or _result(function, value, subject)
    data = data or _result(function, _sendable(function, "return", value), subject)
    if len(data) > PAYLOAD_BYTES_MAX:
        size = f"{len(data)} bytes as JSON, and the limit is {PAYLOAD_BYTES_MAX}"
        raise UnreadableValue(f"{subject} has {size}; store it elsewhere and return where it is")
    return data


def _result(function: _Function, value: object, subject: str) -> bytes:
    return _encoded(value, lambda is_exact: _packed(function, "return", value, Unpacker(is_exact=is_exact)), subject)


def value_of(result: bytes, function: Callable[..., Any] | None = None) -> Any:
    """Decode a function's result. Raises ValueError if it cannot be read.

    Without the `function`, whose annotation names the classes, an object becomes a dict and an enum its value.
    """
    content = parse_json(_without_prefix(result))
    if not is_extended(result):
        return content
    with _refusing("it"):
        return _unpacker_of(result).unpack(content, function and of_parameter(function, "return"))


def as_plain_json(result: bytes) -> bytes:
    """Convert a result in the extended form to plain JSON without tags, for other programs to read.

    Any other output is returned unchanged.
    """
    if is_extended(result):
        with suppress(ValueError, TypeError):
            return _dumps(without_tags(value_of(result))).encode()
    return result


def without_types(payload: bytes) -> bytes:
    """Return JSON for comparisons, without the differences that releases up to 0.18 lost, like tuple and list."""
    try:
        return _dumps(_untyped(parse_json(_without_prefix(payload)), is_extended(payload))).encode()
    except (ValueError, RecursionError):
        return payload


def _untyped(packed: Any, has_tags: bool) -> Any:
    if not has_tags:
        return packed
    if isinstance(packed, list):
        return [_untyped(item, has_tags) for item in packed]
    if isinstance(packed, dict):
        if len(packed) == 1 and packed.keys() <= COLLECTION_TAGS.keys():
            return _untyped(next(iter(packed.values())), has_tags)
        keys = (_untyped(key, has_tags) for key in packed)
        names = (key if isinstance(key, str) else _dumps(key) for key in keys)
        return {name: _untyped(item, has_tags) for name, item in zip(names, packed.values(), strict=True)}
    if not isinstance(packed, str) or not packed.startswith(MARK):
        return packed
    tag, _, text = packed[1:].partition(":")
    if tag in ("enum", "key"):
        return _untyped(parse_json(text), has_tags)
    return f"bytes:{text}" if tag == "bytearray" else packed[1:]


def _without_prefix(data: bytes) -> bytes:
    return data[len(PREFIX) :] if is_extended(data) else data


def _unpacker_of(data: bytes) -> Unpacker:
    return Unpacker(len(data), is_exact=data.startswith(EXACT_PREFIX))


def _sendable(function: _Function, name: str, value: object) -> object:
    """Return the value, or an equal one of base types if it has instances of subclasses that cannot be sent."""
    try:
        _packed(function, name, value, Unpacker(is_exact=True))
    except UnfitValue:
        with suppress(RecursionError):
            converted = as_base_types(value)
            if converted is value or converted == value:
                return converted
    return value


def _encoded(value: object, pack: Callable[[bool], Any], subject: str) -> bytes:
    """Encode the value in the first form that leaves it unchanged. `pack` is told whether to use the exact version."""
    if is_plain(value) and (data := _plain(value, subject)):
        return data
    with suppress(UnfitValue):
        return PREFIX + _json(pack(False), subject)
    return EXACT_PREFIX + _json(pack(True), subject)


def _earlier_result(function: _Function, value: object, subject: str) -> bytes | None:
    """Encode a result with the conversions that its submitter expects, or return None if it would lose an entry.

    Stored format: a task that a release up to 0.18 submitted may still wait. Its submitter cannot read the exact
    version, and takes a tuple as a list.
    """
    data = _plain(value, subject) or PREFIX + _json(_packed(function, "return", value, Unpacker(), (object,)), subject)
    try:
        parse_json(_without_prefix(data), unique_keys=True)
    except ValueError:
        return None
    return data


def _packed(
    function: _Function, name: str, value: object, unpacker: Unpacker, convertible: tuple[type, ...] = ()
) -> Any:
    """Pack one argument, or the result if `name` is "return". Raises UnfitValue if it cannot be sent.

    If there is any doubt, it is also unpacked again, as the receiver will do, to check that it arrives unchanged.
    `convertible` is that of `check_same`.
    """
    packer = Packer(is_exact=unpacker.is_exact)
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
            arrived = unpacker.unpack(parse_json(text), of_parameter(function.function, name))
            check_same(value, arrived, convertible=convertible)
    return packed


def _unpacked(function: _Function, place: str | int, packed: object, unpacker: Unpacker) -> Any:
    """Unpack the argument at this position or with this name, using its parameter's annotation."""
    with _refusing(_subject(function, place)):
        return unpacker.unpack(packed, of_parameter(function.function, place))


def _check_size(value: object, subject: str) -> None:
    """Raise UnfitValue if the value is too deep, or would take too long to encode in any form."""
    try:
        if repeats_too_much(value):
            size = f"more than the limit of {PAYLOAD_BYTES_MAX} bytes as JSON"
            raise OversizedValue(f"{subject} has {size}, which repeats its shared parts; store it elsewhere")
    except RecursionError:
        raise UnfitValue(f"{subject} {_TOO_DEEP}") from None


def _plain(value: object, subject: str) -> bytes | None:
    """Encode the value as plain JSON, or return None if `json` refuses it. Raises UnfitValue if it is too deep."""
    try:
        data = _dumps(value).encode()
    except (TypeError, ValueError, RecursionError):
        return None
    return _within_depth(data, subject)


def _json(packed: object, subject: str) -> bytes:
    """Encode packed data, to follow the prefix of the extended form."""
    try:
        data = _dumps(packed).encode()
    except (ValueError, RecursionError) as error:
        raise UnfitValue(f"{subject} is not JSON ({error}); {_TYPES_ADVICE}") from None
    return _within_depth(data, subject)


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
