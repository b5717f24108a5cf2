"""Decides which files of a member's *replay log* go, and when it needs new checkpoints. Pure.

The replay log has the messages that quorum queues have had lately. It consists of RabbitMQ's own write-ahead logs,
which a hard link keeps after RabbitMQ has deleted them, and of rounds of checkpoints, from which the entries of those
logs can be applied again.
"""

import re
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import NamedTuple, Self

SETTING = "RMQCLUSTER_REPLAY_HOURS"
VOLUME_SHARE = 0.1
ROUND_SECONDS = 3600  # While the logs grow at all, a round is made at least this often.
ROUND_BYTES = 32 * 2**20  # Otherwise one is made when they have grown by this much,
COST_FACTOR = 20  # and by so many times the bytes that the last round has cost.
CATCH_UP_PACE = 1.1
_NAME = re.compile(r"(?P<number>[0-9]{10})(?:\.wal|-(?P<ms>[0-9]{13})\.checkpoints)")


@dataclass(frozen=True, slots=True)
class ReplayLogState:
    """What a member announces of its replay log."""

    reach_seconds: int | None  # how far back it reaches; None until it has checkpoints
    size_bytes: int
    trouble: str = ""


class FileName(NamedTuple):
    """The name of a write-ahead log or of a round of checkpoints. Their order is that in which they were begun."""

    number: int  # of the log; for a round, of the log that was being written
    round_ms: int = 0  # the Unix time of a round; 0 for a log

    def __str__(self) -> str:
        return f"{self.number:010}-{self.round_ms:013}.checkpoints" if self.round_ms else f"{self.number:010}.wal"

    @classmethod
    def parse(cls, text: str) -> Self | None:
        match = _NAME.fullmatch(text)
        return match and cls(int(match["number"]), int(match["ms"] or 0))


class KeptFile(NamedTuple):
    name: FileName
    size_bytes: int
    changed_at: float
    is_in_use: bool = False  # RabbitMQ has not deleted this log yet, so it takes no room of its own.


def own_bytes(files: Sequence[KeptFile]) -> int:
    return sum(file.size_bytes for file in files if not file.is_in_use)


def expiry_time(last: float, seconds: float, now: float, times: Collection[float], kept_seconds: float) -> float:
    """Return the time by which files expire, which was `last` so many `seconds` ago.

    It follows the host's clock, which says `now`, but hardly faster than time passes. So a clock that jumps ahead
    deletes nothing. Only if none of the files' `times` is left to expire does it skip to the next of those.
    """
    moment = last + CATCH_UP_PACE * seconds
    return min(now, max(moment, min((each for each in times if each > moment - kept_seconds), default=now)))


def surplus(files: Sequence[KeptFile], oldest_at: float, room_bytes: int) -> list[KeptFile]:
    """Return the files to delete, so that the others reach back only to `oldest_at`, and fit into `room_bytes`.

    `files` are in the order of their names. The oldest go first, and the newest round only if nothing else helps.
    """
    logs = [file for file in files if not file.name.round_ms]
    rounds = [file for file in files if file.name.round_ms]
    going = list(_outdated(rounds, logs[0].name.number if logs else 0, oldest_at))
    for log, following in pairwise(logs):
        # The last round before `oldest_at` needs the entries after it.
        is_expired = log.changed_at < oldest_at - ROUND_SECONDS
        if log.is_in_use or not (is_expired or own_bytes(files) - own_bytes(going) > room_bytes):
            break
        going += [log, *(file for file in _outdated(rounds, following.name.number, oldest_at) if file not in going)]
    for file in (*rounds, *logs):
        if not file.is_in_use and file not in going and own_bytes(files) - own_bytes(going) > room_bytes:
            going.append(file)
    return going


def _outdated(rounds: Sequence[KeptFile], first_number: int, oldest_at: float) -> Iterator[KeptFile]:
    """Yield the rounds whose successor is also from before the first log, or from before `oldest_at`."""
    for earlier, later in pairwise(rounds):
        if later.name.number < first_number or later.name.round_ms < 1000 * oldest_at:
            yield earlier


def reach_seconds(files: Sequence[KeptFile], now: float) -> int | None:
    """Return the age of the first round after which no entry is missing, or None if there is no round at all."""
    first_number = min((file.name.number for file in files if not file.name.round_ms), default=0)
    rounds = [file.name for file in files if file.name.round_ms]
    times = (name.round_ms / 1000 for name in rounds if name.number >= first_number)
    return max(0, round(now - next(times, now))) if rounds else None


def is_round_due(grown_bytes: float, cost_bytes: int, seconds: float) -> bool:
    """Tell whether the logs have grown enough in the `seconds` since the last round."""
    return grown_bytes >= max(ROUND_BYTES, COST_FACTOR * cost_bytes) or (grown_bytes > 0 and seconds >= ROUND_SECONDS)
