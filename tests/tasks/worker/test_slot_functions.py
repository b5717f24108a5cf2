"""Functions in real slots: their results and errors, their memory, their secrets, and what they cannot touch."""

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import chdir, closing
from pathlib import Path

import pytest

from rmqcluster.base.process.procfs import identify
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.protocol.messages import Limits
from rmqcluster.tasks.worker.runs import LOG_CHARACTERS
from tests.support.common import PATIENCE_SECONDS, doubling, wait_until
from tests.support.slot_rig import MIB, Caller, project

pytestmark = pytest.mark.ci

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root has a user for each slot")
TOO_BIG = "bytes of memory"


@pytest.fixture(scope="module")
def caller() -> Iterator[Caller]:
    with project() as place, pytest.MonkeyPatch.context() as patch:
        patch.setenv("RMQCLUSTER_PASSWORD", "canary")
        found = Caller(place)
        with closing(found.slots):
            yield found


@pytest.fixture
def place() -> Iterator[Path]:
    with project() as found:
        yield found


def test_arguments_go_in_and_the_result_comes_out(caller: Caller) -> None:
    """By name or by position; what it prints or logs goes to the log alone."""
    result = caller.run("add", {"a": 2, "b": 3})
    assert (result.error, result.output, result.raised) == ("", b"5", False)
    assert result.log == "printed\nINFO shop: logged\nfrom a shell\n"
    assert caller.value("add", [2]) == 3
    assert caller.value("later", ["a" * (MIB - 10)]) == "A" * (MIB - 10)
    assert "jobs:add" in caller.slots.functions


def test_each_definition_gets_a_fresh_fork_of_one_import(caller: Caller) -> None:
    """With a home, a name and random numbers of its own, and nothing of the worker."""
    first, second = caller.value("about"), caller.value("about", definition="other")
    assert first["warm"] == second["warm"] not in (first["pid"], second["pid"])
    assert (second["seen"], second["blocked"], second["score"]) == (1, 0, 1000)
    assert first["random"] != second["random"]
    assert len(set(second["places"])) == 1
    assert not Path(second["places"][0]).exists()
    assert second["user"]
    assert second["uid"] != 0
    assert "canary" not in json.dumps(second)
    others = [one[:7] for one in second["descriptors"] if not one.startswith("pipe:") and one != os.devnull]
    assert others == ["socket:"]  # its own, for the next task


def test_a_function_is_only_looked_up(caller: Caller) -> None:
    """Another worker may have it."""
    result = caller.run("getpass")
    assert (result.error, result.again) == ("this worker has no function jobs:getpass", True)


@pytest.mark.parametrize(
    ("name", "payload", "words"),
    [
        ("fail", ["plain"], "ValueError: no such thing"),
        ("fail", ["type"], "TypeError: its own"),
        ("fail", ["exit"], "SystemExit: 0"),
        ("fail", ["cancelled"], "CancelledError"),
        ("fail", ["odd"], "ValueError: ab\\udc80c"),
        ("fail", ["huge"], "ValueError: \U0001f600"),
        ("fail", ["unprintable"], "Unprintable: (its message cannot be shown)"),
        ("fail_later", b"", "KeyError: 'k'"),
        ("give", ["set"], "TypeError: the result of give() is not JSON"),
        ("give", ["nan"], "TypeError: the result of give() is not JSON"),
        ("give", ["huge"], "ValueError: the result of give() has 1048578 bytes"),
        ("give", ["deep"], "ValueError: the result of give() is nested too deeply"),
        ("add", {"a": 1, "c": 1}, "TypeError: the payload does not fit add(a, b): got an unexpected keyword"),
        ("add", b"", "TypeError: the payload does not fit add(a, b): missing"),
        ("add", 7, "TypeError: the payload of add() is a single value"),
        ("add", b"\xff Ada", "ValueError: the payload of add() is not JSON"),
    ],
)
def test_a_failure_has_type_message_and_traceback(caller: Caller, name: str, payload: object, words: str) -> None:
    """The traceback has only the user's frames, and is in the log, too."""
    result = caller.run(name, payload)
    told = json.loads(result.output)
    assert (result.raised, result.again) == (True, False)
    assert result.error.startswith(words)
    assert result.error == f"{told['type']}: {told['message']}".removesuffix(": ")
    assert ("jobs.py" in told["traceback"]) is name.startswith("fail")
    assert "rmqcluster/tasks/worker" not in told["traceback"]
    assert "asyncio/" not in told["traceback"]
    assert result.log.startswith(told["traceback"][:200])


def test_other_ways_to_end(caller: Caller) -> None:
    """Postponed, gone without a result, and crashed."""
    postponed = caller.run("fail", ["postpone"])
    assert (postponed.error, postponed.again) == ("Postpone: not yet", True)
    assert caller.run("give", ["nothing"]).error == "ended without a result"
    assert caller.run("give", ["crash"]).error == "ended by SIGSEGV"


def test_ordinary_programs_run(caller: Caller) -> None:
    """Threads and untouched address space are no memory; processes start in every way."""
    assert caller.value("ordinary", limits=Limits(64 * MIB)) == [64, 4096 * MIB, [4, 9], "hi\n"]
    code = "import mmap, pathlib, getpass; m = mmap.mmap(-1, 2**32, 2); pathlib.Path.home(); getpass.getuser()"
    assert not caller.run(caller.script(f"exec {sys.executable} -c '{code}'"), limits=Limits(64 * MIB)).error


def test_shared_pages_count_once_and_imports_not_at_all(caller: Caller) -> None:
    """The module holds 48 MiB."""
    shared = caller.run("hold", {"mib": 20, "seconds": 0.4, "forks": 4}, Limits(40 * MIB))
    assert not shared.error
    assert 19 * MIB < shared.memory_bytes < 40 * MIB
    assert caller.run("square", [2], Limits(16 * MIB)).memory_bytes < 8 * MIB
    assert TOO_BIG in caller.run("hold", {"mib": 20, "seconds": 600, "forks": 4, "own": True}, Limits(64 * MIB)).error
    assert TOO_BIG in caller.run("hold", {"mib": 80, "seconds": 600, "hidden": True}, Limits(64 * MIB)).error


def test_a_fast_or_brief_peak_does_not_pass(caller: Caller) -> None:
    """It is killed without grace, long before its 1600 MiB; the kernel knows a peak that no look has seen."""
    grown = caller.run("grow", limits=Limits(64 * MIB))
    assert (TOO_BIG in grown.error, grown.exit_code, grown.output) == (True, -signal.SIGKILL, b"")
    assert TOO_BIG in caller.run("hold", [16], Limits(4 * MIB)).error


def test_a_mapped_file_is_no_memory(caller: Caller) -> None:
    """The kernel can drop its pages at any time."""
    path = caller.record()
    os.truncate(path, 100 * MIB)
    if subprocess.check_output(["stat", "-f", "-c", "%T", path], text=True).strip() == "tmpfs":
        pytest.skip("a file in tmpfs is memory")
    assert caller.value("read_mapped", [str(path)], Limits(40 * MIB)) == 0


def test_time_is_limited_and_the_tasks_own(caller: Caller) -> None:
    """What earlier tasks and the imports have used does not count."""
    spun = caller.run("spin", [20], Limits(cpu_seconds=0.4))
    assert (spun.error, spun.cpu_seconds >= 0.4) == ("used more than 0.4 s of processor time", True)
    assert caller.run("hold", [0, 0.3], Limits(cpu_seconds=0.3)).cpu_seconds < 0.3
    assert caller.run("hold", [0, 600], Limits(wall_seconds=0.1)).error == "ran for longer than 0.1 s"


@pytest.mark.parametrize("seconds", [0, 600])
def test_nothing_of_it_is_left(caller: Caller, seconds: int) -> None:
    """Whether it returns or is cancelled; the warm process lives on, also past an executable."""
    record = caller.record()
    ticket = caller.start("linger", [str(record), seconds])
    warm, _, daemon, directory = wait_until(record.read_text, PATIENCE_SECONDS, "it runs").split()
    if seconds:
        caller.slots.end(ticket)
    assert caller.result().error == ("ended by an order" if seconds else "")
    assert (identify(int(daemon)), Path(directory).exists()) == (None, False)
    assert identify(int(caller.run(caller.script("setsid sleep 600 & echo $!")).output)) is None
    assert caller.value("about")["warm"] == int(warm)


def test_a_task_cannot_change_what_later_ones_get(caller: Caller) -> None:
    """The warm process ignores it, is continued, or is replaced."""
    before = caller.value("about")
    for how in ("SIGINT", "SIGTERM", "SIGSTOP"):
        assert not caller.run("disturb", [how]).error
    assert caller.value("about")["warm"] == before["warm"]
    assert not caller.run("disturb", ["limit"]).error
    assert caller.value("about")["files"] == before["files"]
    assert caller.run("disturb", ["SIGKILL"]).error == "the process that it was forked from has ended"
    warm = caller.value("about")["warm"]
    assert caller.value("can_read", [[f"/proc/{warm}/mem", f"/proc/{warm}/fd"]]) == []
    os.kill(warm, signal.SIGKILL)
    wait_until(lambda: identify(warm) is None, PATIENCE_SECONDS, "it has ended")
    assert caller.value("square", [3]) == 9


def test_a_slot_that_dies_leaves_no_function_running(caller: Caller) -> None:
    """Its replacement imports the modules again."""
    record = caller.record()
    caller.start("linger", [str(record), 600])
    pids = [int(one) for one in wait_until(record.read_text, PATIENCE_SECONDS, "it runs").split()[:3]]
    with chdir(caller.place):
        os.kill(int(Path(f"/proc/{pids[0]}/stat").read_text().rpartition(")")[2].split()[1]), signal.SIGKILL)
        assert caller.result().error == "the process that ran it has ended"
    wait_until(lambda: not any(map(identify, pids)), PATIENCE_SECONDS, "all have ended")
    assert caller.value("square", [3]) == 9


def test_environment_and_secrets_reach_this_task_alone(caller: Caller) -> None:
    """The file is read at each start."""
    for content, value in ((b"first\n\n", "first\n"), (b"\xef\xbb\xbfsecond\r\n", "second")):
        (caller.place / "secrets/api-key").write_bytes(content)
        told = caller.value("about", environment=("MODE=a=b",), secrets=("api-key",))
        assert (told["environment"]["API_KEY"], told["environment"]["MODE"]) == (value, "a=b")
    assert {"API_KEY", "MODE"}.isdisjoint(caller.value("about")["environment"])
    result = caller.run(caller.script('echo $MODE; echo "$API_KEY" >&2'), environment=("MODE=x",), secrets=("api-key",))
    assert (result.output, result.log) == (b"x\n", "***\n")


def test_secrets_are_masked(caller: Caller) -> None:
    """Also as `repr` spells them, and where the log is cut."""
    (caller.place / "secrets/key").write_text("canary-ü-one\ncanary\\'two\n")
    result = caller.run("tell", ["key"], secrets=("key",))
    assert result.error == 'ValueError: ("refused ***", b"***")'
    assert "canary" not in f"{result.log}{result.output}"
    assert "two" not in caller.run("tell", ["key", LOG_CHARACTERS - 10], secrets=("key",)).log


@pytest.mark.parametrize(
    ("name", "content", "words", "again"),
    [
        ("missing", None, "this worker has no secret missing", True),
        ("../jobs.py", None, "is no secret's name", False),
        ("binary", b"a\0b", "no UTF-8 text", False),
        ("latin", b"\xfc", "no UTF-8 text", False),
        ("huge", b"x" * 70_000, "larger than 65536 bytes", False),
    ],
    ids=lambda value: str(value)[:12],
)
def test_a_secret_that_cannot_be_given(caller: Caller, name: str, content: bytes, words: str, again: bool) -> None:
    """The task does not start."""
    if content:
        (caller.place / "secrets" / name).write_bytes(content)
    result = caller.run("about", secrets=(name,))
    assert (words in result.error, result.again, result.output) == (True, again, b"")


@as_root
def test_two_workers_share_no_user(caller: Caller, place: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Even while the other has no process; and a secret that its user can read is warned of."""
    (place / "secrets").chmod(0o755)
    for name, mode in (("open", 0o644), ("closed", 0o600)):
        (place / "secrets" / name).touch()
        (place / "secrets" / name).chmod(mode)
    one, two = Caller(place, ()), Caller(place, ())
    with closing(one.slots), closing(two.slots):
        assert len({int(each.run(each.script("id -u")).output) for each in (caller, one, two)}) == 3
        record = one.record()
        one.start(one.script(f"echo $$ > {record}; sleep 600"), secrets=("closed",))
        pid = int(wait_until(record.read_text, PATIENCE_SECONDS, "it runs"))
        assert caller.value("can_read", [[f"/proc/{pid}/environ", f"{place}/secrets/closed"]]) == []
    assert "every task can read the files of the secrets open in" in caplog.text


def test_an_import_that_fails_stops_the_worker(place: Path) -> None:
    """With the place where it failed."""
    (place / "jobs.py").write_text("import lacking")
    with pytest.raises(ConfigurationError, match="jobs cannot be imported") as caught:
        Caller(place, import_seconds=PATIENCE_SECONDS)
    assert all(word in str(caught.value) for word in ('jobs.py", line 1', "No module named 'lacking'")), caught.value


def test_an_import_that_hangs_stops_the_worker(place: Path) -> None:
    """With the place where it hangs."""
    (place / "jobs.py").write_text("import time\ntime.sleep(600)")
    for seconds in doubling(0.5):
        with pytest.raises(ConfigurationError, match="jobs cannot be imported") as caught:
            Caller(place, import_seconds=seconds)
        assert f"took longer than {seconds:g} s" in str(caught.value)
        if 'jobs.py", line 2' in str(caught.value):
            break


@as_root
def test_a_project_that_only_root_can_read(place: Path) -> None:
    """Python itself would only say that there is no such module."""
    place.chmod(0o700)
    with pytest.raises(ConfigurationError, match=f"who cannot read .*{place}"):
        Caller(place)


ELSEWHERE = """
from contextlib import closing
from tests.support.slot_rig import *
with project() as place, closing((caller := Caller(place)).slots):
    warm = caller.value("about")["warm"]
    assert caller.value("can_read", [[f"/proc/{warm}/mem"]]) == []
    assert caller.value("about")["score"] == 1000
    assert len({caller.value("step", ["touch", 20], Limits(64 * MIB))["pid"] for _ in range(2)}) == 1
    caller.value("hold", {"mib": 20, "seconds": 0.4, "forks": 4}, Limits(40 * MIB))
    assert "memory" in caller.run("hold", {"mib": 80, "seconds": 600, "hidden": True}, Limits(64 * MIB)).error
"""


@as_root
@pytest.mark.skipif(not shutil.which("setpriv"), reason="needs setpriv of util-linux")
@pytest.mark.parametrize(
    "how",
    ["--reuid=65534 --regid=65534 --clear-groups", "--bounding-set=-all,+chown,+dac_override,+kill,+setgid,+setuid"],
    ids=["ordinary user", "capabilities of the stack"],
)
def test_with_fewer_privileges(how: str) -> None:
    """Neither has CAP_SYS_PTRACE."""
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(Path(__file__).parents[3])}
    argv = ["setpriv", *how.split(), sys.executable, "-c", ELSEWHERE]
    done = subprocess.run(argv, env=environment, cwd="/", capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
