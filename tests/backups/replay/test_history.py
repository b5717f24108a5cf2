"""Generated histories of Raft, in which leaders overwrite each other's entries, against the log that was committed."""

import random

import pytest

from rmqcluster.backups.replay.history import Checkpoint, CommittedLog, Run, incarnations

NODES = "abc"


class Raft:
    """Each log has the terms of its entries. `written` has each write as (index, term, whether it begins the term)."""

    def __init__(self, rng):
        self.rng = rng
        self.logs = {node: [] for node in NODES}
        self.terms = dict.fromkeys(NODES, 0)
        self.written = {node: [] for node in NODES}
        self.leader = None
        self.committed = []

    def step(self):
        node = self.rng.choice(NODES)
        action = self.rng.choice(("elect", "append", "append", "replicate", "replicate", "snapshot"))
        if action == "elect" or self.leader is None:
            self.elect(node, self.rng.choice([other for other in NODES if other != node]))
        elif action == "append":
            self._write(self.leader, len(self.logs[self.leader]) + 1, self.terms[self.leader])
        elif node != self.leader and self.terms[node] <= self.terms[self.leader]:
            self.replicate(node, is_snapshot=action == "snapshot")

    def elect(self, node, voter):
        if (self.logs[node][-1:], len(self.logs[node])) >= (self.logs[voter][-1:], len(self.logs[voter])):
            self.leader = node
            self.terms[node] = self.terms[voter] = max(self.terms.values()) + 1
            self._write(node, len(self.logs[node]) + 1, self.terms[node])

    def replicate(self, node, *, is_snapshot=False, most=3):
        theirs, term = self.logs[self.leader], self.terms[self.leader]
        self.terms[node] = term
        if is_snapshot and self.logs[node][: len(self.committed)] != self.committed:
            self.logs[node] = list(self.committed)
        same = next(
            (at for at, pair in enumerate(zip(self.logs[node], theirs, strict=False)) if len({*pair}) > 1), None
        )
        same = min(len(self.logs[node]), len(theirs)) if same is None else same
        end = min(len(theirs), same + most)
        for index in range(same + 1, end + 1):
            self._write(node, index, theirs[index - 1])
        if end > len(self.committed) and theirs[end - 1] == term:
            self.committed = theirs[:end]

    def _write(self, node, index, term):
        self.logs[node][index - 1 :] = [term]
        self.written[node].append((index, term, term not in self.logs[node][:-1]))

    def runs(self, node):
        runs = []
        for index, term, is_first in self.written[node]:
            if runs and (runs[-1].term, runs[-1].last + 1) == (term, index) and self.rng.random() < 0.8:
                runs[-1] = runs[-1]._replace(last=index)
            else:
                runs.append(Run(node, node, term, index, index, begins_term=is_first))
        return runs


def played(seed):
    raft = Raft(random.Random(seed))
    for _ in range(60):
        raft.step()
    return raft


def found_entries(raft, runs):
    present = Checkpoint("a", "/", "a", NODES, len(raft.committed), raft.committed[-1] if raft.committed else None)
    log = CommittedLog(runs, [present], is_gone=False)
    return [(index, run.term) for run in log.runs for index in range(run.first, run.last + 1)]


@pytest.mark.parametrize("lost", ["", *NODES])
def test_the_logs_of_any_two_members_give_just_the_committed_entries(lost):
    overwritten = 0
    for seed in range(500):
        raft = played(seed)
        committed = list(enumerate(raft.committed, 1))
        runs = [run for node in NODES if node != lost for run in raft.runs(node)]
        found = found_entries(raft, runs)
        overwritten += any(run.first <= len(committed) and committed[run.first - 1][1] != run.term for run in runs)

        assert found == committed[len(committed) - len(found) :], seed
        assert found == committed or is_in_doubt(raft, len(committed) - len(found)), seed
    assert overwritten > 200


def is_in_doubt(raft, index):
    """Tell whether this entry was overwritten, and a member lacks it or the next one."""
    terms = {term for writes in raft.written.values() for at, term, _ in writes if at == index}
    both = {(at, raft.committed[at - 1]) for at in (index, index + 1)}
    return len(terms) > 1 and not all(both <= {write[:2] for write in writes} for writes in raft.written.values())


def test_the_missing_files_of_a_member_never_let_an_overwritten_entry_in():
    for seed in range(2000):
        raft = played(seed)
        runs = [run for node in NODES for run in raft.runs(node) if node != "a" or raft.rng.random() < 0.6]

        assert set(found_entries(raft, runs)) <= set(enumerate(raft.committed, 1)), seed


def test_a_deletion_commits_what_precedes_it_only_once_the_queue_is_gone():
    runs = [Run("a", "a", 1, 1, 9, begins_term=True, is_deletion=True)]
    checkpoints = [Checkpoint("a", "/", "a", "a", 4, 1)]

    assert [CommittedLog(runs, checkpoints, is_gone=is_gone).runs[-1].last for is_gone in (False, True)] == [4, 9]


def test_entries_are_followed_on_one_member_until_its_files_end():
    runs = [Run("a", "a", 1, 1, 5), Run("a", "a", 1, 6, 8), Run("b", "b", 1, 3, 20), Run("b", "b", 1, 25, 30)]
    log = CommittedLog(runs, [Checkpoint("a", "/", "a", "ab", 30, 1)], is_gone=False)

    def following(index, last=99):
        return [(run.node, run.first, run.last) for run in log.following(index, last, 10)]

    assert following(2) == [("a", 3, 5), ("a", 6, 8)]
    assert (following(8), following(8, 12), following(20)) == ([("b", 9, 20)], [("b", 9, 12)], [])


def test_a_queue_whose_replicas_were_all_replaced_is_the_same_and_one_that_was_declared_again_is_another():
    sets = ["abc", "bcd", "cde", "def", "xyz"]
    checkpoints = [Checkpoint("", "/", ids[0], ids, 1, 1, time_ms=at) for at, ids in enumerate(sets)]

    assert incarnations(checkpoints[::-1]) == [{*"abcdef"}, {*"xyz"}]


def test_a_queue_that_has_had_no_command_yet_comes_after_the_one_that_had_its_name_in_the_same_round():
    times = [("old", 500), ("new", 900), ("new", 0)]
    checkpoints = [Checkpoint("", "/", name, [name], 1, 1, time_ms, taken_ms=600) for name, time_ms in times]

    assert incarnations(checkpoints) == [{"old"}, {"new"}]
