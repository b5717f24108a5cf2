"""Whom the leader believes, and when it gives a worker up."""

from dataclasses import replace
from unittest.mock import Mock

from rmqcluster.client.liveness import PING_SECONDS
from rmqcluster.tasks.model import State, Task
from rmqcluster.tasks.protocol.messages import BarrierMarker, Drop, Grant, Result, TaskClaim, WorkerReport
from rmqcluster.tasks.protocol.pace import NO_ROOM
from rmqcluster.tasks.scheduling.leader import KEEP_SECONDS, Heard, Leader, Reply, TaskStore
from rmqcluster.tasks.scheduling.roster import LEASE_SECONDS
from rmqcluster.tasks.scheduling.rules import Cancelled
from rmqcluster.tasks.scheduling.scheduler import HEARTBEAT_SECONDS
from rmqcluster.tasks.scheduling.store import TERM_SECONDS

TASK = Task("id", "once", "small", "normal", 0, 5.0, State.RUNNING, 1, "token", "me", "worker1")
REPORT = Heard(WorkerReport("me", "host", "small", 1, (TASK.ticket,), (), 0.0, ""), "worker1", "its address")


class Term:
    """A leader that finds one running task at time 0."""

    def __init__(self) -> None:
        self.store = Mock(TaskStore, offered=lambda: [TASK], endings=list, definitions=dict)
        self.leader = Leader(self.store, "scheduler", 0.0)

    def pass_marker(self, sent_at: float, back_at: float) -> None:
        [marker] = self.leader.work([], sent_at)
        assert isinstance(marker, BarrierMarker)
        self.leader.work([Heard(marker, "scheduler", "")], back_at)

    def states(self) -> list[State]:
        return [change.task.state for call in self.store.commit.call_args_list for change in call.args[0]]


def test_a_silent_worker_is_lost_once_the_marker_is_back() -> None:
    """Without further delay, as the brokers work."""
    term = Term()
    term.pass_marker(16, 16.1)
    assert term.states() == [State.FAILED]


def test_after_an_outage_of_the_brokers_workers_get_time_to_connect() -> None:
    """The scheduler may be the first one back."""
    term = Term()
    term.leader.work([], 16)
    term.pass_marker(40, 40.1)
    term.leader.work([REPORT], 45)
    term.pass_marker(56, 56.1)
    assert term.states() == []


def test_a_prompt_first_marker_neither_repeats_nor_delays_the_loss() -> None:
    term = Term()
    term.pass_marker(5.1, 5.2)
    assert (term.leader.work([], 14.9), term.states()) == ([], [])
    term.pass_marker(15.1, 15.2)
    assert term.states() == [State.FAILED]


def test_a_cut_that_heals_as_a_lease_ends_takes_no_task() -> None:
    """The links come back one by one, so the leader's marker overtakes the worker's report."""
    term = Term()
    held_up = []
    for tick in range(1, 100):
        now = tick / 4
        heard = [REPORT] if now >= 17 else []
        if now >= 15.5:
            heard += [Heard(marker, "scheduler", "") for marker in held_up]
            held_up.clear()
        held_up += term.leader.work(heard, now)
    assert term.states() == []


def test_a_hung_leader_loses_the_inbox_after_a_stall_but_before_a_lease_ends() -> None:
    """The broker drops it after two to three heartbeats; the next leader's leases begin when its term has ended."""
    assert 2 * HEARTBEAT_SECONDS > 8 + PING_SECONDS
    assert 3 * HEARTBEAT_SECONDS < TERM_SECONDS - KEEP_SECONDS + LEASE_SECONDS


def test_a_slow_inbox_does_not_keep_a_lost_worker_alive() -> None:
    """That time is given once."""
    term = Term()
    term.pass_marker(16, 21)
    term.pass_marker(37, 42)
    assert term.states() == [State.FAILED]


def test_another_account_cannot_divert_the_orders_for_a_worker() -> None:
    """Its report under that worker's name is refused, and counted."""
    term = Term()
    term.leader.work([REPORT, Heard(REPORT.message, "worker2", "elsewhere")], 1)
    term.store.endings = lambda: [(TASK, Cancelled("somebody"))]
    assert term.leader.work([], 2) == [Reply("its address", Drop(TASK.ticket, "it is cancelled"))]
    assert term.leader.refused == {("worker2", "it cannot be that worker"): 1}


def test_a_claim_beyond_the_slots_is_granted_with_the_next_result_or_taken_back() -> None:
    """A worker of an earlier release makes such claims, and would start them all."""
    term = Term()
    first, second = (replace(TASK, id=name, state=State.DISPATCHED, worker="", account="") for name in "ab")
    term.store.offered = lambda: [TASK, first, second]
    leader = Leader(term.store, "scheduler", 0.0)
    leader.work([REPORT], 1)
    assert leader.work([replace(REPORT, message=TaskClaim("me", one.ticket, 7.0)) for one in (first, second)], 1) == []
    result = Result("me", TASK.ticket, "once", "", False, 0, 0.0, 0.0, 0, "", b"")
    assert leader.work([replace(REPORT, message=result)], 1.5) == [Reply("its address", Grant(first.ticket, 7.0))]
    assert leader.work([], 2.5) == [Reply("its address", Drop(second.ticket, NO_ROOM))]
    assert term.states() == [State.SUCCEEDED, State.RUNNING, State.WAITING]
