"""A member that was asked to stop: it waits for its turn, hands its leaders over, and is never blocked."""

from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.base.config.policy import Policy
from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.model import View
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.rules.leaving import STOP_SECONDS_MAX
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.rule_builder import (
    ALL,
    DATA,
    NOW,
    STOPPING,
    A,
    B,
    C,
    broker,
    committed,
    member,
    observe,
    serving,
    stopping,
)


def test_110_exits_when_the_broker_has_ended() -> None:
    """110: a stop was asked and the broker has ended: leave for good and exit 0."""
    decision = fires(110, observe(DATA, stop_asked_at=NOW), act.Leave, act.ExitProcess)

    assert decision.actions == (act.Leave(final=True), act.ExitProcess(0, "stopped on request"))


def test_112_asks_for_its_turn() -> None:
    """112: a stop is an operation of its own subject: at most one member is down by choice (S6)."""
    started = fires(112, stopping(), act.StartOperation).actions[0]

    assert isinstance(started, act.StartOperation)
    assert (started.kind, started.subject, started.executor, started.seconds) == (OperationKind.STOP, A, A, 20.0)


def test_114_moves_its_leaders_away_first() -> None:
    """114: with the record in hand, and again a second after a queue still needed it."""
    o = stopping(OperationKind.STOP)

    fires(114, o, act.Perform)
    fires(116, replace(o, act_failed_at=NOW - 0.9))
    fires(114, replace(o, act_failed_at=NOW - 1.0), act.Perform)


def test_116_waits_for_what_is_under_way() -> None:
    """116: somebody else's operation, or its own under way; the sentence says which."""
    assert "replace" in fires(116, stopping(OperationKind.REPLACE, C)).reason
    assert "leaders" in fires(116, stopping(OperationKind.STOP, busy="stop")).reason


def test_112_does_not_believe_an_old_reading_that_the_whole_cluster_stops() -> None:
    """112: in a rolling restart, the member that stopped before this one may be back."""
    before_the_signal = committed(member(B, state="stopping"), member(C), at=NOW - 3.0)

    fires(112, stopping(store=before_the_signal), act.StartOperation)


WITHOUT_WAIT = {
    "the window is over": {"stop_asked_at": NOW - 5.0},
    "prepared": {"stop_prepared": True},
    "nobody else runs": {"view": View(ALL, frozenset({A}))},
    "no redis": {"store": None},
    "the whole cluster stops": {"store": committed(member(B, state="stopping"), member(C, broker=STOPPING))},
}


@pytest.mark.parametrize("changes", WITHOUT_WAIT.values(), ids=WITHOUT_WAIT)
def test_120_leaves_before_it_stops(changes: dict[str, Any]) -> None:
    """120: labels first, then SIGTERM; the waits before are bounded, and skipped where they help nobody (S6)."""
    fires(120, stopping(**changes), act.Leave, act.StopBroker)


def test_130_kills_when_the_budget_is_spent() -> None:
    """130: a forced stop is never blocked."""
    o = serving(stop_asked_at=NOW - 7.5, stop_signalled=True)

    fires(130, o, act.KillBroker)
    fires(140, replace(o, stop_killed=True))
    fires(110, replace(o, stop_killed=True, stop_asked_at=NOW - 8.0), act.Leave, act.ExitProcess)


def test_140_waits_for_the_ordered_end() -> None:
    """140: within the budget the broker may end by itself."""
    fires(140, serving(stop_asked_at=NOW - 6.0, stop_signalled=True))


def test_149_kills_a_broker_that_does_not_stop() -> None:
    """149: a minute after it was asked, and again a minute after each SIGKILL, for a host that hangs."""
    fires(149, observe(DATA, broker=replace(broker(STOPPING), since=NOW - 60.0)), act.KillBroker)


def test_150_waits_for_an_old_broker() -> None:
    """150: nothing starts while the old broker ends."""
    fires(150, observe(DATA, broker=broker(STOPPING)))


def test_120_leaves_a_third_of_a_long_budget_for_the_shutdown():
    def after(seconds):
        return stopping(OperationKind.REPLACE, C, policy=Policy(stop_seconds=60.0), stop_asked_at=NOW - seconds)

    fires(116, after(39.0))
    fires(120, after(40.0), act.Leave, act.StopBroker)


def shutting_down(seconds, idle_seconds, **changes):
    state = replace(broker(STOPPING), since=NOW - seconds, was_ready=True, stop_progressed_at=NOW - idle_seconds)
    return replace(serving(stop_asked_at=NOW - seconds, stop_signalled=True), broker=state, **changes)


def test_130_spares_a_shutdown_for_as_long_as_it_advances():
    fires(140, shutting_down(300.0, 7.0))
    fires(130, shutting_down(300.0, 7.5), act.KillBroker)
    fires(140, shutting_down(300.0, 7.5, stop_killed=True))
    fires(130, shutting_down(STOP_SECONDS_MAX, 1.0), act.KillBroker)


def test_130_lets_the_last_broker_wait_for_khepri():
    fires(140, shutting_down(50.0, 35.0, store=None))
    fires(130, shutting_down(50.0, 40.0, store=None), act.KillBroker)


def test_149_spares_a_shutdown_for_as_long_as_it_advances():
    fires(150, shutting_down(300.0, 59.0, stop_asked_at=None))
    fires(149, shutting_down(300.0, 60.0, stop_asked_at=None), act.KillBroker)
