"""Puts together one queue's committed log from what its replicas have written. Pure.

A replica also writes entries that a later leader overwrites. Two facts of Raft tell those from the committed ones. An
entry that a replica has applied is committed, and so are all earlier ones of its term. And if a leader's first entry is
committed, so is the one that it followed in any replica's log.
"""

import math
from bisect import bisect_right
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple


class Run(NamedTuple):
    """Consecutive entries of one replica and term. See `rmqcluster_replay_wal.erl`."""

    node: str
    replica: str
    term: int
    first: int
    last: int
    begins_term: bool = False
    is_deletion: bool = False
    file: str = ""
    writer: int = 0
    start: int = 0
    end: int = 0


class Checkpoint(NamedTuple):
    """An entry that a replica had applied. See `rmqcluster_replay_checkpoints.erl`."""

    node: str
    vhost: str
    replica: str
    replicas: Sequence[str]
    applied: int
    term: int | None
    time_ms: int = 0  # of the last command before it, or of the queue's creation; 0 if there was none
    taken_ms: float = 0  # by its member's clock; infinite for a running replica
    state_bytes: int = 0  # 0 if it has no state
    file: str = ""
    offset: int = 0


def incarnations(checkpoints: Collection[Checkpoint]) -> list[set[str]]:
    """Return the ids of the replicas of each queue that has had the name, the earliest queue first."""
    groups: list[set[str]] = []
    for checkpoint in checkpoints:
        ids = {checkpoint.replica, *checkpoint.replicas}
        first, *others = [group for group in groups if not group.isdisjoint(ids)] or [ids]
        first.update(ids, *others)
        groups = [group for group in groups if group not in others] + [first] * (first not in groups)
    return sorted(groups, key=lambda group: max(each.time_ms for each in checkpoints if each.replica in group))


class CommittedLog:
    """The entries that are known to be committed, each from one run.

    `runs` have each replica's in the order of writing. The deletion of a queue that `is_gone` counts as committed.
    """

    def __init__(self, runs: Sequence[Run], checkpoints: Iterable[Checkpoint], *, is_gone: bool) -> None:
        applied = [(each.term, each.applied) for each in checkpoints if each.term is not None]
        deletions = [(run.term, run.last) for run in runs if run.is_deletion and is_gone]
        ends = _committed_ends(runs, [*applied, *sorted(deletions)[-1:]])
        committed = (run._replace(last=min(run.last, ends.get(run.term, 0))) for run in runs)
        self.runs = _without_overlaps([run for run in committed if run.first <= run.last])
        self._firsts = [run.first for run in self.runs]

    def following(self, index: int, last: int, most: int) -> list[Run]:
        """Return the runs of one member that go on after `index` without a gap, up to `last`."""
        position = max(0, bisect_right(self._firsts, index + 1) - 1)
        found: list[Run] = []
        for run in self.runs[position : position + most]:
            if not run.first <= index + 1 <= min(run.last, last) or (found and run.node != found[0].node):
                break
            found.append(run._replace(first=index + 1, last=min(run.last, last)))
            index = found[-1].last
        return found

    def resumes_after(self, index: int) -> float:
        """Return the first index of the next run, or infinity. A rebuilt member's runs may lie far ahead."""
        return next((first for first in self._firsts if first > index), math.inf)


def _committed_ends(runs: Sequence[Run], known: Collection[tuple[int, int]]) -> dict[int, int]:
    """Return each term's last index that is committed. `known` has the term and index of some committed entries."""
    ends = dict(sorted(known))
    for term, first in sorted({run.term: run.first for run in runs if run.begins_term}.items(), reverse=True):
        if term in ends and (earlier_term := _term_before(runs, term, first)) is not None:
            ends[earlier_term] = max(first - 1, ends.get(earlier_term, 0))
    return ends


def _term_before(runs: Sequence[Run], term: int, first: int) -> int | None:
    """Return the term of the committed entry before a leader's first one, or None if that is not certain.

    A majority has written it, so it is the only one there unless leaders have overwritten each other. Then two replicas
    have to agree, since a snapshot may have replaced the entry of one without leaving a sign in its files.
    """
    written: dict[str, int] = {}
    terms, witnesses = set(), {}
    for run in runs:
        if run.first < first <= run.last + 1 and run.term < term:
            written[run.replica] = run.term
            terms.add(run.term)
        if run.begins_term and run.term == term and run.replica in written:
            witnesses[run.replica] = written[run.replica]
    candidates = set(witnesses.values()) if len(witnesses) > 1 else terms
    return candidates.pop() if len(candidates) == 1 else None


def _without_overlaps(runs: Sequence[Run]) -> list[Run]:
    """Choose one run for each index. They stay with a member for as long as possible."""
    waiting = sorted(runs, key=lambda run: run.first, reverse=True)
    chosen: list[Run] = []
    begun: list[Run] = []
    index = 0
    while waiting or begun:
        index = index if begun else max(index, waiting[-1].first)
        while waiting and waiting[-1].first <= index:
            begun.append(waiting.pop())
        if begun := [run for run in begun if run.last >= index]:
            node = chosen[-1].node if chosen else ""
            best = max(begun, key=lambda run: (run.node == node, run.last))
            chosen.append(best._replace(first=index))
            index = best.last + 1
    return chosen
