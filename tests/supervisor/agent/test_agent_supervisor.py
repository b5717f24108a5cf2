"""The supervisor's loop with real signals and real children, and a scripted mind."""

import os
import signal
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from rmqcluster.base.process.children import Child, Children
from rmqcluster.base.process.notify import NotifySocket
from rmqcluster.base.process.procfs import identify
from rmqcluster.base.process.signals import Wakeup
from rmqcluster.cluster.core.actions import AbandonClaim, ExitProcess, Leave, ReleaseLease
from rmqcluster.cluster.core.model import Exit, Marker, Record, Stage, StoreView
from rmqcluster.errors import CommandFailed, ConfigurationError, ExitCode, IdentityRefused
from rmqcluster.supervisor.agent import supervisor
from rmqcluster.supervisor.agent.budget import RESERVE_SECONDS, SHARE_SECONDS_MIN, StopBudget
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.memory import Memory
from rmqcluster.supervisor.agent.store_worker import Reading
from rmqcluster.supervisor.agent.supervisor import STOPPING_TURN_SECONDS, Supervisor
from tests.support.common import ENDLESS_SECONDS, PATIENCE_SECONDS, wait_until

WHY = "its supervisor cannot decide anything now"
DONE = ExitProcess(ExitCode.OK, "done")
STUBBORN = ("python3", "-c", "import signal\nsignal.signal(15, signal.SIG_IGN)\nprint(flush=True)\nsignal.pause()")


class OneChild:
    """A broker that is any program."""

    def __init__(self, children: Children) -> None:
        self._children = children
        self._child: Child | None = None
        self._reader, self.writer = os.pipe()
        self.exits: tuple[Exit, ...] = ()

    @property
    def pid(self) -> int | None:
        return self._child.pid if self._child else None

    def start(self, *argv: str) -> int:
        self._child = self._children.spawn(argv, env=dict(os.environ), stdout=self.writer)
        return self._child.pid

    def terminate(self) -> None:
        if self._child:
            self._child.signal(signal.SIGTERM)

    def kill(self) -> None:
        if self._child:
            self._child.signal(signal.SIGKILL)

    def output_fileno(self) -> int:
        return self._reader

    def on_readable(self) -> None:
        return

    def on_notify(self, fields: Mapping[str, str]) -> None:
        return

    def on_exit(self, status: int | None) -> None:
        self._child = None
        self.exits = (*self.exits, Exit(status, f"status {status}", False, time.monotonic()))

    def close(self) -> None:
        os.close(self._reader)
        os.close(self.writer)


class Mind:
    """Answers each tick with what `decide` says; remembers what it was told."""

    def __init__(self, broker: OneChild) -> None:
        self._broker = broker
        self.snapshot = None
        self.ticks = 0
        self.stop_asked_at: float | None = None
        self.events: list[str] = []
        self.memory = Memory(started_at=0.0)
        self.marker: Marker | None = None
        self.troubles: list[str] = []
        self.decide: Callable[[], ExitProcess | None] = lambda: DONE

    def request_stop(self) -> None:
        self.stop_asked_at = self.stop_asked_at or time.monotonic()

    def broker_exits(self) -> tuple[Exit, ...]:
        return self._broker.exits

    def event(self, kind: str, _text: str) -> None:
        self.events.append(kind)

    def continue_without_decision(self, trouble: str, _broker_runs: bool) -> None:
        self.troubles.append(trouble)

    def tick(self) -> ExitProcess | None:
        self.ticks += 1
        return self.decide()


class Bench:
    """A supervisor and what it needs; a Redis that hangs takes every second that it is given."""

    def __init__(
        self, wakeup: Wakeup, notify: NotifySocket, stop_seconds: float = 8.0, redis_hangs: bool = False
    ) -> None:
        self.now = 0.0  # by the clock of the stop budget
        self.wakeup = wakeup
        self.children = Children()
        self.broker = OneChild(self.children)
        self.mind = Mind(self.broker)
        self.said: list[str] = []
        self.submitted: list[object] = []
        self.reading = Reading()
        journal = Journal("a", "text")
        journal.say = lambda text, **_kinds: self.said.append(text)  # type: ignore[method-assign]
        worker: Any = SimpleNamespace(
            drain=self.pass_time if redis_hangs else lambda _seconds: True,
            submit=self.submitted.append,
            reading=lambda: self.reading,
        )
        mind: Any = self.mind
        budget = StopBudget(stop_seconds, lambda: self.now)
        self.supervisor = Supervisor(mind, self.broker, self.children, wakeup, notify, worker, [], journal, budget)

    def pass_time(self, seconds: float) -> None:
        self.now += seconds

    def in_turn(self, *steps: Exception | ExitProcess | None) -> None:
        """What the ticks do, one after the other."""
        left = list(steps)

        def decide() -> ExitProcess | None:
            step = left.pop(0)
            if isinstance(step, Exception):
                raise step
            return step

        self.mind.decide = decide


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Callable[..., Bench]]:
    with Wakeup() as wakeup:
        notify = NotifySocket(tmp_path)
        yield lambda **options: Bench(wakeup, notify, **options)
        notify.close()


@pytest.fixture
def bench(make: Callable[..., Bench]) -> Bench:
    return make()


@pytest.mark.parametrize("code", [ExitCode.OK, ExitCode.IDENTITY, ExitCode.CONFIGURATION, ExitCode.UNREACHABLE])
def test_the_exit_code_is_the_rules(bench: Bench, code: ExitCode) -> None:
    """Whatever a rule ends the process with is what the container ends with, and the log says why."""
    bench.in_turn(ExitProcess(code, "so it is"))

    assert bench.supervisor.run() == code
    assert bench.said == [f"exit {int(code)}: so it is"]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_asks_for_a_stop(bench: Bench, number: signal.Signals) -> None:
    """SIGTERM and ^C reach the mind within a turn; it decides when the process ends."""
    mind = bench.mind

    def decide() -> ExitProcess | None:
        if mind.ticks == 1:
            os.kill(os.getpid(), number)
        return DONE if mind.stop_asked_at else None

    mind.decide = decide
    assert bench.supervisor.run() == 0
    assert mind.ticks == 2


def test_the_brokers_output_is_read_without_a_tick(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    """A rush of clients makes the broker log thousands of lines."""
    monkeypatch.setattr("rmqcluster.supervisor.agent.supervisor.UNSETTLED_TURN_SECONDS", ENDLESS_SECONDS)
    os.write(bench.broker.writer, 100 * b"\n")
    lines = []

    def read_line() -> None:
        if len(lines) < 100:
            lines.append(os.read(bench.broker.output_fileno(), 1))
        if len(lines) == 100:
            bench.wakeup.wake()

    monkeypatch.setattr(bench.broker, "on_readable", read_line)
    bench.mind.decide = lambda: DONE if len(lines) == 100 else None

    assert bench.supervisor.run() == 0
    assert bench.mind.ticks == 2


def test_a_crash_is_told_once(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    """A broker that ends by itself is noticed at once, recorded with its status, and reported one time."""
    monkeypatch.setattr("rmqcluster.supervisor.agent.supervisor.UNSETTLED_TURN_SECONDS", ENDLESS_SECONDS)
    bench.broker.start("sh", "-c", "exit 3")
    mind = bench.mind

    def decide() -> ExitProcess | None:
        if not bench.broker.exits:
            return None
        bench.wakeup.wake()
        return DONE if mind.ticks > 5 else None

    mind.decide = decide
    bench.supervisor.run()

    assert [one.status for one in bench.broker.exits] == [3]
    assert mind.events.count("crash") == 1


def test_a_start_that_failed_is_told(bench: Bench) -> None:
    """An end that is recorded while deciding, because there was nothing to start, is reported as well."""
    mind = bench.mind

    def decide() -> ExitProcess | None:
        bench.broker.exits = (Exit(None, "the broker could not be started", False, 1.0),)
        return DONE if mind.ticks > 2 else None

    mind.decide = decide
    bench.supervisor.run()
    assert mind.events.count("crash") == 1


def test_other_children_are_collected(bench: Bench) -> None:
    """What ends and is not the broker leaves no zombie, and is no crash: orphans come to a PID 1 the same way."""
    stranger = bench.children.spawn(["true"], env=dict(os.environ))
    bench.mind.decide = lambda: DONE if stranger.ended.is_set() else None
    bench.supervisor.run()

    assert not Path(f"/proc/{stranger.pid}").exists()
    assert "crash" not in bench.mind.events


def test_a_failed_command_is_survived(bench: Bench) -> None:
    """Trouble in a tick is handed on to be told, and the next tick is another try, with a broker or without."""
    trouble = CommandFailed("no process could be started")
    bench.in_turn(trouble, trouble, None, trouble, DONE)

    assert bench.supervisor.run() == 0
    assert bench.mind.troubles == ["no process could be started"] * 3


def test_a_full_disk_is_no_wrong_configuration(bench: Bench) -> None:
    """What could be written at the start and cannot be now may be possible again later."""
    bench.in_turn(None, ConfigurationError("the marker: No space left on device"), DONE)

    assert bench.supervisor.run() == 0


@pytest.mark.parametrize("error", [ConfigurationError("a directory is missing"), IdentityRefused("a foreign volume")])
def test_what_is_wrong_from_the_start_ends_it(bench: Bench, error: Exception) -> None:
    """Nothing was started yet and only an operator can fix it."""
    bench.in_turn(error)

    with pytest.raises(type(error)):
        bench.supervisor.run()


def test_no_broker_is_left_behind(bench: Bench) -> None:
    """Who leaves with a broker that ignores SIGTERM has ended it before the process exits."""
    pid = bench.broker.start(*STUBBORN)
    os.read(bench.broker.output_fileno(), 1)
    bench.in_turn(ExitProcess(ExitCode.UNREACHABLE, "no master"))

    assert bench.supervisor.run() == ExitCode.UNREACHABLE
    assert identify(pid) is None


def always(bench: Bench, ticks: int, then: Callable[[], object]) -> None:
    """Every tick raises; after so many, something happens beside."""

    def decide() -> ExitProcess | None:
        if bench.mind.ticks == ticks:
            then()
        raise KeyError("a bug")

    bench.mind.decide = decide


def stop() -> None:
    os.kill(os.getpid(), signal.SIGTERM)


def test_a_bug_in_every_tick_never_costs_the_broker(bench: Bench) -> None:
    """The broker runs until a stop is asked, which is an orderly one; the bug is logged once, with its traceback."""
    pid, alive = bench.broker.start("sleep", "300"), list[object]()
    always(bench, 5, lambda: (alive.append(identify(pid)), stop()))

    assert bench.supervisor.run() == 0
    assert alive != [None]
    assert [one.status for one in bench.broker.exits] == [-signal.SIGTERM]
    told = list(dict.fromkeys(bench.submitted))
    assert told == [ReleaseLease(WHY), AbandonClaim(WHY), Leave(final=False), Leave(final=True)]
    assert sum("Traceback" in line for line in bench.said) == 1
    assert len(set(bench.mind.troubles)) == 1


def test_a_bug_in_every_tick_does_not_lengthen_a_stop(make: Callable[..., Bench]) -> None:
    """A broker that ignores SIGTERM is killed within the budget, without any rule."""
    bench = make(stop_seconds=2.0)
    pid = bench.broker.start(*STUBBORN)
    os.read(bench.broker.output_fileno(), 1)

    def decide() -> ExitProcess | None:
        stop()
        bench.pass_time(STOPPING_TURN_SECONDS)
        raise KeyError("a bug")

    bench.mind.decide = decide
    assert bench.supervisor.run() == 0
    assert bench.now < 2.0 - RESERVE_SECONDS
    wait_until(lambda: identify(pid) is None, PATIENCE_SECONDS, "the broker is killed")


@pytest.mark.parametrize("committed", [True, False])
def test_an_uncommitted_founder_does_not_outlive_its_claim(bench: Bench, committed: bool) -> None:
    """Three ticks in a row that fail give the claim up: another may found, so a founder that is not committed ends."""
    pid = bench.broker.start("sleep", "300")
    bench.mind.marker = Marker("c1", Stage.FOUNDING, 1)
    bench.reading = Reading(StoreView(record=Record("c1", 1, "rabbit@a") if committed else None))
    runs: list[bool] = []
    bench.broker.kill = Mock(wraps=bench.broker.kill)
    always(bench, 5, lambda: (runs.append(identify(pid) is not None and not bench.broker.kill.called), stop()))

    assert bench.supervisor.run() == 0
    assert runs == [committed]


def test_a_bug_now_and_then_gives_nothing_up(bench: Bench) -> None:
    """Only three in a row are a supervisor that cannot decide."""
    bench.in_turn(KeyError("a bug"), KeyError("a bug"), None, KeyError("a bug"), KeyError("a bug"), DONE)

    assert bench.supervisor.run() == 0
    assert bench.submitted == []


def test_without_a_broker_nothing_is_lost_by_another_start(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    """A supervisor that can neither decide nor protect a broker ends after a while, and is started again."""
    monkeypatch.setattr(supervisor, "BROKERLESS_SECONDS", 0.3)
    always(bench, 0, stop)

    assert bench.supervisor.run() == ExitCode.TRY_AGAIN


@pytest.mark.ci
def test_a_stop_ends_within_its_budget(make: Callable[..., Bench]) -> None:
    """With a broker that does not stop and a Redis that does not answer, there is time left for the rest."""
    bench = make(stop_seconds=3.0, redis_hangs=True)
    bench.broker.start(*STUBBORN)
    os.read(bench.broker.output_fileno(), 1)
    mind = bench.mind

    def decide() -> ExitProcess | None:
        if mind.stop_asked_at is None:
            os.kill(os.getpid(), signal.SIGTERM)
        else:
            bench.now = 2.0
            bench.broker.kill()
        return DONE if bench.broker.pid is None else None

    mind.decide = decide
    assert bench.supervisor.run() == 0
    assert mind.stop_asked_at is not None
    assert 2.0 < bench.now < 3.0 - RESERVE_SECONDS / 2


def test_a_budget_is_shared_out() -> None:
    """Without a stop there is no hurry; with one, everybody gets what is left, and never nothing."""
    now = 100.0
    budget = StopBudget(8.0, lambda: now)
    assert budget.share(60.0) == 60.0
    budget.begin()
    assert budget.share(60.0) == pytest.approx(8.0 - RESERVE_SECONDS)
    now = 104.0
    budget.begin()
    assert budget.share(60.0) == pytest.approx(4.0 - RESERVE_SECONDS)
    assert budget.share(1.0) == 1.0
    now = 200.0
    assert budget.share(60.0) == SHARE_SECONDS_MIN


def test_a_long_shutdown_leaves_time_for_the_last_writes() -> None:
    now = 100.0
    budget = StopBudget(8.0, lambda: now, progressed_at=lambda: 150.0)
    budget.begin()
    now = 153.0
    assert budget.share(1.0) == 1.0
    now = 158.0
    assert budget.share(1.0) == SHARE_SECONDS_MIN
