"""Adjusts RabbitMQ's export of definitions: adds what some releases omit, and removes our temporary rows. Pure."""

from collections.abc import Mapping, Sequence
from typing import Any

from rmqcluster.broker.definitions.reading import BUILT_IN
from rmqcluster.cluster.core.points import POINTS_PARAMETER
from rmqcluster.cluster.core.queues.helpers import JOURNAL, MIGRATION, MOVER_ACCOUNT, MOVER_EXCHANGE, PREFIX
from rmqcluster.cluster.core.versions import is_older, series

BYTES_MAX = 256 * 1024 * 1024  # the largest export that is read
# The most JSON values in an export, enough for over a million rows. Once parsed, a value takes about 80 bytes,
# however short its text is.
VALUES_MAX = 10_000_000
Rows = Sequence[Mapping[str, Any]]


def omits_internal_exchanges(version: str) -> bool:
    """Tell whether GET /api/definitions of this release leaves out internal exchanges. It keeps their bindings."""
    release = series(version)
    return release is not None and not is_older(version, "4.2.9" if release < (4, 3) else "4.3.3")


def completed(export: Mapping[str, Any], exchanges: Rows, global_parameters: Rows) -> dict[str, Any]:
    """Return the export with these full listings in place of its own, and without bindings to queues that it lacks.

    Such queues are normally exclusive ones, whose bindings are exported by the releases that omit internal exchanges.
    Those releases also omit global parameters whose names begin with `internal`. The default exchange and the other
    built-in ones are left out of the result.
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
    """Return the export without the temporary accounts and exchanges that are used to move messages.

    A migration's journal is removed too, since it contains a password, and so is the backup service's record.
    """
    prefixes = {
        "global_parameters": ("name", MIGRATION),
        "users": ("name", MOVER_ACCOUNT),
        "permissions": ("user", MOVER_ACCOUNT),
        "exchanges": ("name", MOVER_EXCHANGE),
        "bindings": ("source", MOVER_EXCHANGE),
    }
    return _without(_without(export, prefixes), {"global_parameters": ("name", POINTS_PARAMETER)})


def without_conversion(export: Mapping[str, Any]) -> dict[str, Any]:
    """Return the export without a conversion's journal, its helper queues, and their bindings and policies.

    An export is not an atomic snapshot, so it may have only some of them.
    """
    helper_policy = ("name", PREFIX.removesuffix("."))
    prefixes = {"global_parameters": ("name", JOURNAL), "queues": ("name", PREFIX), "bindings": ("destination", PREFIX)}
    return _without(export, prefixes | {"policies": helper_policy, "parameters": helper_policy})


def _without(export: Mapping[str, Any], prefixes: Mapping[str, tuple[str, str]]) -> dict[str, Any]:
    """Return the export without certain rows. `prefixes` has, by section, a field and the prefix that marks them."""
    filtered_sections = {
        section: [row for row in export[section] if not str(row.get(field)).startswith(prefix)]
        for section, (field, prefix) in prefixes.items()
        if section in export
    }
    return {**export, **filtered_sections}
