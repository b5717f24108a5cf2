"""Imports a backup's definitions, and finds out which of them RabbitMQ refuses or ignores."""

import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from rmqcluster.backups.model.contents import Inventory, Row
from rmqcluster.backups.model.references import Reference, defined, needed
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.restoring import differences
from rmqcluster.backups.restoring.differences import Deviation, Effect, deviations
from rmqcluster.base.retry import Retry
from rmqcluster.broker.definitions.reading import identity
from rmqcluster.errors import CommandFailed

SETTLE_SECONDS = 60.0  # how long imported rows may take to appear
POLL_SECONDS = 1.0
# Addresses are removed from errors, because RabbitMQ quotes a refused shovel's URI with its password.
_ADDRESS = re.compile(r"://\S*")


def restore_definitions(site: BackupSite, saved: Inventory, to_write: Sequence[Deviation]) -> list[Deviation]:
    """Import these rows, and return those that RabbitMQ has refused or ignored.

    It waits for the added rows to appear, except for those that `_may_be_unseen`. Overwritten rows are not checked.
    """
    refused = _import_rows(to_write, partial(site.ask, "declare"))
    awaited_keys = {row_key(deviation) for deviation in to_write} - {row_key(deviation) for deviation in refused}

    def absent() -> list[Deviation]:
        running = site.contents()
        missing = (
            deviation
            for deviation in deviations(saved, running)
            if deviation.effect is Effect.ADD and row_key(deviation) in awaited_keys
        )
        return [deviation for deviation in missing if not _may_be_unseen(deviation)]

    # RabbitMQ may continue an import after it has answered, and it silently skips some rows.
    reason = "RabbitMQ took the import, but has not created it; see its log"
    never_created = Retry(SETTLE_SECONDS, POLL_SECONDS).until_gone(absent)
    return [*refused, *(replace(deviation, effect=Effect.REFUSE, reason=reason) for deviation in never_created)]


def row_key(deviation: Deviation) -> tuple[str, str]:
    return deviation.section, identity(deviation.section, deviation.row)


def _may_be_unseen(deviation: Deviation) -> bool:
    """Tell whether this row may be missing from the cluster's definitions although its import has succeeded.

    A queue or exchange may have expired or deleted itself, with its bindings, and a shovel may have finished. So this
    is true of all bindings and parameters.
    """
    if deviation.section in ("bindings", "parameters"):
        return True
    return bool(deviation.row.get("auto_delete")) or "x-expires" in (deviation.row.get("arguments") or {})


def _import_rows(rows: Sequence[Deviation], declare: Callable[[dict[str, list[Row]]], object]) -> list[Deviation]:
    """Import the rows with `declare`, and return those that were refused, each with its reason.

    RabbitMQ stops an import at the first row that it refuses, so a refused batch is tried again in halves. A row that
    refers to a refused one is refused too.

    `declare` raises CommandFailed only if RabbitMQ has refused a row. Any other error says nothing about the rows, and
    is passed on.
    """
    refused: list[Deviation] = []
    absent: set[Reference | None] = set()

    def refuse(deviation: Deviation, reason: str) -> None:
        refused.append(replace(deviation, effect=Effect.REFUSE, reason=reason))
        if deviation.effect is Effect.ADD:
            absent.add(defined(deviation.section, deviation.row))

    def attempt(batch: Sequence[Deviation]) -> None:
        importable = []
        for deviation in batch:
            if lacking := next(
                (reference for reference in needed(deviation.section, deviation.row) if reference in absent), None
            ):
                refuse(deviation, differences.needs_refused(lacking))
            else:
                importable.append(deviation)
        try:
            if importable:
                declare(_document(importable))
        except CommandFailed as error:
            if len(importable) == 1:
                refuse(importable[0], _ADDRESS.sub("://…", str(error)))
            else:
                attempt(importable[: len(importable) // 2])
                attempt(importable[len(importable) // 2 :])

    attempt(rows)
    return refused


def _document(rows: Sequence[Deviation]) -> dict[str, list[Row]]:
    """Group the rows by section, as in a definitions file."""
    document: dict[str, list[Row]] = {}
    for deviation in rows:
        document.setdefault(deviation.section, []).append(deviation.row)
    return document
