"""Has the members follow one queue through a window of time. This runs where they can be reached."""

import math
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import asdict, dataclass, field
from itertools import accumulate, pairwise

from rmqcluster.backups.reading.connection import Answer, Brokers
from rmqcluster.backups.replay.history import Checkpoint, Run
from rmqcluster.backups.replay.model import FOREVER_MS, MESSAGES_MAX, ROW_BYTES, Reason, ReplayQuery
from rmqcluster.backups.replay.survey import MARGIN_MS, LogSurvey
from rmqcluster.errors import OperationRefused

RUNS_AT_ONCE = 64


@dataclass(slots=True)
class Traced:
    """What has left one queue within the window."""

    parts: list[bytes] = field(default_factory=list)  # of rows, each in the order of their indexes
    counts: Counter[str] = field(default_factory=Counter)
    size_bytes: int = 0
    gaps: list[tuple[int, int]] = field(default_factory=list)
    last_index: int = 0


class Tracer:
    """Follows the queue that has these replicas. Where entries are missing, it goes on from the next checkpoint."""

    def __init__(
        self,
        brokers: Brokers,
        survey: LogSurvey,
        query: ReplayQuery,
        vhost: str,
        replicas: Collection[str],
        progress: Callable[[], None],
    ) -> None:
        self._brokers = brokers
        self._survey = survey
        self._query = query
        self._vhost = vhost
        self._replicas = replicas
        self._progress = progress
        ends = [index for replica, index in (query.ends or {}).items() if replica in replicas]
        self._end = max(ends, default=FOREVER_MS)
        self._traced = Traced()
        self._unusable: set[tuple[str, str, int]] = set()  # checkpoints, by member, file and offset
        self._start: Checkpoint | None = None
        self._trace = b""  # only the brokers understand it
        self._facts: Answer = {}  # see `rmqcluster_replay_trace.erl`

    def run(self) -> Traced:
        """Raises OperationRefused if the window has too many messages."""
        query, survey = self._query, self._survey
        while not any(each.time_ms < query.since_ms or not each.applied for each in self._usable()):
            if not survey.look_back(1):
                break
        if not self._begin(-1):
            self._add_gap(query.since_ms, FOREVER_MS)
            return self._traced
        self._follow_all()
        if Reason.WAITING in query.reasons and not self._facts["is_deleted"] and self._start is not None:
            self._follow(self._start.node, [], lists_waiting=True)
        self._traced.last_index = self._facts["index"]
        return self._traced

    def _follow_all(self) -> None:
        survey, has_looked_back = self._survey, False
        log = survey.log(self._replicas, self._vhost)
        while not self._is_done():
            index = self._facts["index"]
            if runs := log.following(index, self._end, RUNS_AT_ONCE):
                if self._follow(runs[0].node, runs):
                    continue
            elif not has_looked_back and self._start is not None and index == self._start.applied:
                has_looked_back = True  # The next entry may have been written just before the checkpoint's log began.
                survey.look_back(1)
            elif not survey.look_ahead(self._replicas, log.resumes_after(index)):
                time_ms = self._facts["time"]
                if not self._begin(index):
                    self._add_gap(time_ms, FOREVER_MS)
                    return
            log = survey.log(self._replicas, self._vhost)

    def _is_done(self) -> bool:
        """Tell whether the queue has ended, or the window has, and each delivery within that has had its outcome."""
        facts, checkpoints = self._facts, self._survey.of(self._replicas)
        present = max((each.applied for each in checkpoints if each.taken_ms == math.inf), default=math.inf)
        if facts["is_deleted"] or facts["index"] >= min(present, self._end):
            return True
        # A member that lags has an early index at a late time, so the one that is furthest ahead counts.
        later = [each for each in checkpoints if each.taken_ms > self._query.until_ms + MARGIN_MS and each.applied]
        firsts = {each.node: each.applied for each in sorted(later, key=lambda each: -each.taken_ms)}
        is_past = facts["time"] >= self._query.until_ms or facts["index"] >= max(firsts.values(), default=math.inf)
        return is_past and not facts["is_awaited"]

    def _usable(self) -> list[Checkpoint]:
        found = (each for each in self._survey.of(self._replicas) if each.state_bytes and each.applied <= self._end)
        return [each for each in found if (each.node, each.file, each.offset) not in self._unusable]

    def _begin(self, after: int) -> bool:
        """Go on from the last checkpoint before the window, or else the first after this index, if there is one."""
        since_ms = self._query.since_ms
        while usable := [each for each in self._usable() if each.applied > after]:
            before = [each for each in usable if each.time_ms < since_ms and each.applied]
            start = max(before, key=lambda each: each.applied) if before else min(usable, key=_place)
            self._unusable.add((start.node, start.file, start.offset))
            request = {"step": "begin", "file": start.file, "offset": start.offset, "bytes": start.state_bytes}
            answer, trace = self._brokers.ask(start.node, {"verb": "replay", **request})
            if "problem" in answer:
                self._survey.absent.setdefault(start.node, f"a checkpoint cannot be used: {answer['problem']}")
                continue
            if start.applied and not before:
                self._add_gap(self._facts.get("time", since_ms), start.time_ms)
            self._start, self._trace = start, bytes(trace)
            self._facts = {"index": start.applied, "time": start.time_ms, "is_deleted": False, "is_awaited": False}
            return True
        return False

    def _add_gap(self, from_ms: int, until_ms: int) -> None:
        """Note a time of which nothing is known. The deliveries that awaited their outcome then are unknown too."""
        query = self._query
        if self._facts.get("is_awaited") or from_ms < query.until_ms:
            self._traced.gaps.append((max(from_ms, query.since_ms), until_ms))

    def _follow(self, node: str, runs: list[Run], *, lists_waiting: bool = False) -> bool:
        """Apply these runs, and tell whether that has worked. Otherwise their member is not asked again."""
        self._progress()
        query, traced = self._query, self._traced
        request = {
            "verb": "replay",
            "step": "follow",
            "runs": [run._asdict() for run in runs],
            "since": query.since_ms,
            "until": query.until_ms,
            "reasons": query.reasons,
            "selector": query.selector and asdict(query.selector),
            "lists_waiting": lists_waiting,
        }
        answer, data = self._brokers.ask(node, request, self._trace)
        if "problem" in answer:
            self._survey.drop(node, answer["problem"])
            return False
        offsets = [0, *accumulate(answer["sizes"])]
        traced.parts += [bytes(data[start:end]) for start, end in pairwise(offsets)]
        traced.counts.update(answer["counts"])
        traced.size_bytes += answer["bytes"]
        self._facts, self._trace = answer, bytes(data[offsets[-1] :])
        if sum(map(len, traced.parts)) > MESSAGES_MAX * ROW_BYTES:
            raise OperationRefused(f"that time has over {MESSAGES_MAX:,} messages. Choose a shorter one")
        return True


def _place(checkpoint: Checkpoint) -> tuple[int, int]:
    return checkpoint.applied, checkpoint.time_ms
