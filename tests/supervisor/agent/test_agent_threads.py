"""The threads beside the loop: a bug in one is reported, met again only after a pause, and loses no fact."""

import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

from rmqcluster.cluster.core.model import Decision
from rmqcluster.supervisor.agent import threads
from rmqcluster.supervisor.agent.act import Executor
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.memory import Memory
from rmqcluster.supervisor.agent.threads import LongActRunner, Stepper
from tests.support.common import PATIENCE_SECONDS, wait_until


def buggy() -> float:
    raise KeyError("a bug")


@pytest.fixture
def journal() -> Journal:
    return Journal("a", "text")


def test_a_step_with_a_bug_is_tried_again_after_a_pause(journal: Journal, monkeypatch: pytest.MonkeyPatch) -> None:
    """A heartbeat does not end with a mistake elsewhere, and does not spin on it."""
    monkeypatch.setattr(threads, "AFTER_BUG_SECONDS", 0.1)
    stepper = Stepper("store", buggy, journal)
    began = time.monotonic()
    stepper.start()
    wait_until(lambda: journal.bugs.total() >= 3, PATIENCE_SECONDS, "it is tried again")
    stepper.stop(PATIENCE_SECONDS)

    pauses = journal.bugs.total() - 1
    assert time.monotonic() - began >= pauses * 0.1


def test_a_long_act_with_a_bug_counts_as_failed(journal: Journal) -> None:
    """It backs off like any act that fails; the one after it may run."""
    runner, memory = LongActRunner(lambda: None, journal), Memory(started_at=0.0)
    hands: Any = Executor.__new__(Executor)
    hands._long_acts, hands._memory, hands._journal, hands._clock = runner, memory, journal, time
    hands._long("look", buggy, Decision(872, "looking"), quiet=True)
    wait_until(lambda: runner.busy is None, PATIENCE_SECONDS, "the act has ended")

    assert (memory.failures, memory.failed_act) == (1, "look")
    assert journal.bugs.total() == 1


class Slow(frozenset[str]):
    """A set with which a change takes long enough for another thread to make one."""

    meanwhile: Callable[[], None]

    def __or__(self, other: Any) -> Any:
        changing = threading.Thread(target=self.meanwhile)
        changing.start()
        changing.join(0.2)  # it waits for its turn, or is lost
        return frozenset(self) | other


def test_no_change_of_another_thread_is_lost() -> None:
    """The loop begins a step while an act says that nothing was done of another one: both count."""
    memory = Memory(started_at=0.0)
    memory.handled = Slow({"forget"})
    memory.handled.meanwhile = lambda: memory.undone("forget")
    memory.begun("drain")

    wait_until(lambda: memory.handled == {"drain"}, PATIENCE_SECONDS, "both changes count")
