"""One row of definitions in a form that is the same in a file and in what any broker reports. Pure."""

import hashlib
import json
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.leftovers import TAG
from rmqcluster.broker.definitions.reading import identity

Row = Mapping[str, Any]
SECTIONS = (  # each may refer to those before it
    *("users", "vhosts", "permissions", "global_parameters", "policies"),
    *("exchanges", "topic_permissions", "queues", "bindings", "parameters"),
)
SEALED = "sealed"  # a row's field with the digest of the secret that was taken out of it
_COMPARED = {  # the other fields identify a row, or differ between versions of RabbitMQ
    "permissions": ("configure", "write", "read"),
    "topic_permissions": ("write", "read"),
    "global_parameters": ("value",),
    "policies": ("pattern", "apply-to", "priority", "definition"),
    "exchanges": ("type", "auto_delete", "internal", "arguments"),
    "queues": ("auto_delete", "arguments"),
    "parameters": ("value",),
}
_WITHOUT_SECRETS = ("operator_policy", "vhost-limits")  # components; any other may hold a URI with a password
_ROUNDS = 2000  # against guessing a password in a value whose rest is known; a file may have thousands of values


def key(section: str, row: Row) -> str:
    return f"{section} {identity(section, row)}"


def essence(section: str, row: Row) -> dict[str, Any]:
    """The fields that make two rows with one key differ; None for each that is empty."""
    if section == "users":
        return {"password_hash": row.get("password_hash"), "tags": sorted(tags(row) - {TAG}), **_of(row, "limits")}
    if section == "vhosts":
        about = {**(row.get("metadata") or {}), **row}
        kind = about.get("default_queue_type")
        default = None if kind in ("undefined", "classic") else kind
        return {**_of(about, "description"), "tags": sorted(tags(about)), "default_queue_type": default}
    return _of({"apply-to": "all", **row}, *_COMPARED.get(section, ()))


def tags(row: Row) -> set[str]:
    given = row.get("tags") or ""
    return {str(tag).strip() for tag in (given if isinstance(given, list) else str(given).split(",")) if tag}


def secret_field(section: str, row: Row) -> str | None:
    """The field that is neither shown nor stored."""
    if section == "users":
        return "password_hash"
    is_secret = section in ("parameters", "global_parameters") and row.get("component") not in _WITHOUT_SECRETS
    return "value" if is_secret else None


def sealed(section: str, row: Row) -> dict[str, Any]:
    """With a digest in place of its secret: it can still be compared, but no longer imported."""
    field = secret_field(section, row)
    if field is None or SEALED in row:
        return dict(row)
    rest = {name: value for name, value in row.items() if name != field}
    return {**rest, SEALED: digest(_emptied(row.get(field)) or None, slow=True)}


def digest(value: object, *, slow: bool = False) -> str:
    quick = hashlib.sha256(json.dumps(value, sort_keys=True).encode()).digest()
    return (_stretched(quick) if slow else quick).hex()[:16]


def label(section: str, row: Row) -> str:
    if section == "bindings":
        return f"{row.get('vhost')} {row.get('source')} -> {row.get('destination')}"
    return " ".join(str(row[name]) for name in ("vhost", "component", "user", "exchange", "name") if name in row)


def in_words(section: str, row: Row) -> str:
    """`policy /fog ttl`."""
    kinds = {"users": "account", "policies": "policy", "permissions": "permissions"}
    kind = kinds.get(section) or section.removesuffix("s").replace("_", " ")
    routing_key = f" ({row['routing_key']})" if row.get("routing_key") else ""
    return printable(f"{kind} {label(section, row)}{routing_key}")


def _of(row: Row, *names: str) -> dict[str, Any]:
    return {name: _emptied(row.get(name)) or None for name in names}


def _emptied(value: Any) -> Any:
    """Erlang writes an empty object as an empty list."""
    if isinstance(value, dict):
        return {name: _emptied(inner) for name, inner in value.items()} or []
    return [_emptied(inner) for inner in value] if isinstance(value, list) else value


@lru_cache(maxsize=8192)
def _stretched(quick: bytes) -> bytes:
    return hashlib.pbkdf2_hmac("sha256", quick, b"rmqcluster definitions", _ROUNDS)
