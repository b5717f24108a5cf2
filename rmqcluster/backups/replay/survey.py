"""Has the members look through their replay logs for one queue, file by file. This runs where they can be reached."""

import math
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from rmqcluster.backups.reading.connection import Answer, Brokers
from rmqcluster.backups.replay.history import Checkpoint, CommittedLog, Run
from rmqcluster.backups.replay.model import ReplayQuery
from rmqcluster.base.commands import UP
from rmqcluster.cluster.core.replay_log import SETTING, FileName
from rmqcluster.errors import OperationRefused

MARGIN_MS = 2000  # A file's time is known to the second.
FILES_AT_ONCE = 4


@dataclass(slots=True)
class _MemberFiles:
    logs: list[FileName]
    rounds: list[FileName]
    start: int  # The logs from this position up to `stop` are read.
    stop: int
    runs: dict[FileName, list[Run]] = field(default_factory=dict)
    read_rounds: set[FileName] = field(default_factory=set)

    def last_index(self, replicas: Collection[str]) -> int:
        return max((run.last for runs in self.runs.values() for run in runs if run.replica in replicas), default=0)

    def wanted_rounds(self) -> set[FileName]:
        """Return the rounds of the logs that are read, and one on either side. They name all replicas in those."""
        first, last = self.logs[self.start].number, self.logs[self.stop - 1].number
        before = [name for name in self.rounds if name.number < first][-1:]
        after = [name for name in self.rounds if name.number > last][:1]
        return {*before, *(name for name in self.rounds if first <= name.number <= last), *after}


def connect_all(brokers: Brokers, name: str) -> tuple[dict[str, Answer], dict[str, str]]:
    """Return what each member says of its replay log and of the queues with this name, and why the others do not."""
    request = {"verb": "replay", "step": "look", "name": name}
    brokers.connect()
    first = brokers.call(request)
    absent = dict.fromkeys({*first["members"]} - {*first["connected"]}, "it is down")
    absent |= brokers.reach([node for node in first["members"] if node not in absent])
    looks = brokers.ask_all({node: request for node in first["members"] if node not in absent})
    absent |= {node: look["problem"] for node, look in looks.items() if "problem" in look}
    return {node: look for node, look in looks.items() if node not in absent}, absent


class LogSurvey:
    """The checkpoints and runs that the members have of the queues with one name. It begins with the query's window."""

    def __init__(self, brokers: Brokers, query: ReplayQuery, progress: Callable[[], None]) -> None:
        """Raises OperationRefused if no member keeps a replay log."""
        self._brokers = brokers
        self._name = query.name
        self._progress = progress
        looks, self.absent = connect_all(brokers, query.name)
        if not any(look["is_on"] for look in looks.values()):
            raise OperationRefused(
                f"this cluster keeps no replay log. For the future, set {SETTING}=24, on RabbitMQ 4.3 or 4.4, and "
                f"type:  {UP}"
            )
        self.types: dict[str, str] = {vhost: kind for look in looks.values() for vhost, kind in look["queues"]}
        self.checkpoints = [_checkpoint(node, row) for node, look in looks.items() for row in look["present"]]
        members = {node: _member_files(dict(look["files"]), query) for node, look in looks.items()}
        self._members = {node: files for node, files in members.items() if files.logs}
        self._read()

    @property
    def files(self) -> dict[str, list[str]]:
        """The names of the files that were read, by member."""
        return {node: list(map(str, sorted({*at.runs, *at.read_rounds}))) for node, at in self._members.items()}

    @property
    def begins_ms(self) -> int:
        """The time of the earliest round on any member, or 0 if there is none."""
        return min((name.round_ms for at in self._members.values() for name in at.rounds[:1]), default=0)

    def of(self, replicas: Collection[str]) -> list[Checkpoint]:
        return [each for each in self.checkpoints if each.replica in replicas]

    def log(self, replicas: Collection[str], vhost: str) -> CommittedLog:
        runs = [run for at in self._members.values() for name in sorted(at.runs) for run in at.runs[name]]
        running = [each for each in self.checkpoints if each.vhost == vhost and each.taken_ms == math.inf]
        is_replaced = bool(running) and all(each.replica not in replicas for each in running)
        is_gone = is_replaced or self.types.get(vhost) != "quorum"
        return CommittedLog([run for run in runs if run.replica in replicas], self.of(replicas), is_gone=is_gone)

    def look_back(self, logs: int) -> bool:
        """Read so many earlier logs of each member. Tell whether there were any."""
        members = [at for at in self._members.values() if at.start]
        for at in members:
            at.start = max(0, at.start - logs)
        self._read()
        return bool(members)

    def look_ahead(self, replicas: Collection[str], index: float) -> bool:
        """Read the next log of each member that has shown no entry from this index on. Tell whether there was any."""
        members = [at for at in self._members.values() if at.stop < len(at.logs) and at.last_index(replicas) < index]
        for at in members:
            at.stop += 1
        self._read()
        return bool(members)

    def drop(self, node: str, problem: str) -> None:
        """Go on without a member's files."""
        self.absent[node] = problem
        self._members.pop(node, None)
        self.checkpoints = [each._replace(state_bytes=0) if each.node == node else each for each in self.checkpoints]

    def _read(self) -> None:
        rounds = {node: at.wanted_rounds() - at.read_rounds for node, at in self._members.items()}
        for node, rows in self._ask("checkpoints", rounds, name=self._name).items():
            self._members[node].read_rounds |= rounds[node]
            self.checkpoints += [_checkpoint(node, row) for row in rows]
        replicas = sorted({replica for each in self.checkpoints for replica in each.replicas})
        while logs := {node: unread for node, at in self._members.items() if (unread := _unread(at))}:
            for node, rows in self._ask("runs", logs, replicas=replicas).items():
                runs = [Run(node=node, **row) for row in rows]
                self._members[node].runs |= {log: [run for run in runs if run.file == str(log)] for log in logs[node]}

    def _ask(self, step: str, files: Mapping[str, Iterable[FileName]], **fields: object) -> dict[str, list[Any]]:
        self._progress()
        files = {node: names for node, names in files.items() if names}
        request = {"verb": "replay", "step": step, **fields}
        answers = self._brokers.ask_all(
            {node: request | {"files": [*map(str, names)]} for node, names in files.items()}
        )
        for node, answer in answers.items():
            if "problem" in answer:
                self.drop(node, answer["problem"])
        return {node: answer["found"] for node, answer in answers.items() if "problem" not in answer}


def _unread(files: _MemberFiles) -> list[FileName]:
    return [log for log in files.logs[files.start : files.stop] if log not in files.runs][:FILES_AT_ONCE]


def _member_files(changed_ms: Mapping[str, int], query: ReplayQuery) -> _MemberFiles:
    """Choose the logs from the last round before the window up to its end."""
    names = sorted(filter(None, map(FileName.parse, changed_ms)))
    logs, rounds = [name for name in names if not name.round_ms], [name for name in names if name.round_ms]
    number = max((name.number for name in rounds if name.round_ms < query.since_ms - MARGIN_MS), default=0)
    start = min(sum(log.number < number for log in logs), len(logs) - 1)
    ending = (place for place, log in enumerate(logs) if changed_ms[str(log)] > query.until_ms + MARGIN_MS)
    return _MemberFiles(logs, rounds, start, max(start, next(ending, len(logs) - 1)) + 1)


def _checkpoint(node: str, row: Mapping[str, Any]) -> Checkpoint:
    name = FileName.parse(row.get("file", ""))
    facts = (row["vhost"], row["replica"], row["replicas"], row["index"], row["term"], row["time"])
    if name is None:
        return Checkpoint(node, *facts, math.inf)
    return Checkpoint(node, *facts, name.round_ms, row["bytes"], row["file"], row["offset"])
