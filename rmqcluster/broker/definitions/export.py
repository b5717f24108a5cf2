"""RabbitMQ's export of definitions: what some releases leave out of it, and how large it may be. Pure."""

from collections.abc import Mapping, Sequence
from typing import Any

from rmqcluster.broker.definitions.reading import BUILT_IN
from rmqcluster.cluster.core.queues.helpers import JOURNAL, MIGRATION, MOVER_ACCOUNT, MOVER_EXCHANGE, PREFIX
from rmqcluster.cluster.core.versions import is_older, series

BYTES_MAX = 256 * 1024 * 1024
VALUES_MAX = 10_000_000  # over a million rows. Parsed, a value takes some 80 bytes, however short its text
Rows = Sequence[Mapping[str, Any]]


def omits_internal_exchanges(version: str) -> bool:
    """Does GET /api/definitions of this release? It keeps their bindings."""
    release = series(version)
    return release is not None and not is_older(version, "4.2.9" if release < (4, 3) else "4.3.3")


def completed(export: Mapping[str, Any], exchanges: Rows, global_parameters: Rows) -> dict[str, Any]:
    """The export with these full listings in place of its own, and without the bindings of exclusive queues.

    The releases that omit internal exchanges also omit global parameters named internal…, and keep those bindings.
    """
    queues = {(row.get("vhost"), row.get("name")) for row in export.get("queues", ())}
    return {
        **export,
        "exchanges": [row for row in exchanges if row.get("name") not in ("", *BUILT_IN)],
        "global_parameters": list(global_parameters),
        "bindings": [
            row
            for row in export.get("bindings", ())
            if row.get("destination_type") != "queue" or (row.get("vhost"), row.get("destination")) in queues
        ],
    }


def without_helpers(export: Mapping[str, Any]) -> dict[str, Any]:
    """Without the accounts and exchanges of movers, and a migration's journal, which has a password."""
    marks = {
        "global_parameters": ("name", MIGRATION),
        "users": ("name", MOVER_ACCOUNT),
        "permissions": ("user", MOVER_ACCOUNT),
        "exchanges": ("name", MOVER_EXCHANGE),
        "bindings": ("source", MOVER_EXCHANGE),
    }
    return _without(export, marks)


def without_conversion(export: Mapping[str, Any]) -> dict[str, Any]:
    """Without a conversion's journal and helpers. An export is no snapshot, so it may have only some of them."""
    shield = ("name", PREFIX.removesuffix("."))
    marks = {"global_parameters": ("name", JOURNAL), "queues": ("name", PREFIX), "bindings": ("destination", PREFIX)}
    return _without(export, marks | {"policies": shield, "parameters": shield})


def _without(export: Mapping[str, Any], marks: Mapping[str, tuple[str, str]]) -> dict[str, Any]:
    kept = {
        section: [row for row in export[section] if not str(row.get(field)).startswith(prefix)]
        for section, (field, prefix) in marks.items()
        if section in export
    }
    return {**export, **kept}
