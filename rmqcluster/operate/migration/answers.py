"""Validates the answers from the management API of a migration's source, before a plan relies on them.

The source may run any release of RabbitMQ, or may not be RabbitMQ at all. Only the fields listed here are checked.
"""

import json
from collections.abc import Iterable, Mapping
from typing import Any

from rmqcluster.broker.definitions.conversion import Row

# A shape describes a JSON value. It is a type, a tuple of types, a mapping from an object's fields to their
# shapes, or a list that holds the shape of its items. A field is required unless its name ends in "?". Such an
# optional field may also have one of the values in `_UNKNOWN`.
Shape = type | tuple[type, ...] | Mapping[str, Any] | list[Any]

# The policy keys that a plan reads, and their types. With the prefix "x-", they are also arguments of queues.
_NUMBERS = ("expires", "message-ttl", "max-length", "max-length-bytes", "delivery-limit", "max-priority")
_KEYS = {**dict.fromkeys(_NUMBERS, int), **dict.fromkeys(("overflow", "queue-type", "dead-letter-exchange"), str)}
_POLICY = {
    "pattern": str,
    "apply-to?": str,
    "priority?": int,
    "definition": {f"{key}?": kind for key, kind in _KEYS.items()},
}
_UNKNOWN: tuple[object, ...] = (None, "", [], "unknown", "undefined")  # how the API says that it has no value
_NAMED = {"vhost": str, "name": str}
_PUBLISHED = {"message_stats?": {"publish?": int}}
_COUNTS = ("consumers?", "messages?", "messages_ready?", "messages_unacknowledged?", "message_bytes?")
_ABOUT_VHOST = {"description?": str, "tags?": (str, list), "default_queue_type?": str}
_SHAPES: Mapping[str, Mapping[str, Any]] = {
    "overview": {
        "rabbitmq_version?": str,
        "listeners?": [{"protocol?": str, "port?": int}],
        "exchange_types?": [{"name": str}],
    },
    "nodes": {"enabled_plugins?": [str]},
    "users": {"name": str, "tags?": (str, list), "password_hash?": str},
    "vhosts": {"name": str, **_ABOUT_VHOST, "metadata?": _ABOUT_VHOST},
    "permissions": dict.fromkeys(("user", "vhost", "configure", "write", "read"), str),
    "topic_permissions": dict.fromkeys(("user", "vhost", "exchange", "write", "read"), str),
    # The name is an Erlang atom, so one such as `true` or `null` is not a string in JSON.
    "global_parameters": {"name": (str, bool, type(None))},
    "policies": {**_NAMED, **_POLICY},
    "parameters": {**_NAMED, "component": str},
    "operator_policy": {"value": _POLICY},
    "vhost-limits": {"value": {"max-queues?": int, "max-connections?": int}},
    "exchanges": {**_NAMED, "type": str, "arguments": {}, "messages_delayed?": int},
    "bindings": {
        **dict.fromkeys(("vhost", "source", "destination", "destination_type", "routing_key"), str),
        "arguments?": {},
        "properties_key?": str,
    },
    "queues": {
        **_NAMED,
        **dict.fromkeys(("type?", "policy?", "operator_policy?"), str),
        **dict.fromkeys(_COUNTS, int),
        **_PUBLISHED,
        "arguments?": {f"x-{key}?": kind for key, kind in _KEYS.items()},
    },
    "connections": {"name?": str, "vhost?": str, "user?": str, "client_properties?": {}},
    "channels": {"name?": str, "connection_details?": {"name?": str}, **_PUBLISHED},
    "consumers": {"queue": _NAMED, "channel_details?": {"name?": str}},
}


def checked(section: str, listing: Iterable[Row]) -> list[Row]:
    """Check the rows against the shape for `section`, and return them without optional fields that have no value.

    Raises ValueError, whose text is the path of the offending field.
    """
    rows = [_fitted(row, _SHAPES[section], section) for row in listing]
    json.dumps(rows, ensure_ascii=False).encode()  # This raises for an unpaired surrogate, which is not valid text.
    if section == "bindings" and any(row["destination_type"] not in ("queue", "exchange") for row in rows):
        raise ValueError("bindings.destination_type")
    if section == "parameters":
        checked_components = ("operator_policy", "vhost-limits")
        return [
            _fitted(row, _SHAPES[row["component"]], section) if row["component"] in checked_components else row
            for row in rows
        ]
    return rows


def _fitted(value: Any, shape: Shape, path: str) -> Any:
    """Check a value against its shape, and return it without empty optional fields. `path` is for the error."""
    if isinstance(shape, Mapping):
        # RabbitMQ may write an empty object as an empty list.
        return _fitted_object({} if value == [] else value, shape, path)
    if isinstance(shape, list):
        return [_fitted(item, shape[0], path) for item in _fitted(value, list, path)]
    if not isinstance(value, shape):
        raise ValueError(path)
    return value


def _fitted_object(value: Any, shape: Mapping[str, Shape], path: str) -> dict[str, Any]:
    """Check a JSON object's fields, as `_fitted` does. Fields that the shape does not name are kept."""
    if not isinstance(value, dict):
        raise ValueError(path)
    fitted = dict(value)
    for field, field_shape in shape.items():
        name = field.removesuffix("?")
        is_text = isinstance(value.get(name), str) and field_shape in (str, (str, list))
        is_optional = name != field
        # Where text is expected, "" or "unknown" is a real value.
        if is_optional and not is_text and value.get(name) in _UNKNOWN:
            fitted.pop(name, None)
        elif name in value:
            fitted[name] = _fitted(value[name], field_shape, f"{path}.{name}")
        else:
            raise ValueError(f"{path}.{name}")
    return fitted
