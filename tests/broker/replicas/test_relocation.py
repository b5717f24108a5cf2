"""Moves end in time, and a member is forgotten only when nothing needs it."""

from dataclasses import replace

import pytest

from rmqcluster.broker.replicas import federation, relocation
from rmqcluster.broker.replicas.relocation import Relocation
from rmqcluster.cluster.core.operations import RELOCATE_SECONDS
from rmqcluster.cluster.core.queues.facts import QueueKind
from rmqcluster.errors import CommandFailed, OperationRefused
from tests.support.builders.rule_builder import ALL, A, B, C, measured, queue, report

LAGGING = queue(caught_up=frozenset({A}))


class Broker:
    """Tools, replicas and clock in one; `found` gives the report for a time."""

    def __init__(self, found, answer=True):
        self.now, self.found, self.answer, self.done = 0.0, found, answer, []
        self.links = None
        self.relocation = Relocation(self, self, C, sleep=self.sleep, monotonic=lambda: self.now)

    def sleep(self, seconds):
        self.now += 10 * seconds

    def queues(self, with_disks=False):
        return self.found(self.now)

    def take(self, steps):
        self.done.append("take")

    def settle_unlisted(self, seen):
        self.done += [f"settle {node}" for _, _, node in seen.unlisted]

    def forget(self, node):
        self.done.append(f"forget {node}")

    def eval_json(self, expression, **_):
        self.done += [word for word in ("close_clients", "leave") if f":{word}(" in expression]

    def read_json(self, expression, **_):
        return self.links if expression == federation.SURVEY else self.answer


def test_a_replica_that_stands_still_is_named():
    broker = Broker(lambda _: report(LAGGING))

    with pytest.raises(CommandFailed, match="/fog tasks do not move"):
        broker.relocation.evacuate(ALL - {C})
    assert broker.now < RELOCATE_SECONDS


def test_one_that_catches_up_slowly_is_left_to_the_next_operation_and_clients_stay():
    broker = Broker(lambda now: report(replace(LAGGING, behind=frozenset({(B, int(now))}))))

    assert broker.relocation.evacuate(ALL - {C}) is False
    assert set(broker.done) == {"take"}


def test_clients_are_disconnected_after_the_last_replica_has_moved():
    broker = Broker(lambda now: report(queue(members=ALL if now < 1 else {A, B})))

    assert broker.relocation.evacuate(ALL - {C}) is True
    assert broker.done == ["take", "close_clients"]


def test_a_member_whose_replica_fits_nowhere_stays_and_keeps_its_clients():
    broker = Broker(lambda _: measured(report(queue(members={A, C})), {"tasks": 2**30}, {B: 2**30}))

    with pytest.raises(CommandFailed, match=f"{C} stays, .* /fog tasks needs 1.6 GiB on {B}.*free disk space on {B}"):
        broker.relocation.evacuate(ALL - {C})
    assert broker.done == []


def test_a_member_whose_federation_links_cannot_move_stays():
    broker = Broker(lambda _: report(queue(members={A, B})))
    broker.links = {"count": 1, "cluster_name": C, "is_named": False}

    with pytest.raises(OperationRefused, match="the cluster has no name"):
        broker.relocation.evacuate(ALL - {C})
    assert broker.done == []


def test_spreading_returns_what_has_no_room():
    broker = Broker(lambda _: measured(report(queue(members={A, C})), {"tasks": 2**30}, {B: 2**30}))
    left = broker.relocation.spread()

    assert (left.labels, [replica.node for replica in left.withheld], broker.done) == ((), [B], [])


def test_what_an_interrupted_move_has_left_is_settled_before_the_next():
    left_behind = replace(report(queue(members={A, C})), unlisted=frozenset({("/fog", "tasks", B)}))
    broker = Broker(lambda now: left_behind if now < 1 else report(queue()))
    broker.relocation.spread()

    assert broker.done == [f"settle {B}", "take"]


def test_nothing_moves_once_a_member_is_down():
    broker = Broker(lambda _: report(queue(members={A}), running={A, C}))

    with pytest.raises(CommandFailed, match=f"start {B}"):
        broker.relocation.spread()
    assert broker.done == []


@pytest.mark.parametrize(
    ("last", "needed", "words"),
    [
        (queue(members={A, B}), False, ""),
        (queue(members={A, B}), True, "stream coordinator"),
        (queue(members={C}), False, "/fog tasks came"),
        (queue(leader=C, members=(), kind=QueueKind.CLASSIC), False, "/fog tasks came"),
    ],
)
def test_a_stopped_member_is_forgotten_only_if_nothing_came_to_it(monkeypatch, last, needed, words):
    broker = Broker(lambda _: report(last), answer=needed)
    monkeypatch.setattr(relocation, "Replicas", lambda *_, **__: broker)

    if words:
        with pytest.raises(CommandFailed, match=words):
            broker.relocation.leave(ALL - {C})
    else:
        broker.relocation.leave(ALL - {C})
    assert broker.done == ["leave", *([] if words else [f"forget {C}"])]


def test_a_copy_that_advances_at_one_position_is_waited_for_and_shown():
    broker = Broker(lambda now: replace(report(replace(LAGGING, incomplete=frozenset({B}))), copied_at=now))
    shown_at = []

    assert broker.relocation.evacuate(ALL - {C}, lambda _, asked_at: shown_at.append(asked_at)) is False
    assert shown_at[-1] >= RELOCATE_SECONDS


def test_the_lag_of_a_busy_replica_does_not_hide_a_copy_that_hangs():
    hanging = replace(LAGGING, incomplete=frozenset({B}))
    broker = Broker(lambda now: report(replace(hanging, behind=frozenset({(B, 5), (C, int(now))}))))

    with pytest.raises(CommandFailed, match="/fog tasks do not move"):
        broker.relocation.evacuate(ALL - {C})
