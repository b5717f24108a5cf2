"""Help that tests of every room share."""

import os
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import pairwise
from pathlib import Path
from types import ModuleType
from typing import Any, TypeVar
from unittest.mock import Mock

import pytest

from rmqcluster.base.process.procfs import ProcessId
from rmqcluster.broker.version import Scripts, as_numbers, find_scripts
from rmqcluster.deploy.demo import conda, node, proc, rabbitmq
from rmqcluster.deploy.demo.state import DemoState
from rmqcluster.errors import NotRunning

T = TypeVar("T")
POLL_SECONDS, LONGEST_POLL_SECONDS = 0.02, 0.2
# For what is promised to happen, but not how soon. Rule 607 alone takes two minutes: it first tells brokers that wait
# for each other from a slow boot.
PATIENCE_SECONDS = 200.0
ENDLESS_SECONDS = 3600  # for what must not be waited for: longer than pytest lets a test run


def wait_until(condition: Callable[[], T], seconds: float, what: str) -> T:
    """The first true answer of `condition`; fails the test with `what` when none came in so many seconds."""
    began = time.monotonic()
    while not (answer := condition()):
        waited = time.monotonic() - began
        if waited > seconds:
            raise AssertionError(f"not within {seconds:g} s: {what}")
        # Most conditions ask a server, and take the processor from the very boot that they wait for.
        time.sleep(min(max(POLL_SECONDS, waited / 20), LONGEST_POLL_SECONDS))
    return answer


def never(condition: Callable[[], object], seconds: float, what: str) -> None:
    """Fails when `condition` becomes true within `seconds`: for what must not happen."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        assert not condition(), what
        time.sleep(LONGEST_POLL_SECONDS)


def doubling(seconds: float) -> Iterator[float]:
    """Values for a limit that has to run out, but only after some work: leave the loop once that work fitted in."""
    while seconds < PATIENCE_SECONDS / 2:
        yield seconds
        seconds *= 2
    raise AssertionError("no limit was long enough")


def stop_clock(monkeypatch: pytest.MonkeyPatch, *modules: ModuleType) -> Mock:
    """In these modules, `time.monotonic()` is the result's `now`, which only the test moves."""
    clock = Mock(wraps=time, now=float(int(time.monotonic())))
    clock.monotonic = lambda: clock.now
    for module in modules:
        monkeypatch.setattr(module, "time", clock)
    return clock


@contextmanager
def child_process(argv: list[str], **options: Any) -> Iterator[subprocess.Popen[str]]:
    """A process that ends with the block. One that ignores SIGTERM is killed, and fails the test."""
    with subprocess.Popen(argv, text=True, **options) as process:
        try:
            yield process
        finally:
            process.terminate()
            try:
                process.wait(PATIENCE_SECONDS)
            finally:
                process.kill()  # or leaving the block would wait for it without a deadline


def rabbitmq_of(series: str) -> Scripts:
    """For a test about one series. Only a machine without conda skips it, and the summary names it."""
    try:
        return rabbitmq.choose(series, print)
    except NotRunning:
        if conda.find_program() is None:
            pytest.skip(f"needs RabbitMQ {series}: install micromamba, mamba or conda")
        raise


def newest_series() -> str:
    """The series under test, on which upgrades end. It is at least 4.2, the first whose new clusters use Khepri."""
    return rabbitmq_of(series_with_khepri()).series


def series_before(series: str) -> str:
    major, minor = as_numbers(series)
    return f"{major}.{minor - 1}"


def series_with_mnesia() -> str:
    """The one under test if its new clusters use Mnesia, else the last series that does."""
    return rabbitmq.SYSTEM if as_numbers(find_scripts(os.environ).version) < (4, 2) else "4.1"


def series_with_khepri() -> str:
    """The one under test if its new clusters use Khepri, else the first series that does."""
    return rabbitmq.SYSTEM if as_numbers(find_scripts(os.environ).version) >= (4, 2) else "4.2"


def slow_after_first(cases: Iterable[object]) -> list[object]:
    """Parameters of which `make test` runs the first, and `make test-slow` the others."""
    return slow_after(1, cases)


def slow_after(count: int, cases: Iterable[object]) -> list[object]:
    """Parameters of which `make test` runs the first `count`, and `make test-slow` the others."""
    listed = list(cases)
    return [*listed[:count], *(pytest.param(case, marks=pytest.mark.slow) for case in listed[count:])]


def release_first(cases: Iterable[object]) -> list[object]:
    """Parameters of which `make test-release` runs the first, and `make test-slow` all."""
    first, *others = cases
    return [
        pytest.param(first, marks=pytest.mark.release),
        *(pytest.param(case, marks=pytest.mark.slow) for case in others),
    ]


def arguments_of(process: ProcessId) -> list[str]:
    """Its command line; empty when it has ended."""
    with suppress(OSError):
        return Path(f"/proc/{process.pid}/cmdline").read_text("utf-8", "replace").split("\0")
    return []


def broker_of(demo: DemoState, number: int) -> ProcessId | None:
    """The Erlang VM that was told to start RabbitMQ; those of its tools were told other things."""
    for process in node.processes(demo, number):
        if proc.command_name(process) == "beam.smp" and ("-s", "rabbit") in pairwise(arguments_of(process)):
            return process
    return None
