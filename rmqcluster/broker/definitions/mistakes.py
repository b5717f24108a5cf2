"""Typos and wrong values in definitions, which a broker would ignore in silence, or refuse half-way through an import.

Plugins add arguments and policy keys of their own, so an unknown name is a mistake only if it is close to a known one.
"""

import difflib
import json
import re
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass

from rmqcluster.base.commands import CONVERT_ALL
from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.reading import Definitions, identity
from rmqcluster.broker.definitions.support import MIRRORING
from rmqcluster.broker.version import as_numbers
from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.core.workload import intended

_CLOSE = 0.8  # how alike two names are if one is a typo of the other
_NAME_BYTES_MAX = 255  # of AMQP's short strings


@dataclass(frozen=True, slots=True)
class _Shape:
    words: str
    fits: Callable[[object], bool]


def _one_of(*words: str) -> _Shape:
    return _Shape(f"{', '.join(words[:-1])} or {words[-1]}", lambda value: value in words)


def _from(least: int) -> _Shape:
    return _Shape(f"a whole number from {least}", lambda value: type(value) is int and value >= least)


def _is_pattern(value: object) -> bool:
    """Only what is wrong in RabbitMQ's dialect too, which has more escapes and groups than Python's."""
    if not isinstance(value, str):
        return False
    # A class that is never closed takes the rest, so that no text is scanned twice.
    parts = r"\\Q.*?(?:\\E|$)|\\.|\[\^?\]?(?:\[:\w+:\]|\\.|[^\]])*+(?:\]|(?P<open>\Z))"
    plain = re.sub(parts, lambda part: "x" if part["open"] is None else "[", value)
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
_EXCHANGE_TYPE = _Shape(
    "direct, fanout, topic, headers or a plugin's x-…",
    lambda value: value in ("direct", "fanout", "topic", "headers") or str(value).startswith("x-"),
)
_APPLY_TO = _one_of("all", "exchanges", "queues", "classic_queues", "quorum_queues", "streams")
_RIGHTS = {"user": _TEXT, "vhost": _ANY, "write": _PATTERN, "read": _PATTERN}
_LASTING = {"name": _NAME, "vhost": _ANY, "durable": _FLAG, "auto_delete": _FLAG, "arguments": _ANY}
# All fields that RabbitMQ 3.10 to 4.3 export.
_FIELDS: dict[str, dict[str, _Shape]] = {
    "vhosts": {"name": _NAME}
    | dict.fromkeys(("description", "tags", "metadata", "limits", "default_queue_type", "tracing"), _ANY),
    "users": {"name": _TEXT, "tags": _TAGS}
    | dict.fromkeys(("password", "password_hash", "hashing_algorithm", "limits"), _ANY),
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
# Keys of a policy; with `x-` in front, arguments of a queue.
_OF_QUEUES = {
    **dict.fromkeys(("max-length", "max-length-bytes", "message-ttl"), _from(0)),
    **dict.fromkeys(("max-in-memory-length", "max-in-memory-bytes", "stream-max-segment-size-bytes"), _from(0)),
    **dict.fromkeys(("consumer-timeout", "consumer-disconnected-timeout", "stream-filter-size-bytes"), _from(0)),
    **dict.fromkeys(("dead-letter-exchange", "dead-letter-routing-key"), _NAME),
    **dict.fromkeys(("delayed-retry-type", "delayed-retry-min", "delayed-retry-max"), _ANY),
    **dict.fromkeys(("queue-mode", "queue-version", "queue-master-locator", "queue-leader-locator"), _ANY),
    "expires": _from(1),
    "initial-cluster-size": _from(1),
    "delivery-limit": _NUMBER,
    "max-age": _AGE,
    "overflow": _one_of("drop-head", "reject-publish", "reject-publish-dlx"),
    "dead-letter-strategy": _one_of("at-most-once", "at-least-once"),
}
_ARGUMENTS = {
    "queues": {f"x-{name}": shape for name, shape in _OF_QUEUES.items()}
    | {"x-queue-type": _one_of(*_QUEUE_TYPES), "x-single-active-consumer": _FLAG, "x-max-priority": _from(0)}
    | dict.fromkeys(("x-quorum-initial-group-size", "x-quorum-target-group-size"), _from(1)),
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
    """Each with its place. With a version, also what only that RabbitMQ refuses."""
    series = as_numbers(version)
    for section, rows in definitions.items():
        first: dict[str, int] = {}
        for index, row in enumerate(rows):
            found = [*_of_fields(section, row), *_of_arguments(section, row)]
            if section == "policies":
                found += _of_policy(row, series)
            if section == "queues":
                found += _of_queue(row)
            earlier = first.setdefault(identity(section, row), index)
            if rows[earlier] != row:
                found.append(f"is also defined in {section}[{earlier}], differently; keep one")
            yield from (f"{_place(section, index, row)}: {words}" for words in found)


def is_queue_argument(name: str) -> bool:
    return name in _ARGUMENTS["queues"]


def argument_mistakes(arguments: Row) -> list[str]:
    """Of one queue."""
    return [*_of_values(arguments, _ARGUMENTS["queues"]), *_of_queue({"arguments": arguments})]


def unused(definitions: Definitions) -> Iterator[str]:
    """Fields and policy keys that are unknown, and no typo of a known one."""
    for section, rows in definitions.items():
        for index, row in enumerate(rows):
            place, policy = _place(section, index, row), row.get("definition")
            for name in _strange(row, _FIELDS[section]):
                yield f"{place}: RabbitMQ does not read {_shown(name)}; remove it"
            for name in _strange(policy, _POLICY) if section == "policies" and isinstance(policy, dict) else ():
                yield f"{place}: the import fails unless a plugin knows the policy key {_shown(name)}"


def _strange(given: Row, known: Collection[str]) -> list[str]:
    return [name for name in given if name not in known and not _meant(name, known)]


def _place(section: str, index: int, row: Row) -> str:
    name = row.get("name")
    return f"{section}[{index}]" + (f" ({printable(name, 80)})" if isinstance(name, str) else "")


def _of_fields(section: str, row: Row) -> Iterator[str]:
    yield from _of_values(row, _FIELDS[section])
    yield from (f'has no "{name}"; add it' for name in _REQUIRED.get(section, ()) if name not in row)
    if section == "global_parameters" and row.get("name") == on_purpose.PARAMETER:
        yield from _of_values(row, {"value": _Shape(on_purpose.FORM, on_purpose.is_well_formed)})
    if section == "global_parameters" and row.get("name") == intended.PARAMETER:
        yield from _of_intended(row)
    if section == "queues":
        for name in row:
            if name in _ARGUMENTS[section]:
                yield f'"{name}" has no effect here; move it into "arguments"'


def _of_intended(row: Row) -> Iterator[str]:
    mark = row.get("value")
    if isinstance(mark, dict) and (unknown := [kind for kind in mark if kind not in intended.KINDS]):
        yield f"{_shown(unknown[0])} is no kind of warning that can be marked; give one of {', '.join(intended.KINDS)}"
    else:
        yield from _of_values(row, {"value": _Shape(intended.FORM, intended.is_well_formed)})


def _of_arguments(section: str, row: Row) -> Iterator[str]:
    arguments = row.get("arguments")
    if section in _ARGUMENTS and isinstance(arguments, dict):
        # The arguments of a binding are the operator's own headers.
        named = {name: value for name, value in arguments.items() if section != "bindings" or name == "x-match"}
        yield from _of_values(named, _ARGUMENTS[section])
        for name, value in arguments.items():
            is_void = value is None and section == "bindings"  # it asks only that the header exists
            if not is_void and name not in _ARGUMENTS[section] and _has_null(value):
                yield f"{_shown(name)} has a null, which RabbitMQ does not import; give a value, or remove it"


def _has_null(value: object) -> bool:
    inner = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return value is None or any(map(_has_null, inner))


def _of_values(given: Row, shapes: Mapping[str, _Shape]) -> Iterator[str]:
    for name, value in given.items():
        if name not in shapes:
            if meant := _meant(name, shapes):
                yield f'{_shown(name)} is unknown; did you mean "{meant}"?'
        elif not shapes[name].fits(value):
            yield f'"{name}" is {_shown(value)}; give {shapes[name].words}'


def _of_queue(row: Row) -> Iterator[str]:
    arguments = row.get("arguments", {})
    assert isinstance(arguments, dict)
    kind = arguments.get("x-queue-type")
    if "x-dead-letter-routing-key" in arguments and "x-dead-letter-exchange" not in arguments:
        yield 'has "x-dead-letter-routing-key" alone; add "x-dead-letter-exchange"'
    if kind == "stream" and (row.get("auto_delete") or row.get("exclusive")):
        yield "a stream can be neither auto_delete nor exclusive; set them to false"
    if kind is None and row.get("type") in ("quorum", "stream"):
        yield f'"type" does not choose the type of a queue; add "x-queue-type": "{row["type"]}" to its "arguments"'


def _of_policy(row: Row, series: tuple[int, ...] | None) -> Iterator[str]:
    policy = row.get("definition")
    if not isinstance(policy, dict):
        return
    yield from _of_values(policy, _POLICY)
    if not policy:
        yield '"definition" is empty; add a key, or remove the policy'
    if series is None:
        return
    # An edit that leaves the policy empty would be refused in turn.
    gone = [name for name in policy if name in MIRRORING and series >= (4, 0)]
    locator = ["queue-master-locator"] if "queue-master-locator" in policy and series >= (4, 3) else []
    edit = ", ".join(gone + locator) + (", and so the whole policy" if len(gone + locator) == len(policy) else "")
    if gone:
        yield f"RabbitMQ 4 has no mirrored queues; remove {edit}. For quorum queues, run: {CONVERT_ALL}"
    elif locator:
        yield f"RabbitMQ 4.3 has no queue-master-locator; remove {edit}"
    if series < (3, 12) and row.get("apply-to") in ("classic_queues", "quorum_queues", "streams"):
        yield f'"apply-to": "{row["apply-to"]}" needs RabbitMQ 3.12; give "queues"'


def _meant(name: str, known: Collection[str]) -> str | None:
    return next(iter(difflib.get_close_matches(name[:100].lower().replace("_", "-"), known, 1, _CLOSE)), None)


def _shown(value: object) -> str:
    """Never the content of a list or an object, which may hold a password."""
    if isinstance(value, list | dict):
        return "a list" if isinstance(value, list) else "an object"
    return printable(json.dumps(value, ensure_ascii=False), 80)
