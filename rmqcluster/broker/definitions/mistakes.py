"""Finds typos and wrong values in definitions, which a broker would ignore or refuse half-way through an import.

Plugins add arguments and policy keys of their own, so an unknown name is a mistake only if it is close to a known one.
"""

import difflib
import json
import re
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass

from rmqcluster.base.commands import CONVERT_ALL
from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.hashing import IMPLIED_ALGORITHM
from rmqcluster.broker.definitions.reading import Definitions, identity
from rmqcluster.broker.definitions.support import MIRRORING
from rmqcluster.broker.version import as_numbers
from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.core.workload import intended

_CLOSE = 0.8  # how similar two names must be for one to count as a typo of the other
_NAME_BYTES_MAX = 255  # the limit of AMQP's short strings


@dataclass(frozen=True, slots=True)
class _Shape:
    """What a value must be like: a description for the operator, and a test."""

    description: str
    fits: Callable[[object], bool]


def _one_of(*choices: str) -> _Shape:
    return _Shape(f"{', '.join(choices[:-1])} or {choices[-1]}", lambda value: value in choices)


def _at_least(least: int) -> _Shape:
    return _Shape(f"a whole number from {least}", lambda value: type(value) is int and value >= least)


def _is_pattern(value: object) -> bool:
    """Tell whether the value could be a regular expression.

    RabbitMQ's dialect has more escapes and groups than Python's, so this rejects only what is wrong in both: unbalanced
    brackets, and a quantifier at the start.
    """
    if not isinstance(value, str):
        return False
    # Replace each quotation, escape and character class by a plain letter. A class that is never closed takes the
    # rest of the pattern, so that no text is scanned twice.
    atoms = r"\\Q.*?(?:\\E|$)|\\.|\[\^?\]?(?:\[:\w+:\]|\\.|[^\]])*+(?:\]|(?P<open>\Z))"
    plain = re.sub(atoms, lambda atom: "x" if atom["open"] is None else "[", value)
    return "[" not in plain and plain.count("(") == plain.count(")") and not plain.startswith(("*", "+", "?"))


_ANY = _Shape("anything", lambda _: True)
_TEXT = _Shape("text in quotes", lambda value: isinstance(value, str))
_NAME = _Shape(
    f"text of at most {_NAME_BYTES_MAX} bytes",
    lambda value: isinstance(value, str) and len(value.encode(errors="replace")) <= _NAME_BYTES_MAX,
)
_FLAG = _Shape("true or false, without quotes", lambda value: isinstance(value, bool))
_NUMBER = _Shape("a whole number", lambda value: type(value) is int)
_OBJECT = _Shape("an object", lambda value: isinstance(value, dict))
_PATTERN = _Shape("a regular expression such as .*", _is_pattern)
_TAGS = _Shape("a list or comma-separated text", lambda value: isinstance(value, list | str))
_AGE = _Shape("a number and one of Y M D h m s, like 7D", lambda value: bool(re.fullmatch(r"\d+[YMDhms]", str(value))))
_QUEUE_TYPES = ("classic", "quorum", "stream")
# Exports have "undefined" or null for a vhost without one, and some have the type's module.
_DEFAULT_TYPE = _Shape(
    _one_of(*_QUEUE_TYPES).description,
    lambda value: value in (*_QUEUE_TYPES, "undefined", "", None) or str(value).startswith("rabbit_"),
)
_EXCHANGE_TYPE = _Shape(
    "direct, fanout, topic, headers or a plugin's x-…",
    lambda value: value in ("direct", "fanout", "topic", "headers") or str(value).startswith("x-"),
)
_APPLY_TO = _one_of("all", "exchanges", "queues", "classic_queues", "quorum_queues", "streams")
# The fields that both kinds of permissions have, and those that queues and exchanges have.
_RIGHTS = {"user": _TEXT, "vhost": _ANY, "write": _PATTERN, "read": _PATTERN}
_LASTING = {"name": _NAME, "vhost": _ANY, "durable": _FLAG, "auto_delete": _FLAG, "arguments": _ANY}
# All fields that RabbitMQ 3.10 to 4.3 export.
_FIELDS: dict[str, dict[str, _Shape]] = {
    "vhosts": {"name": _NAME, "default_queue_type": _DEFAULT_TYPE}
    | dict.fromkeys(("description", "tags", "metadata", "limits", "tracing"), _ANY),
    "users": {"name": _TEXT, "tags": _TAGS}
    | dict.fromkeys(("password", "password_hash", "hashing_algorithm", IMPLIED_ALGORITHM, "limits"), _ANY),
    "permissions": {**_RIGHTS, "configure": _PATTERN},
    "topic_permissions": {**_RIGHTS, "exchange": _TEXT},
    "parameters": {"name": _TEXT, "vhost": _ANY, "component": _TEXT, "value": _ANY},
    "global_parameters": {"name": _TEXT, "value": _ANY},
    "policies": {"name": _TEXT, "vhost": _ANY, "pattern": _PATTERN, "definition": _OBJECT}
    | {"apply-to": _APPLY_TO, "priority": _NUMBER},
    "queues": {**_LASTING, "type": _ANY, "exclusive": _FLAG},
    "exchanges": {**_LASTING, "type": _EXCHANGE_TYPE, "internal": _FLAG},
    "bindings": {"routing_key": _NAME}
    | dict.fromkeys(("source", "vhost", "destination", "destination_type", "arguments", "properties_key"), _ANY),
}
_REQUIRED = {
    "permissions": ("configure", "write", "read"),
    "topic_permissions": ("exchange", "write", "read"),
    "parameters": ("name", "component", "value"),
    "global_parameters": ("name", "value"),
    "policies": ("pattern", "definition"),
    "exchanges": ("type",),
}
# The policy keys for queues. With `x-` in front, each is also a queue argument.
_OF_QUEUES = {
    **dict.fromkeys(("max-length", "max-length-bytes", "message-ttl"), _at_least(0)),
    **dict.fromkeys(("max-in-memory-length", "max-in-memory-bytes", "stream-max-segment-size-bytes"), _at_least(0)),
    **dict.fromkeys(("consumer-timeout", "consumer-disconnected-timeout", "stream-filter-size-bytes"), _at_least(0)),
    **dict.fromkeys(("dead-letter-exchange", "dead-letter-routing-key"), _NAME),
    **dict.fromkeys(("delayed-retry-type", "delayed-retry-min", "delayed-retry-max"), _ANY),
    **dict.fromkeys(("queue-mode", "queue-version", "queue-master-locator", "queue-leader-locator"), _ANY),
    "member-placement-tag": _NAME,
    "expires": _at_least(1),
    "initial-cluster-size": _at_least(1),
    "delivery-limit": _NUMBER,
    "max-age": _AGE,
    "overflow": _one_of("drop-head", "reject-publish", "reject-publish-dlx"),
    "dead-letter-strategy": _one_of("at-most-once", "at-least-once"),
}
_ARGUMENTS = {
    "queues": {f"x-{name}": shape for name, shape in _OF_QUEUES.items()}
    | {"x-queue-type": _one_of(*_QUEUE_TYPES), "x-single-active-consumer": _FLAG, "x-max-priority": _at_least(0)}
    | dict.fromkeys(("x-quorum-initial-group-size", "x-quorum-target-group-size"), _at_least(1))
    | {"x-stream-initial-offset": _at_least(0)},
    "exchanges": {"alternate-exchange": _NAME},
    "bindings": {"x-match": _one_of("all", "any", "all-with-x", "any-with-x")},
}
_POLICY = {
    **_OF_QUEUES,
    **dict.fromkeys((*MIRRORING, "target-group-size"), _ANY),
    **dict.fromkeys(("alternate-exchange", "federation-upstream", "federation-upstream-set"), _NAME),
}

Row = Mapping[str, object]


def mistakes(definitions: Definitions, version: str | None = None) -> Iterator[str]:
    """Yield each mistake in the definitions, beginning with its place in the file.

    With a `version`, this includes what only that release of RabbitMQ refuses.
    """
    series = as_numbers(version)
    for section, rows in definitions.items():
        first_index: dict[str, int] = {}
        for index, row in enumerate(rows):
            problems = [*_field_mistakes(section, row), *_mistakes_in_arguments(section, row)]
            if section == "policies":
                problems += _policy_mistakes(row, series)
            if section == "queues":
                problems += _queue_mistakes(row)
            earlier_index = first_index.setdefault(identity(section, row), index)
            if rows[earlier_index] != row:
                problems.append(f"is also defined in {section}[{earlier_index}], differently; keep one")
            yield from (f"{_place(section, index, row)}: {problem}" for problem in problems)


def is_queue_argument(name: str) -> bool:
    return name in _ARGUMENTS["queues"]


def argument_mistakes(arguments: Row) -> list[str]:
    """Return the mistakes in the arguments of one queue."""
    return [*_value_mistakes(arguments, _ARGUMENTS["queues"]), *_queue_mistakes({"arguments": arguments})]


def unused(definitions: Definitions) -> Iterator[str]:
    """Yield a note for each field and policy key that is unknown, but is not a typo of a known one."""
    for section, rows in definitions.items():
        for index, row in enumerate(rows):
            place = _place(section, index, row)
            policy = row.get("definition")
            for name in _unknown_names(row, _FIELDS[section]):
                yield f"{place}: RabbitMQ does not read {_shown(name)}; remove it"
            for name in _unknown_names(policy, _POLICY) if section == "policies" and isinstance(policy, dict) else ():
                yield f"{place}: the import fails unless a plugin knows the policy key {_shown(name)}"


def _unknown_names(fields: Row, known_names: Collection[str]) -> list[str]:
    """Return the keys that are neither known nor close to a known name."""
    return [name for name in fields if name not in known_names and not _closest_name(name, known_names)]


def _place(section: str, index: int, row: Row) -> str:
    """Return where a row is in the file, such as `queues[3] (orders)`."""
    name = row.get("name")
    return f"{section}[{index}]" + (f" ({printable(name, 80)})" if isinstance(name, str) else "")


def _field_mistakes(section: str, row: Row) -> Iterator[str]:
    """Yield the mistakes in a row's own fields, and in the global parameters that rmqcluster itself reads."""
    yield from _value_mistakes(row, _FIELDS[section])
    yield from (f'has no "{name}"; add it' for name in _REQUIRED.get(section, ()) if name not in row)
    if section == "vhosts" and isinstance(metadata := row.get("metadata"), dict):
        yield from _value_mistakes(metadata, {"default_queue_type": _DEFAULT_TYPE})
    if section == "global_parameters" and row.get("name") == on_purpose.PARAMETER:
        yield from _value_mistakes(row, {"value": _Shape(on_purpose.FORM, on_purpose.is_well_formed)})
    if section == "global_parameters" and row.get("name") == intended.PARAMETER:
        yield from _intended_mistakes(row)
    if section == "queues":
        for name in row:
            if name in _ARGUMENTS[section]:
                yield f'"{name}" has no effect here; move it into "arguments"'


def _intended_mistakes(row: Row) -> Iterator[str]:
    """Yield the mistakes in the global parameter that marks workload warnings as intended."""
    mark = row.get("value")
    if isinstance(mark, dict) and (unknown := [kind for kind in mark if kind not in intended.KINDS]):
        yield f"{_shown(unknown[0])} is no kind of warning that can be marked; give one of {', '.join(intended.KINDS)}"
    else:
        yield from _value_mistakes(row, {"value": _Shape(intended.FORM, intended.is_well_formed)})


def _mistakes_in_arguments(section: str, row: Row) -> Iterator[str]:
    """Yield the mistakes in the arguments of a queue, an exchange or a binding."""
    arguments = row.get("arguments")
    if section in _ARGUMENTS and isinstance(arguments, dict):
        # Apart from x-match, the arguments of a binding are the application's own headers.
        checked = {name: value for name, value in arguments.items() if section != "bindings" or name == "x-match"}
        yield from _value_mistakes(checked, _ARGUMENTS[section])
        for name, value in arguments.items():
            is_void = value is None and section == "bindings"  # In a binding, null means that the header must exist.
            if not is_void and name not in _ARGUMENTS[section] and _has_null(value):
                yield f"{_shown(name)} has a null, which RabbitMQ does not import; give a value, or remove it"


def _has_null(value: object) -> bool:
    if isinstance(value, dict):
        return any(map(_has_null, value.values()))
    if isinstance(value, list):
        return any(map(_has_null, value))
    return value is None


def _value_mistakes(values: Row, shapes: Mapping[str, _Shape]) -> Iterator[str]:
    """Yield a mistake for each value that does not fit its shape, and for each name that looks like a typo."""
    for name, value in values.items():
        if name not in shapes:
            if suggestion := _closest_name(name, shapes):
                yield f'{_shown(name)} is unknown; did you mean "{suggestion}"?'
        elif not shapes[name].fits(value):
            yield f'"{name}" is {_shown(value)}; give {shapes[name].description}'


def _queue_mistakes(row: Row) -> Iterator[str]:
    """Yield the mistakes in how a queue's fields and arguments are combined."""
    arguments = row.get("arguments", {})
    assert isinstance(arguments, dict)
    kind = arguments.get("x-queue-type")
    if "x-dead-letter-routing-key" in arguments and "x-dead-letter-exchange" not in arguments:
        yield 'has "x-dead-letter-routing-key" alone; add "x-dead-letter-exchange"'
    if kind == "stream" and (row.get("auto_delete") or row.get("exclusive")):
        yield "a stream can be neither auto_delete nor exclusive; set them to false"
    if row.get("type") is not None:
        yield from _type_mistakes(row["type"], kind)


def _type_mistakes(written: object, kind: object) -> Iterator[str]:
    """Yield a mistake if a queue's field "type", which RabbitMQ ignores, is not the `kind` that its arguments choose.

    Exports have that field, and some name the type's module in it, such as `rabbit_quorum_queue`.
    """
    name = re.sub(r"^rabbit_(\w+)_queue$", r"\1", str(written))
    meant = _closest_name(name.strip(), _QUEUE_TYPES)
    if meant is None:
        if not str(written).startswith("rabbit"):  # a plugin's type
            yield f'"type" is {_shown(written)}, and does not choose the type of a queue; remove it'
    elif kind is None and meant != "classic":
        yield f'"type" does not choose the type of a queue; add "x-queue-type": "{meant}" to its "arguments"'
    elif kind in _QUEUE_TYPES and kind != meant:
        yield f'"type" is {_shown(written)}, but "x-queue-type" makes it a {kind} queue; correct one of them'


def _policy_mistakes(row: Row, series: tuple[int, ...] | None) -> Iterator[str]:
    """Yield the mistakes in a policy's definition, including what this release `series` of RabbitMQ refuses."""
    policy = row.get("definition")
    if not isinstance(policy, dict):
        return
    yield from _value_mistakes(policy, _POLICY)
    if not policy:
        yield '"definition" is empty; add a key, or remove the policy'
    if series is None:
        return
    mirroring = [name for name in policy if name in MIRRORING and series >= (4, 0)]
    locator = ["queue-master-locator"] if "queue-master-locator" in policy and series >= (4, 3) else []
    # An edit that leaves the policy empty would be refused in turn.
    to_remove = ", ".join(mirroring + locator) + (
        ", and so the whole policy" if len(mirroring + locator) == len(policy) else ""
    )
    if mirroring:
        yield f"RabbitMQ 4 has no mirrored queues; remove {to_remove}. For quorum queues, run: {CONVERT_ALL}"
    elif locator:
        yield f"RabbitMQ 4.3 has no queue-master-locator; remove {to_remove}"
    if series < (3, 12) and row.get("apply-to") in ("classic_queues", "quorum_queues", "streams"):
        yield f'"apply-to": "{row["apply-to"]}" needs RabbitMQ 3.12; give "queues"'


def _closest_name(name: str, known_names: Collection[str]) -> str | None:
    """Return the known name of which this one is probably a typo, or None."""
    return next(iter(difflib.get_close_matches(name[:100].lower().replace("_", "-"), known_names, 1, _CLOSE)), None)


def _shown(value: object) -> str:
    """Return a value for a message. The content of a list or an object is left out, as it may hold a password."""
    if isinstance(value, list | dict):
        return "a list" if isinstance(value, list) else "an object"
    return printable(json.dumps(value, ensure_ascii=False), 80)
