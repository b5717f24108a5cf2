"""Parses what an inspection brings of the records of the last manual backup and of the backup service.

Any policymaker can write both, so a part that is malformed counts as absent, and never fails the inspection.
"""

from contextlib import suppress
from typing import Any

from rmqcluster.base.strict_json import parse_json
from rmqcluster.cluster.core.points import Gap, GapKind
from rmqcluster.cluster.core.risks import BackupFacts
from rmqcluster.cluster.store import codec, fields


def parse(backup_text: str, points_text: str) -> BackupFacts:
    """Read the two global parameters, each of which is given as JSON text."""
    backup = None
    with suppress(ValueError):
        backup = parse_json(backup_text)
    counts = [_field(backup, fields.amount, "gaps", name) or 0 for name in ("queues", "messages", "uncounted")]
    return BackupFacts(
        at=_field(backup, fields.seconds, "at"),
        messages_at=_field(backup, fields.seconds, "messages_at"),
        points=codec.unsigned(points_text, fields.points),
        gap=Gap(GapKind.CLASSIC, "", *counts) if counts[0] else None,
        failure=_field(backup, fields.remark, "failure", "problem") or "",
    )


def _field(document: Any, validate: fields.Part, *path: str) -> Any:
    """Return the value that these keys lead to, or None if there is no valid one."""
    try:
        for key in path:
            document = document[key]
        return validate(document)
    except (KeyError, TypeError, fields.Malformed):
        return None
