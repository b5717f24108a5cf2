"""Has a restore point made before a purge, and says what a restore could not bring back."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum, auto
from typing import Any

from rmqcluster.backups import point_now
from rmqcluster.backups.deciding.point_requests import is_copy_expected, is_copy_overdue, lacks
from rmqcluster.base.commands import Command
from rmqcluster.base.text import Say, listed, printable
from rmqcluster.broker.admin.purge import PLANNED, Entry
from rmqcluster.broker.http import ManagementClient
from rmqcluster.cluster.core.points import PointAnswer
from rmqcluster.errors import RmqclusterError

NAMES_SHOWN = 5


@dataclass(frozen=True, slots=True)
class PurgePointRequest:
    """A request for a point before the `PurgeRequest` with these fields. The answer is that of `protect`."""

    only_plan: bool = False
    queues: Sequence[str] = ()
    vhost: str | None = None


class Unsaved(StrEnum):
    """Why purged messages may be in no point. The values are printed with `--json`."""

    TYPE = auto()  # No point can have a classic queue's messages.
    NO_POINT = auto()
    GAP = auto()  # The point has been made, and lacks the queue.
    ONE_HOST = auto()  # No second host has reported its copy of the local point.


def protect(
    admin: ManagementClient,
    entries: list[Entry],
    waiting: Callable[[int], None],
    *,
    only_plan: bool,
    is_spread: Callable[[], bool] = lambda: False,
    say: Say = lambda _: None,
) -> dict[str, Any]:
    """Have a point made for this plan of a purge, unless it could have none of the messages.

    The answer has the number of that "point" or None, whether one "is_due" after a plan, and the "warnings". Each of
    those has a "kind" of `Unsaved`, and a "text". `is_spread` tells whether the members are known to be on several
    hosts.
    """
    purged = [entry for entry in entries if entry["outcome"] == PLANNED]
    readable = [entry for entry in purged if entry["type"] == "quorum"]
    warnings = []
    if others := [entry for entry in purged if entry["type"] != "quorum"]:
        text = f"restore points never have the messages of classic queues: {_names(others)}"
        warnings.append(_warning(Unsaved.TYPE, text))
    try:
        if readable and not only_plan:
            answer, uncopied = _copied_point(admin, waiting, is_spread, say)
            warnings += uncopied
            return {"point": answer.number, "is_due": False, "warnings": [*warnings, *_gaps(answer, readable)]}
        if readable:
            point_now.require_service(admin)
    except RmqclusterError as error:
        return without_point(error, warnings)
    return {"point": None, "is_due": bool(readable), "warnings": warnings}


def _copied_point(
    admin: ManagementClient, waiting: Callable[[int], None], is_spread: Callable[[], bool], say: Say
) -> tuple[PointAnswer, list[dict[str, str]]]:
    """Have a point made and, if it is local, wait for its copy. Return the last point, and a warning if none came."""
    first, record = point_now.make_point(admin, waiting)
    if first.number is None or not is_copy_expected(record, is_spread):
        return first, []
    answer, is_copied = first, False
    if not is_copy_overdue(record):
        say(f"restore point {first.number} is on host {record.host}; waiting for its copy on a second host")
        is_copied = point_now.await_copy(admin, first.number, record, waiting)
        with suppress(RmqclusterError):  # Otherwise no point would have what was published during that wait.
            answer, record = point_now.make_point(admin, waiting)
    text = (
        f"point {answer.number} is only on host {record.host}, since no other has reported a copy in time. "
        f"If that host is lost first, the purge cannot be undone. See: {Command('status')}"
    )
    return answer, [] if is_copied else [_warning(Unsaved.ONE_HOST, text)]


def without_point(reason: object, warnings: Sequence[dict[str, str]] = ()) -> dict[str, Any]:
    """Return the answer of `protect` if no point can be had."""
    warning = _warning(Unsaved.NO_POINT, f"no restore point is made first: {reason}")
    return {"point": None, "is_due": False, "warnings": [*warnings, warning]}


def _gaps(answer: PointAnswer, entries: list[Entry]) -> Iterator[dict[str, str]]:
    for verdict, verb in ((True, "lacks"), (None, "may lack")):
        if missing := [entry for entry in entries if lacks(answer, (entry["vhost"], entry["name"])) is verdict]:
            text = f"point {answer.number} {verb} the messages of {_names(missing)}"
            yield _warning(Unsaved.GAP, f"{text}. For the reason, see: {Command('backup list')}")


def _warning(kind: Unsaved, text: str) -> dict[str, str]:
    return {"kind": kind, "text": text}


def _names(entries: list[Entry]) -> str:
    return listed(tuple(printable(entry["name"], 80) for entry in entries), NAMES_SHOWN)
