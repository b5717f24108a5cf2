"""When a function's process takes the next task too, and what that task finds."""

import json
import os
import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from rmqcluster.base.process.procfs import identify
from rmqcluster.tasks.protocol.messages import Limits
from rmqcluster.tasks.worker.home import IDLE_SECONDS
from tests.support.common import ENDLESS_SECONDS, PATIENCE_SECONDS, wait_until
from tests.support.slot_rig import MIB, Caller, project

pytestmark = pytest.mark.ci

SMALL = Limits(64 * MIB)


@pytest.fixture(scope="module")
def caller() -> Iterator[Caller]:
    with project() as place, closing((found := Caller(place)).slots):
        yield found


def pid_of(caller: Caller, limits: Limits = SMALL, **extra: object) -> int:
    return caller.value("step", limits=limits, **extra)["pid"]


def test_the_next_run_has_the_process_and_nothing_else(caller: Caller) -> None:
    """No file, variable, alarm or unfinished line."""
    runs = [caller.run("step", ["litter"]), caller.run("step")]
    first, second = (json.loads(one.output) for one in runs)
    assert (second["pid"], second["files"], second["alarm"]) == (first["pid"], [], 0)
    assert [one.log for one in runs] == ["no newline, from C", ""]
    variables = second["environment"]
    assert {*second["places"], variables["HOME"], variables["TMPDIR"]} == {second["places"][0]} != {first["places"][0]}
    assert not Path(first["places"][0]).exists()
    changed = {name for name, _ in first["environment"].items() ^ variables.items()}
    assert changed == {"HOME", "TMPDIR", "RMQCLUSTER_TASK_ATTEMPT"}


def test_the_runs_of_a_process_have_one_loop(caller: Caller) -> None:
    """The process keeps the earlier ones in a global."""
    assert [caller.value("loop_number") for _ in range(3)] == [1, 1, 1]


@pytest.mark.parametrize("other", [{"definition": "other"}, {"environment": ("A=b",)}, {"limits": Limits()}], ids=str)
def test_another_definition_gets_another_process(caller: Caller, other: dict) -> None:
    """Also if only one of its values has changed. The first one is stopped until it is needed again."""
    before = pid_of(caller)
    assert pid_of(caller, **other) != before
    wait_until(lambda: ") T " in Path(f"/proc/{before}/stat").read_text(), PATIENCE_SECONDS, "it is stopped")
    assert pid_of(caller) == before


def test_a_parked_process_is_no_part_of_another_run(caller: Caller) -> None:
    """That cannot read it, is not charged for it, and does not take it along when it is killed."""
    before = pid_of(caller)
    caller.value("step", ["spin", 0.3], SMALL)
    assert caller.value("can_read", [[f"/proc/{before}/{name}" for name in ("mem", "environ", "fd")]]) == []
    assert not caller.run("hold", [0, 0.3], Limits(cpu_seconds=0.2, processes=1)).error
    assert "bytes of memory" in caller.run("grow", limits=SMALL).error
    assert pid_of(caller) == before


def test_parked_processes_give_a_run_no_more_memory(caller: Caller) -> None:
    """They share the module's 48 MiB with it."""
    for name in "abc":
        pid_of(caller, definition=name)
    held = caller.run("hold", {"mib": 20, "seconds": 0.4, "forks": 1, "own": True}, Limits(200 * MIB))
    assert 39 * MIB < held.memory_bytes < 55 * MIB


def test_only_a_few_are_parked_and_a_dead_one_is_replaced(caller: Caller) -> None:
    pids = [pid_of(caller, definition=name) for name in "vwxyz"]
    assert [identify(pid) is not None for pid in pids] == [False, True, True, True, True]
    os.kill(pids[1], signal.SIGKILL)
    os.kill(pids[2], signal.SIGKILL)
    again = [pid_of(caller, definition=name) for name in "wxy"]
    assert [pid in pids for pid in again] == [False, False, True]


def test_it_has_ended_before_anything_with_other_secrets_starts(caller: Caller) -> None:
    """Another function, an executable, or the same function with a changed secret. Parked ones too."""
    (caller.place / "secrets/key").write_text("one")
    for before in range(2):
        pid = [pid_of(caller, definition=name) for name in "ab"][before]
        with pytest.raises(AssertionError, match="FileNotFoundError"):
            caller.value("can_read", [[f"/proc/{pid}"]], SMALL, secrets=("key",))
    first, second = (pid_of(caller, definition=name) for name in "ab")
    assert not caller.run(caller.script(f"test ! -e /proc/{first} -a ! -e /proc/{second}"), limits=SMALL).error
    pids = []
    for value in ("one", "one", "two"):
        (caller.place / "secrets/key").write_text(value)
        pids.append(pid_of(caller, secrets=("key",)))
    assert pids[0] == pids[1] != pids[2]
    assert identify(pids[0]) is None


@pytest.mark.parametrize(
    "payload",
    [
        ["raise"],
        ["thread"],
        ["process"],
        ["orphan"],
        ["stream"],
        ["leak"],
        ["keep", 20],
        ["copy", 20],
        ["budget", 3600],
    ],
    ids=str,
)
def test_what_ends_the_process(caller: Caller, payload: list) -> None:
    """Pages copied from the imports are held, too; and the kernel's limit must leave a whole run's time."""
    before = pid_of(caller)
    assert bool(caller.run("step", payload, SMALL).error) is (payload == ["raise"])
    assert identify(before) is None


def test_an_order_or_a_limit_ends_it_although_the_function_returns(caller: Caller) -> None:
    """It handles SIGTERM, or its peak may be over before the slot looks."""
    before, record = pid_of(caller), caller.record()
    ticket = caller.start("step", ["obey", str(record)], SMALL)
    wait_until(record.read_text, PATIENCE_SECONDS, "it runs")
    caller.slots.end(ticket)
    assert (caller.result().error, identify(before)) == ("ended by an order", None)
    before = pid_of(caller, Limits(16 * MIB))
    assert "bytes of memory" in caller.run("step", ["touch", 36], Limits(16 * MIB)).error
    assert identify(before) is None


def test_figures_and_limits_are_each_runs_own(caller: Caller) -> None:
    """Together the runs are over the limit. The last one ends the process, so the kernel reports it."""
    limits = Limits(200 * MIB, cpu_seconds=0.3)
    before = pid_of(caller, limits)
    for _ in range(3):
        spun = caller.run("step", ["spin", 0.15], limits)
        assert (spun.error, 0.14 < spun.cpu_seconds < 0.3) == ("", True)
    assert caller.run("step", ["touch", 40], limits).memory_bytes > 39 * MIB
    assert pid_of(caller, limits) == before
    for one in (caller.run("step", limits=limits), caller.run("step", ["raise"], limits)):
        assert (one.cpu_seconds < 0.14, one.memory_bytes < 20 * MIB) == (True, True)


def test_a_death_is_a_tasks_failure_only_once_it_has_begun(caller: Caller) -> None:
    """A stopped child cannot take the task that waits for it. One that has begun is not started again."""
    os.kill(before := pid_of(caller), signal.SIGKILL)
    stopped = pid_of(caller)
    assert stopped != before
    os.kill(stopped, signal.SIGSTOP)
    wait_until(lambda: ") T " in Path(f"/proc/{stopped}/stat").read_text(), PATIENCE_SECONDS, "it is stopped")
    caller.start("step", limits=SMALL)
    os.kill(stopped, signal.SIGKILL)
    assert not caller.result().error
    record = caller.record()
    assert (caller.run("step", ["die", str(record)], SMALL).error, record.read_text()) == ("ended by SIGKILL", "ran")


def test_it_does_not_work_between_tasks(caller: Caller) -> None:
    """No limit would apply."""
    with closing((patient := Caller(caller.place, idle_seconds=ENDLESS_SECONDS)).slots):
        pid = patient.value("step", ["restless"])["pid"]
        os.kill(pid, signal.SIGUSR1)
        wait_until(lambda: identify(pid) is None, PATIENCE_SECONDS, "it has ended")


def test_an_idle_process_ends(caller: Caller) -> None:
    """With the secrets that it holds."""
    with closing((hasty := Caller(caller.place, idle_seconds=0.1)).slots):
        pid = pid_of(hasty)
        wait_until(lambda: identify(pid) is None, 0.9 * IDLE_SECONDS, "it has ended, and not by the default limit")
        assert pid_of(hasty) != pid
