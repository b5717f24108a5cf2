"""The record of replays, which lets an interrupted one go on with just the same messages.

A replay writes to the logs that it reads from, and so could push its own source out. The members therefore *hold* its
files until it has ended, or for a day.
"""

import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, NamedTuple

from rmqcluster.backups.model.contents import REPLAYS_PARAMETER, Inventory
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.replay.model import ReplayQuery
from rmqcluster.base.strict_json import parse_json

ENDED_MAX = 200


class ReplaySpan(NamedTuple):
    """Which messages a replay, or the undoing of a `loss`, brings back: by when and why they had left their queue."""

    vhost: str
    queue: str
    into: str
    reasons: Sequence[str]
    first_ms: int
    last_ms: int
    loss: str = ""  # its id
    gaps: Sequence[Sequence[int]] = ()  # from and until when it has brought back nothing

    def overlaps(self, other: "ReplaySpan") -> bool:
        """Tell whether both may bring the same message to the same queue."""
        if (self.vhost, self.queue, self.into) != (other.vhost, other.queue, other.into):
            return False
        if self.loss and other.loss:
            return self.loss == other.loss
        first_ms, last_ms = max(self.first_ms, other.first_ms), min(self.last_ms, other.last_ms)
        is_in_gap = any(from_ms < first_ms and last_ms < until_ms for from_ms, until_ms in (*self.gaps, *other.gaps))
        is_same_time = first_ms <= last_ms and not is_in_gap
        return is_same_time and not set(self.reasons).isdisjoint(other.reasons)


@dataclass(frozen=True, slots=True)
class BegunReplay:
    """A replay, or the undoing of a loss, that has begun to write."""

    words: str  # the command that continues it
    query: ReplayQuery  # with the virtual host, and the ends that make it find the same again
    checksum: str
    span: ReplaySpan
    mark: str | None = None
    point_stamp: float | None = None
    lines: Sequence[str] = ()  # what its first plan has said of the loss

    @property
    def key(self) -> str:
        return hashlib.sha256(json.dumps([self.query.vhost, self.query.name]).encode()).hexdigest()[:16]


def begun(running: Inventory, name: str | None = None, vhost: str | None = None) -> list[BegunReplay]:
    """Return the unfinished replays of the queues with this name, or all."""
    rows = _record(running)["begun"].values()
    found = (
        BegunReplay(**row | {"query": ReplayQuery.from_json(row["query"]), "span": ReplaySpan(*row["span"])})
        for row in rows
    )
    return [each for each in found if name in (None, each.query.name) and vhost in (None, each.query.vhost)]


def ended(running: Inventory) -> list[ReplaySpan]:
    """Return what the last replays that have ended have brought back."""
    return [ReplaySpan(*row) for row in _record(running)["ended"]]


@dataclass(frozen=True, slots=True)
class ReplayMark:
    """Records a replay from before its first message until after its last. It needs these `files` of each member."""

    site: BackupSite
    replay: BegunReplay
    files: Mapping[str, Sequence[str]]

    def begin(self) -> None:
        self.site.ask_about_replay("hold", {"keys": [self.replay.key], "files": self.files}, None)
        record = _record(self.site.contents())
        _store(self.site, record | {"begun": record["begun"] | {self.replay.key: asdict(self.replay)}})

    def end(self) -> None:
        record = _record(self.site.contents())
        others = {key: row for key, row in record["begun"].items() if key != self.replay.key}
        _store(self.site, {"begun": others, "ended": [*record["ended"], self.replay.span][-ENDED_MAX:]})
        self.site.ask_about_replay("hold", {"keys": [self.replay.key], "files": {}}, None)


def abandon(site: BackupSite, running: Inventory) -> None:
    """Give up all unfinished replays."""
    if keys := list((record := _record(running))["begun"]):
        _store(site, record | {"begun": {}})
        site.ask_about_replay("hold", {"keys": keys, "files": {}}, None)


def _record(running: Inventory) -> dict[str, Any]:
    """The value is JSON in a text, since RabbitMQ keeps neither null nor an empty object in a parameter."""
    return {"begun": {}, "ended": [], **parse_json(running.parameter(REPLAYS_PARAMETER).get("record", "{}"))}


def _store(site: BackupSite, record: Mapping[str, Any]) -> None:
    value = {"record": json.dumps(record)}
    site.ask("declare", {"global_parameters": [{"name": REPLAYS_PARAMETER, "value": value}]})
