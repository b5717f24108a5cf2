"""What the rows of the source's management API must look like for a plan to rest on them. Pure."""

import json
from collections.abc import Iterable, Mapping
from typing import Any

from rmqcluster.broker.definitions.conversion import Row

# A field is required unless its name ends in "?"; such a one may also have a value of `_UNKNOWN`.
# A shape is a type, several, the shape of an object, or a list with the shape of its items.
Shape = type | tuple[type, ...] | Mapping[str, Any] | list[Any]
_NUMBERS = ("expires", "message-ttl", "max-length", "max-length-bytes", "delivery-limit", "max-priority")
_KEYS = {**dict.fromkeys(_NUMBERS, int), **dict.fromkeys(("overflow", "queue-type", "dead-letter-exchange"), str)}
_POLICY = {"pattern": str, "apply-to?": str, "priority?": int, "definition": {f"{k}?": v for k, v in _KEYS.items()}}
_UNKNOWN: tuple[object, ...] = (None, "", [], "unknown", "undefined")
_NAMED = {"vhost": str, "name": str}
_PUBLISHED = {"message_stats?": {"publish?": int}}
_COUNTS = ("consumers?", "messages_ready?", "messages_unacknowledged?", "message_bytes?")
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
    "global_parameters": {"name": (str, bool, type(None))},  # an atom, and JSON has its own words for some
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
    """The rows without the optional fields that are unknown. Raises ValueError, with the place of what is wrong."""
    rows = [_fitted(row, _SHAPES[section], section) for row in listing]
    json.dumps(rows, ensure_ascii=False).encode()  # half a surrogate pair is no text
    if section == "bindings" and any(row["destination_type"] not in ("queue", "exchange") for row in rows):
        raise ValueError("bindings.destination_type")
    if section == "parameters":
        known = ("operator_policy", "vhost-limits")
        return [_fitted(row, _SHAPES[row["component"]], section) if row["component"] in known else row for row in rows]
    return rows


def _fitted(value: Any, shape: Shape, place: str) -> Any:
    if isinstance(shape, Mapping):
        return _fitted_object({} if value == [] else value, shape, place)
    if isinstance(shape, list):
        return [_fitted(item, shape[0], place) for item in _fitted(value, list, place)]
    if not isinstance(value, shape):
        raise ValueError(place)
    return value


def _fitted_object(value: Any, shape: Mapping[str, Shape], place: str) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise ValueError(place)
    fitted = dict(value)
    for field, inner in shape.items():
        name = field.removesuffix("?")
        is_text = isinstance(value.get(name), str) and inner in (str, (str, list))
        if name != field and not is_text and value.get(name) in _UNKNOWN:
            fitted.pop(name, None)
        elif name in value:
            fitted[name] = _fitted(value[name], inner, f"{place}.{name}")
        else:
            raise ValueError(f"{place}.{name}")
    return fitted
