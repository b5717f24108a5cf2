"""Imports definitions so that a row which RabbitMQ refuses costs only itself and the rows that need it."""

import re
from collections.abc import Callable, Sequence
from dataclasses import replace

from rmqcluster.errors import CommandFailed
from rmqcluster.operate.backup.contents import Row
from rmqcluster.operate.backup.differences import Deviation, Effect, needs_refused
from rmqcluster.operate.backup.references import Reference, defined, needed

_ADDRESS = re.compile(r"://\S*")  # RabbitMQ quotes the URI of a shovel that it refuses, password included


def import_rows(rows: Sequence[Deviation], declare: Callable[[dict[str, list[Row]]], object]) -> list[Deviation]:
    """Returns those that were refused, each with its reason. Passes on every error of `declare` but CommandFailed.

    `declare` raises CommandFailed only for HTTP 400; any other failure says nothing about a row.
    RabbitMQ ends an import at the first row that it refuses, so a refused part is tried again in halves.
    """
    refused: list[Deviation] = []
    absent: set[Reference | None] = set()

    def refuse(deviation: Deviation, reason: str) -> None:
        refused.append(replace(deviation, effect=Effect.REFUSE, reason=reason))
        if deviation.effect is Effect.ADD:
            absent.add(defined(deviation.section, deviation.row))

    def attempt(part: Sequence[Deviation]) -> None:
        possible = []
        for deviation in part:
            if lacking := next((x for x in needed(deviation.section, deviation.row) if x in absent), None):
                refuse(deviation, needs_refused(lacking))
            else:
                possible.append(deviation)
        try:
            if possible:
                declare(_document(possible))
        except CommandFailed as error:
            if len(possible) == 1:
                refuse(possible[0], _ADDRESS.sub("://…", str(error)))
            else:
                attempt(possible[: len(possible) // 2])
                attempt(possible[len(possible) // 2 :])

    attempt(rows)
    return refused


def _document(rows: Sequence[Deviation]) -> dict[str, list[Row]]:
    document: dict[str, list[Row]] = {}
    for deviation in rows:
        document.setdefault(deviation.section, []).append(deviation.row)
    return document
