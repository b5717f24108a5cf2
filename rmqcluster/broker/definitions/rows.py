"""Identifies, compares and names the rows of definitions, alike for a file and for any broker's report. Pure.

A *section* is a list in the definitions, such as `queues`, and a *row* is one entry of it. A row is *sealed* if its
secret was replaced by a digest, so that it can be stored.
"""

import hashlib
import json
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.leftovers import TAG
from rmqcluster.broker.definitions.own_arguments import without_own
from rmqcluster.broker.definitions.reading import identity

Row = Mapping[str, Any]
SECTIONS = (  # in the order of an import: each may refer to those before it
    *("users", "vhosts", "permissions", "global_parameters", "policies"),
    *("exchanges", "topic_permissions", "queues", "bindings", "parameters"),
)
SEALED = "sealed"  # the field of a sealed row that has the digest of its secret
_COMPARED = {  # The other fields only identify a row, or differ between versions of RabbitMQ.
    "permissions": ("configure", "write", "read"),
    "topic_permissions": ("write", "read"),
    "global_parameters": ("value",),
    "policies": ("pattern", "apply-to", "priority", "definition"),
    "exchanges": ("type", "auto_delete", "internal", "arguments"),
    "queues": ("auto_delete", "arguments"),
    "parameters": ("value",),
}
# The components of parameters that have no secret. Any other may hold a URI with a password.
_WITHOUT_SECRETS = ("operator_policy", "vhost-limits")
# PBKDF2 rounds, against guessing a password in a value whose rest is known. They are few because a file may have
# thousands of values.
_ROUNDS = 2000


def key(section: str, row: Row) -> str:
    """Return a text that identifies the row among those of all sections. It begins with the section and a space."""
    return f"{section} {identity(section, row)}"


def essence(section: str, row: Row) -> dict[str, Any]:
    """Return the fields by which two rows with the same key are compared, normalised.

    Tags become a sorted list. Any other field that is missing, empty, false or 0 becomes None, except for a password's
    hash, which is kept as it is, and a missing `apply-to`, which is "all".
    """
    if section == "users":
        return {
            "password_hash": row.get("password_hash"),
            "tags": sorted(tags(row) - {TAG}),
            **_normalized_fields(row, "limits"),
        }
    if section == "vhosts":
        fields = {**(row.get("metadata") or {}), **row}
        queue_type = fields.get("default_queue_type")
        default = None if queue_type in ("undefined", "classic") else queue_type
        return {
            **_normalized_fields(fields, "description"),
            "tags": sorted(tags(fields)),
            "default_queue_type": default,
        }
    if section == "queues" and isinstance(row.get("arguments"), dict):
        row = {**row, "arguments": without_own(row["arguments"])}
    return _normalized_fields({"apply-to": "all", **row}, *_COMPARED.get(section, ()))


def tags(row: Row) -> set[str]:
    """Return the tags of an account or a virtual host, which may be a list or comma-separated text."""
    value = row.get("tags") or ""
    return {str(tag).strip() for tag in (value if isinstance(value, list) else str(value).split(",")) if tag}


def secret_field(section: str, row: Row) -> str | None:
    """Return the name of the row's field that must be neither shown nor stored, or None."""
    if section == "users":
        return "password_hash"
    is_secret = section in ("parameters", "global_parameters") and row.get("component") not in _WITHOUT_SECRETS
    return "value" if is_secret else None


def sealed(section: str, row: Row) -> dict[str, Any]:
    """Return a copy of the row with a digest in place of its secret. It can still be compared, but not imported.

    An account's plain `password` stays in the row. `applied.sealed` replaces that too.
    """
    field = secret_field(section, row)
    if field is None or SEALED in row:
        return dict(row)
    public_fields = {name: value for name, value in row.items() if name != field}
    return {**public_fields, SEALED: digest(_with_empty_lists(row.get(field)) or None, slow=True)}


def digest(value: object, *, slow: bool = False) -> str:
    """Return a short hash of a JSON value. Use `slow` if the value may contain a password."""
    quick = hashlib.sha256(json.dumps(value, sort_keys=True).encode()).digest()
    return (_stretched(quick) if slow else quick).hex()[:16]


def label(section: str, row: Row) -> str:
    """Return the names that identify a row for an operator, such as `/fog ttl`."""
    if section == "bindings":
        return f"{row.get('vhost')} {row.get('source')} -> {row.get('destination')}"
    return " ".join(str(row[name]) for name in ("vhost", "component", "user", "exchange", "name") if name in row)


def in_words(section: str, row: Row) -> str:
    """Return the row's kind and label for a message, such as `policy /fog ttl`."""
    kinds = {"users": "account", "policies": "policy", "permissions": "permissions"}
    kind = kinds.get(section) or section.removesuffix("s").replace("_", " ")
    routing_key = f" ({row['routing_key']})" if row.get("routing_key") else ""
    return printable(f"{kind} {label(section, row)}{routing_key}")


def _normalized_fields(row: Row, *names: str) -> dict[str, Any]:
    return {name: _with_empty_lists(row.get(name)) or None for name in names}


def _with_empty_lists(value: Any) -> Any:
    """Replace every empty object in the value by an empty list, which is how Erlang writes one."""
    if isinstance(value, dict):
        return {name: _with_empty_lists(inner) for name, inner in value.items()} or []
    return [_with_empty_lists(inner) for inner in value] if isinstance(value, list) else value


@lru_cache(maxsize=8192)
def _stretched(quick: bytes) -> bytes:
    return hashlib.pbkdf2_hmac("sha256", quick, b"rmqcluster definitions", _ROUNDS)
