"""Real programs, some of them hostile, within their limits: nothing of them is left."""

import os
import queue
import resource
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from rmqcluster.base.process.procfs import identify, marked
from rmqcluster.tasks.protocol.messages import PAYLOAD_BYTES_MAX, Limits, Offer, Result, Ticket
from rmqcluster.tasks.worker.runs import LOG_CHARACTERS, SPARE_THREADS
from rmqcluster.tasks.worker.slots import Slots
from tests.support.common import PATIENCE_SECONDS, doubling, wait_until

pytestmark = pytest.mark.ci

MIB = 1024 * 1024


class Runner:
    def __init__(self, directory: Path) -> None:
        self.directory, self._results = directory, queue.SimpleQueue[Result]()
        self.slots = Slots(1, "me", directory, self._results.put)
        self._number = 0

    def write(self, name: str, script: str) -> None:
        path = self.directory / name
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def start(self, name: str, payload: bytes = b"", limits: Limits | None = None, key: str = "") -> Ticket:
        self._number += 1
        ticket = Ticket("task", self._number, "token")
        self.slots.start(Offer(ticket, "job", name, key, limits or Limits(), payload))
        return ticket

    def result(self) -> Result:
        return self._results.get(timeout=PATIENCE_SECONDS)

    def run(self, script: str, payload: bytes = b"", limits: Limits | None = None, key: str = "") -> Result:
        self.write("job", script)
        self.start("job", payload, limits, key)
        return self.result()


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    """Unlike pytest's own, one that others can reach: each slot has a user of its own, if root runs this."""
    with TemporaryDirectory() as top:
        place = Path(top, "tasks")
        place.mkdir()
        for directory in (place, place.parent):
            directory.chmod(0o755)
        yield place


@pytest.fixture
def runner(tmp_path: Path) -> Iterator[Runner]:
    found = Runner(tmp_path)
    yield found
    found.slots.close()


def test_a_task_reads_its_payload_and_writes_its_result(runner: Runner) -> None:
    """Any bytes both ways; it knows its number and its key, and nothing else of this process."""
    payload = bytes(range(256)) * 4000
    result = runner.run("cat; echo said >&2", payload)
    assert (result.error, result.output, result.log) == ("", payload, "said\n")

    told = runner.run("env; pwd; ls", key="order 7").output.decode()
    variables = {line.partition("=")[0] for line in told.splitlines() if "=" in line}
    assert "RMQCLUSTER_TASK_KEY=order 7" in told
    assert variables <= {"PATH", "LANG", "TMPDIR", "HOME", "USER", "LOGNAME", "PWD", "OLDPWD", "SHLVL", "_"} | {
        f"RMQCLUSTER_TASK_{one}" for one in ("ID", "ATTEMPT", "KEY")
    }


def test_its_exit_code_decides(runner: Runner) -> None:
    """0 is success, 75 asks for another try unless a limit ended it, whatever else is a failure."""
    assert runner.run("exit 3").error == "exit code 3"
    again = runner.run("exit 75")
    assert (again.error, again.again) == ("exit code 75", True)
    assert runner.run("kill -9 $$").error == "ended by SIGKILL"
    script = "trap 'exit 75' TERM; echo trapped >&2; while :; do sleep 0.05; done"
    for seconds in doubling(0.3):
        ended = runner.run(script, limits=Limits(wall_seconds=seconds))
        if "trapped" in ended.log:
            break
    assert (ended.exit_code, ended.again) == (75, False)


def test_the_log_has_the_end_of_what_it_wrote(runner: Runner) -> None:
    """Errors come last."""
    assert runner.run("yes | head -c 3000000 >&2; echo why >&2").log.endswith("y\nwhy\n")


@pytest.mark.parametrize(
    ("script", "limits", "words"),
    [
        ("sleep 600", Limits(wall_seconds=0.5), "ran for longer than 0.5 s"),
        ("trap '' TERM; while :; do :; done", Limits(wall_seconds=0.5), "ran for longer"),
        ("while :; do :; done", Limits(cpu_seconds=1), "processor time|SIGXCPU|SIGKILL"),
        ("(while :; do :; done) & (while :; do :; done) & wait", Limits(cpu_seconds=1), "processor time"),
        ("yes", Limits(), "bytes of output"),
        ("for i in $(seq 50); do sleep 600 & done; wait", Limits(processes=20), "more than 20 processes"),
        (
            "x=$(head -c 300000000 /dev/zero | tr '\\0' x); sleep 600",
            Limits(memory_bytes=100 * MIB),
            "bytes of memory",
        ),
    ],
)
def test_a_limit_ends_it(runner: Runner, script: str, limits: Limits, words: str) -> None:
    """Its time, its processor time, also that of all its processes together, its output, processes and memory."""
    result = runner.run(script, limits=limits)
    assert result.cpu_seconds < 15
    assert any(word in result.error for word in words.split("|")), result.error
    assert len(result.output) <= PAYLOAD_BYTES_MAX
    assert len(result.log) <= LOG_CHARACTERS


def test_nothing_of_it_is_left(runner: Runner, tmp_path: Path) -> None:
    """Neither a process that has left its session and its parent, nor a file in its directory."""
    (tmp_path / "pids").touch()
    (tmp_path / "pids").chmod(0o666)
    script = f"""
    pwd >> {tmp_path}/pids; touch left
    setsid sh -c 'trap "" TERM HUP; (sleep 600 & echo $! >> {tmp_path}/pids); sleep 600' >/dev/null 2>&1 &
    while [ $(wc -l < {tmp_path}/pids) -lt 2 ]; do sleep 0.02; done"""
    assert not runner.run(script).error
    place, pid = (tmp_path / "pids").read_text().split()
    assert identify(int(pid)) is None
    assert not Path(place).exists()


def start_stubborn(runner: Runner) -> Ticket:
    begun = runner.directory / "begun"
    begun.touch()
    begun.chmod(0o666)
    runner.write("job", f"trap '' TERM; echo yes > {begun}; sleep 600")
    ticket = runner.start("job")
    wait_until(begun.read_text, PATIENCE_SECONDS, "it ignores SIGTERM")
    return ticket


def test_an_order_ends_it(runner: Runner) -> None:
    """Also one that ignores SIGTERM; one that comes too late harms nobody."""
    ticket = start_stubborn(runner)
    runner.slots.end(ticket)
    result = runner.result()
    assert (result.error, result.exit_code) == ("ended by an order", -signal.SIGKILL)
    runner.slots.end(ticket)
    assert not runner.run("sleep 0.3").error


@pytest.mark.slow
@pytest.mark.alone
def test_an_order_ends_it_within_a_second(runner: Runner) -> None:
    ticket = start_stubborn(runner)
    began = time.monotonic()
    runner.slots.end(ticket)
    assert runner.result().error == "ended by an order"
    assert time.monotonic() - began < 1.5


def test_only_plain_files_of_its_directory_are_run(runner: Runner, tmp_path: Path) -> None:
    """No link, no other directory, no change of user, nothing hidden, and nothing that cannot be executed."""
    outside = tmp_path.parent / "outside"
    outside.write_text("#!/bin/sh\n")
    outside.chmod(0o755)
    (tmp_path / "link").symlink_to(outside)
    (tmp_path / "text").write_text("x")
    (tmp_path / "below").mkdir()
    for name in (".hidden", "root"):
        runner.write(name, "id")
    (tmp_path / "root").chmod(0o4755)
    for name in ("link", "../outside", str(outside), "text", "below", "root", ".hidden", "missing", "", ".", "a/b"):
        runner.start(name)
        result = runner.result()
        assert (result.exit_code, result.output) == (126, b""), name
        assert result.again is (name == "missing"), "another worker may have it"


def test_a_slot_that_dies_is_replaced(runner: Runner, tmp_path: Path) -> None:
    """Its task fails, and the next one runs."""
    for name in ("pid", "place"):
        (tmp_path / name).touch()
        (tmp_path / name).chmod(0o666)
    runner.write("job", f"pwd > {tmp_path}/place; echo $PPID > {tmp_path}/pid; sleep 600")
    runner.start("job")
    os.kill(int(wait_until((tmp_path / "pid").read_text, PATIENCE_SECONDS, "it runs")), signal.SIGKILL)
    assert runner.result().error == "the process that ran it has ended"
    wait_until(lambda: not marked("RMQCLUSTER_TASK_ID=task"), PATIENCE_SECONDS, "nothing of its task is left")
    assert not Path((tmp_path / "place").read_text().strip()).exists()
    assert not runner.run("exit 0").error


def test_a_deep_and_locked_directory_is_removed(runner: Runner) -> None:
    """Deeper than Python recurses; the slot lives on."""
    result = runner.run(f"pwd; mkdir -p {'d/' * 1500}; chmod 0 d/d")
    assert not result.error
    assert not Path(result.output.decode().strip()).exists()


def test_an_order_right_after_the_start_is_not_lost(runner: Runner) -> None:
    """A grant and a cancellation may arrive together."""
    runner.write("job", "sleep 600")
    for _ in range(3):
        runner.slots.end(runner.start("job"))
        assert runner.result().error == "ended by an order"


def test_limits_are_clamped_to_those_of_the_worker(runner: Runner) -> None:
    """A task that may use more than the worker has gets what there is."""
    slot = int(runner.run("echo $PPID").output)
    resource.prlimit(slot, resource.RLIMIT_CPU, (100, 100))
    assert runner.run("ulimit -t", limits=Limits(cpu_seconds=3600)).output == b"100\n"


@pytest.mark.skipif(os.geteuid() != 0, reason="the kernel counts by user, and only root has one for each slot")
def test_the_kernel_bounds_a_fork_bomb(runner: Runner) -> None:
    """It is faster than any look at its processes."""
    line = runner.run("grep processes /proc/self/limits", limits=Limits(processes=20)).output
    assert [int(word) for word in line.split()[2:4]] == [20 + SPARE_THREADS] * 2


@pytest.mark.parametrize(
    ("content", "words"),
    [
        (b"#!/bin/sh\r\necho hello\r\n", "Windows line endings (CRLF)"),
        (b"#!/bin/sh -e\r\necho hello\r\n", "Windows line endings (CRLF)"),
        (b"#!/usr/bin/env sh\r\necho hello\r\n", "Windows line endings (CRLF)"),
        (b"\xef\xbb\xbf#!/bin/sh\necho hello\n", "byte order mark"),
        (b"echo hello\n", "a line like #!/bin/sh"),
        (b"#!/no/such/shell\n", "needs /no/such/shell"),
    ],
)
def test_a_script_that_cannot_start_says_why(runner: Runner, content: bytes, words: str) -> None:
    """The kernel's own words name neither the cause nor the fix."""
    (runner.directory / "job").write_bytes(content)
    (runner.directory / "job").chmod(0o755)
    runner.start("job")

    assert words in runner.result().error
