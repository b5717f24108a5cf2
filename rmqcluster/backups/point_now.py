"""Asks the running backup service for a restore point now, and waits for it. See `deciding/point_requests.py`."""

import secrets
from collections.abc import Callable
from contextlib import suppress

from rmqcluster.backups.deciding.point_requests import PATIENCE_SECONDS, CopyWait, PointWait
from rmqcluster.base.commands import UP, Command
from rmqcluster.base.retry import Retry
from rmqcluster.broker.http import ManagementClient, api_path
from rmqcluster.cluster.core.points import POINTS_PARAMETER, REQUEST_PARAMETER, PointAnswer, PointsRecord
from rmqcluster.cluster.status.backups import obstacle_words
from rmqcluster.cluster.store import codec, fields
from rmqcluster.errors import BrokerUnavailable, CommandFailed, RmqclusterError

POLL_SECONDS = 0.25


class NoPoint(CommandFailed):
    """No point is known to have been made. The message is the reason."""


def require_service(admin: ManagementClient) -> None:
    """Raise NoPoint unless the cluster has a service that takes requests. It may still be dead, or fail."""
    _serving(_read(admin)[1])


def make_point(admin: ManagementClient, waiting: Callable[[int], None]) -> tuple[PointAnswer, PointsRecord]:
    """Return the answer about a point that has begun after this call and reached its destination, and the record then.

    `waiting` is called between two looks, with the number of messages that the service has read for its present point.
    Raises NoPoint if the attempt fails, or the service stops making progress, and other errors if the brokers fail.
    """
    replaced, before = _read(admin)
    token = secrets.token_hex(16)
    wait = PointWait(token, replaced, _serving(before))
    admin.send("PUT", api_path("global-parameters", REQUEST_PARAMETER), {"value": token})

    def look() -> PointAnswer | None:
        wait.has_advanced = False
        requested, record = _read(admin)
        if (answer := wait.look(requested, record)) is None:
            waiting((record and record.read_messages) or 0)
        return answer

    retry = Retry(PATIENCE_SECONDS, POLL_SECONDS, (BrokerUnavailable,), has_advanced=lambda: wait.has_advanced)
    answer = retry.until(look)
    if answer is None:
        raise NoPoint(f"the backup service has made no progress for {PATIENCE_SECONDS:g} s. See: {Command('status')}")
    if answer.obstacle is not None:
        raise NoPoint(obstacle_words(answer.obstacle))
    return answer, wait.record


def await_copy(admin: ManagementClient, number: int, before: PointsRecord, waiting: Callable[[int], None]) -> bool:
    """Wait while copies advance, and tell whether a second host has reported this point or a later one.

    `waiting` is called as in `make_point`, with no messages.
    """
    wait = CopyWait(number, before)

    def look() -> bool:
        record = None
        with suppress(RmqclusterError):  # The point has been made all the same.
            record = _read(admin)[1]
        if not (is_copied := wait.look(record)):
            waiting(0)
        return is_copied

    return Retry(PATIENCE_SECONDS, POLL_SECONDS, has_advanced=lambda: wait.has_advanced).until(look)


def _serving(record: PointsRecord | None) -> PointsRecord:
    if record is None:
        raise NoPoint("this cluster makes none. See docs/backup.md")
    if record.read_messages is None:
        raise NoPoint(f"the backup service takes no requests. Update it:  {UP}")
    return record


def _read(admin: ManagementClient) -> tuple[object, PointsRecord | None]:
    """Return the request and the record. An administrator may lack the cookie, so the signature is not checked."""
    values = {row.get("name"): row.get("value") for row in admin.rows("/api/global-parameters")}
    return values.get(REQUEST_PARAMETER), codec.unsigned(str(values.get(POINTS_PARAMETER)), fields.points)
