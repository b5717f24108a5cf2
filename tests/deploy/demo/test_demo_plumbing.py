"""The demo's parts that need no broker: numbers, ports, directories, records, and ending what was started."""

import json
import os
import signal
import socket
import stat
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.base.config.load import load
from rmqcluster.base.process.procfs import ProcessId, identify
from rmqcluster.broker.conf import operator_conf
from rmqcluster.broker.conf.env import tool_environment
from rmqcluster.cli.demo.deployment import _addresses
from rmqcluster.cli.main import run
from rmqcluster.deploy.demo import acts, change, layout, node, proc, rabbitmq, services, setups, state, upgrade, watch
from rmqcluster.deploy.demo.platform import WantedDemo
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.errors import Busy, NotRunning, OperationRefused, WrongArgument
from tests.support.common import PATIENCE_SECONDS, arguments_of, wait_until


@pytest.fixture
def place() -> Iterator[Path]:
    """A directory that the broker's user can enter (pytest's own are closed to it)."""
    with tempfile.TemporaryDirectory(prefix="rmqdemo-") as name:
        path = Path(name)
        path.chmod(0o755)
        yield path


@pytest.fixture
def demo(place: Path, returned_ports: None, needs_erlang: None, needs_redis: None) -> Iterator[state.DemoState]:
    made = acts.create(place / ".demo", 3, layout.find_owner(), {})
    yield made
    acts.stop_everything(made, lambda words: None)


@pytest.mark.parametrize(("text", "number"), [("2", 2), (" 1 ", 1), ("rmq3", 3), ("rmq3@localhost", 3)])
def test_a_node_is_named_by_number_or_name(text: str, number: int) -> None:
    """A node can be named as 2, rmq2 or rmq2@localhost."""
    assert acts.node_number(text) == number


@pytest.mark.parametrize("text", ["", "  ", "abc", "-1", "1.5", "99999999999", "²", "rabbit@x"])
def test_what_names_no_node_is_a_usage_error(text: str) -> None:
    """Anything else is refused with an example and exit code 64."""
    with pytest.raises(WrongArgument, match="number, such as 2") as refused:
        acts.node_number(text)
    assert refused.value.exit_code == 64


def test_a_node_that_is_not_in_the_demo_is_a_usage_error(demo: state.DemoState) -> None:
    """NODE=7 of a demo of three is refused, naming the numbers that there are."""
    with pytest.raises(WrongArgument, match="no node 7; it has 1, 2, 3"):
        demo.node(7)


def test_no_port_is_given_twice_and_taken_ones_are_not_given() -> None:
    """Free ports are all different, and nobody listens on them."""
    ports = free_ports(40)
    assert len(set(ports)) == 40
    for port in ports:
        with socket.socket() as listener:
            listener.bind(("127.0.0.1", port))


def test_a_port_is_not_given_again_while_its_server_boots() -> None:
    """Nobody listens on it yet. Two independent draws of this size would have some in common."""
    assert set(free_ports(400)).isdisjoint(free_ports(400))


def test_the_record_survives_writing_and_reading(demo: state.DemoState, place: Path) -> None:
    """What runs is read back as it was written, process identities included."""
    me = identify(os.getpid())
    changed = demo.with_node(replace(demo.node(2), supervisor=me))
    state.save(changed)
    assert state.load(place / ".demo") == changed


def test_there_is_no_demo_without_a_record(place: Path) -> None:
    """Every act on a missing demo says how to make one, with exit code 1."""
    link = place / ".demo"
    for act in (
        lambda: state.load(link),
        lambda: acts.start(link, 1, print),
        lambda: acts.kill(link, 1, print),
        lambda: acts.down(link, print),
        lambda: state.client_environment(link),
    ):
        with pytest.raises(OperationRefused, match="Type: rmqcluster --demo up") as refused:
            act()
        assert refused.value.exit_code == 1


@pytest.mark.parametrize("text", ["0", "2", "4", "-1", "three", ""])
def test_a_size_that_is_not_offered_is_a_usage_error(text, place, capsys, monkeypatch):
    monkeypatch.setenv(layout.DIRECTORY_VARIABLE, str(place / ".demo"))
    assert run(["--demo", "up", "--nodes", text]) == 64
    assert "1, 3, 5 or 7" in capsys.readouterr().err
    assert not list(place.iterdir())


def test_killing_what_does_not_run_is_refused(demo: state.DemoState, place: Path) -> None:
    """A kill of a dead node changes nothing and says how to start it."""
    with pytest.raises(OperationRefused, match="--demo start 2"):
        acts.kill(place / ".demo", 2, print)


def test_starting_what_runs_is_refused(demo: state.DemoState, place: Path) -> None:
    """A start of a running node changes nothing."""
    state.save(demo.with_node(replace(demo.node(1), supervisor=identify(os.getpid()))))
    with pytest.raises(OperationRefused, match="is already running"):
        acts.start(place / ".demo", 1, print)


def test_two_commands_never_work_on_one_demo(place: Path) -> None:
    """The second demo command is told to try again (75), and may once the first has ended."""
    link = place / ".demo"
    with acts.exclusive(link), pytest.raises(Busy) as busy, acts.exclusive(link):
        pass
    assert busy.value.exit_code == 75
    with acts.exclusive(link):
        pass


def test_an_error_under_the_lock_is_not_taken_for_another_command(place: Path) -> None:
    """A fork at the limit of processes raises the same error as a lock that is taken."""
    link = place / ".demo"
    with pytest.raises(BlockingIOError, match="no more processes"), acts.exclusive(link):
        raise BlockingIOError("no more processes")
    with acts.exclusive(link):
        pass


def test_secrets_are_for_the_owner_alone_and_in_no_record(demo: state.DemoState) -> None:
    """Passwords and cookie are in files of mode 0600 below a closed directory, and nowhere else in the open."""
    values = []
    for name in state.SECRETS:
        path = demo.secret_file(name)
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
        values.append(path.read_text().strip())
    assert stat.S_IMODE((demo.directory / "secrets").stat().st_mode) == 0o700
    assert stat.S_IMODE((demo.directory / "redis" / "redis.conf").stat().st_mode) == 0o600
    record = (demo.directory / "state.json").read_text()
    environment = node.environment(demo, demo.node(1))
    for value in values:
        assert value not in record
        assert value not in str(environment)


def test_the_url_that_is_printed_is_whole_in_a_shell(demo: state.DemoState) -> None:
    """An application's account, its password out of its file, the port and the virtual host; no secret is printed."""
    lines = "\n".join(_addresses(demo)).splitlines()
    line = next(printed for printed in lines if "export AMQP_URL=" in printed)
    password = demo.secret_file("application").read_text().strip()
    command = f'{line}; echo "$AMQP_URL"'
    shown = subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=True).stdout.strip()

    assert password not in line
    assert line == next(printed for printed in lines if "amqp://" in printed)
    assert shown == f"amqp://app1:{password}@127.0.0.1:{demo.node(1).amqp_port}/app1"


def test_the_broker_bears_the_mark_of_the_demo(demo: state.DemoState) -> None:
    """Without it a killed member's broker would be left running: nobody could tell whose it is."""
    environment = node.environment(demo, demo.node(2))

    assert tool_environment(load(environment, None), environment)[state.MARKER] == environment[state.MARKER]


def test_the_supervisor_accepts_its_environment(demo: state.DemoState) -> None:
    """Every setting that a demo node or a client of the demo is given passes the check of settings."""
    member = load(node.environment(demo, demo.node(3)), None)
    assert (member.node, member.policy.size, member.http_port) == ("rmq3@localhost", 3, demo.node(3).http_port)
    names = ["admin", "scheduler", "worker1", "worker2", "worker3", "app1"]
    assert [account.name for account in member.accounts] == names
    assert not member.warnings
    client = load(state.client_environment(demo.directory), None, role="client")
    assert client.redis.port == demo.redis.port


@pytest.fixture
def old_demo(demo: state.DemoState) -> state.DemoState:
    """As the first release left it, with a queue that its user has changed."""
    for name in ("scheduler", "application", "http"):
        demo.secret_file(name).unlink()
    queue = {"name": "dlq", "vhost": "/fog", "arguments": {"x-max-length": 7}}
    (demo.directory / "definitions.json").write_text(json.dumps({"queues": [queue]}))
    state.save(replace(demo, settings={}))
    return state.load(demo.directory)


@pytest.mark.ci
def test_a_running_old_demo_keeps_its_accounts(old_demo: state.DemoState) -> None:
    """A member that restarts agrees with the others, and commands work."""
    running = old_demo.with_node(replace(old_demo.node(1), supervisor=identify(os.getpid())))
    assert upgrade.apply(running, layout.find_owner()) == running
    member = load(node.environment(running, running.node(2)), None)
    assert [account.name for account in member.accounts] == ["admin", "worker1", "worker2", "worker3"]
    assert load(state.client_environment(running.directory), None, role="client").redis.port == running.redis.port
    assert "app1" not in str(_addresses(running))
    running = setups.pinned(running, layout.find_owner())
    with_tasks = WantedDemo(3, rabbitmq.of_demo(running), setups.wanted_files(running), tasks=True)
    assert "after a `down`" in change.checked(running, with_tasks).refusals[-1]


def test_a_stopped_old_demo_gains_accounts_and_task_queues(old_demo: state.DemoState) -> None:
    """Its secrets and its user's changes stay."""
    cookie = old_demo.secret_file("cookie").read_text()
    demo = upgrade.apply(old_demo, layout.find_owner())
    assert {"scheduler", "app1"} <= {one.name for one in load(node.environment(demo, demo.node(1)), None).accounts}
    queues = {one["name"]: one for one in json.loads((demo.directory / "definitions.json").read_text())["queues"]}
    assert "scheduler.inbox" in queues
    assert queues["dlq"]["arguments"] == {"x-max-length": 7}
    assert demo.secret_file("cookie").read_text() == cookie
    assert "CELERY_BROKER_URL" in str(_addresses(state.load(demo.directory)))


@pytest.mark.redis
def test_everything_that_was_started_is_ended(demo: state.DemoState, place: Path) -> None:
    """`down` ends Redis, epmd and stray processes of a node that nobody remembers, and removes the directory."""
    owner = layout.find_owner()
    running = services.start_epmd(services.start_redis(demo, owner), owner)
    stray = subprocess.Popen(
        [sys.executable, "-c", "import time, signal; signal.signal(15, signal.SIG_IGN); time.sleep(600)"],
        env={state.MARKER: demo.marker("node2").split("=", 1)[1]},
        start_new_session=True,
    )
    bystander = subprocess.Popen(["sleep", "600"], env={state.MARKER: "of-another-demo-node2."})
    try:
        pids = [running.redis.process, running.epmd.process, identify(stray.pid)]
        assert all(process is not None and process.is_alive() for process in pids)
        state.save(demo)  # as after a crash right after starting: nobody wrote the pids down
        acts.down(place / ".demo", lambda words: None)
        stray.wait(timeout=PATIENCE_SECONDS)
        assert not any(process.is_alive() for process in pids if process is not None)
        assert bystander.poll() is None
        assert list(place.iterdir()) == []
    finally:
        for process in (stray, bystander):
            process.kill()
            process.wait()


@pytest.mark.redis
def test_redis_is_on_loopback_and_wants_the_password(demo: state.DemoState) -> None:
    """The demo's Redis refuses who has no password, and its command line does not show it."""
    running = services.start_redis(demo, layout.find_owner())
    assert running.redis.process is not None
    with socket.create_connection(("127.0.0.1", running.redis.port), timeout=PATIENCE_SECONDS) as connection:
        connection.sendall(b"PING\r\n")
        assert connection.recv(100).startswith(b"-NOAUTH")
    password = demo.secret_file("redis").read_text().strip()
    assert password not in " ".join(arguments_of(running.redis.process))


@pytest.mark.erlang
@pytest.mark.redis
@pytest.mark.skipif(os.geteuid() != 0, reason="only root steps down to another user")
def test_below_a_closed_directory_the_demo_lives_elsewhere(place: Path) -> None:
    """Where the broker's user cannot go, the directory is a link to one below /var/lib, and `down` removes both."""
    closed = place / "closed"
    closed.mkdir(mode=0o700)
    link = closed / ".demo"
    made = acts.create(link, 1, layout.find_owner(), {})
    try:
        assert link.is_symlink()
        assert made.directory.parent == layout.OPEN_PARENT
        assert state.load(link) == made
    finally:
        acts.down(link, lambda words: None)
    assert not made.directory.exists()
    assert list(closed.iterdir()) == []


@pytest.mark.erlang
@pytest.mark.redis
def test_a_directory_that_is_no_demo_is_left_alone(place: Path) -> None:
    """A file or directory of that name that we did not make is never used or removed."""
    (place / ".demo").mkdir()
    (place / ".demo" / "precious").write_text("x")
    with pytest.raises(OperationRefused, match="holds no demo"):
        acts.create(place / ".demo", 1, layout.find_owner(), {})
    assert (place / ".demo" / "precious").read_text() == "x"


class DyingWhenLookedAt(ProcessId):
    def is_alive(self) -> bool:
        os.kill(self.pid, signal.SIGKILL)
        os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOWAIT)
        return super().is_alive()


def test_a_child_that_dies_while_it_is_looked_at_leaves_no_zombie() -> None:
    """Whoever is found gone is collected, at whatever moment it died."""
    child = subprocess.Popen(["sleep", "600"])
    found = identify(child.pid)
    assert found is not None
    assert proc.wait_gone([DyingWhenLookedAt(found.pid, found.start_ticks)], 5) == []
    with pytest.raises(ChildProcessError):
        os.waitpid(child.pid, os.WNOHANG)
    child.returncode = -signal.SIGKILL


def test_a_process_is_gone_with_its_last_thread() -> None:
    """The first thread of a killed broker may end before the others, who hold its ports until they end, too."""
    code = (
        "import ctypes, platform, threading, time\n"
        "threading.Thread(target=time.sleep, args=(600,)).start()\n"
        "ctypes.CDLL(None).syscall({'x86_64': 60, 'aarch64': 93}[platform.machine()], 0)\n"  # exit of this thread
    )
    child = subprocess.Popen([sys.executable, "-c", code])
    try:
        stat_file = Path(f"/proc/{child.pid}/stat")
        wait_until(
            lambda: stat_file.read_text().rpartition(")")[2].split()[0] == "Z",
            PATIENCE_SECONDS,
            "its first thread has ended",
        )
        assert identify(child.pid) is not None
    finally:
        child.kill()
        child.wait()
    assert identify(child.pid) is None


def test_a_lasting_hold_ends_the_wait_for_a_member(demo, monkeypatch):
    monkeypatch.setattr(watch, "read_report", lambda _: watch.MemberReport({}, {"held": "OLD DISK"}))

    with pytest.raises(NotRunning, match="is held") as raised:
        watch.await_members(demo, [1], print, 60.0, held_seconds=0.0)

    assert raised.value.exit_code == 76


@pytest.mark.parametrize(
    ("line", "limit"), [("", "50MB"), ("disk_free_limit.absolute = 3GB", "3GB"), ("disk_free_limit.relative = 2", "2")]
)
def test_the_users_disk_limit_replaces_the_demos(demo: state.DemoState, line: str, limit: str) -> None:
    member = demo.node(1)
    (demo.files_directory(member) / "rabbitmq.conf").write_text(f"{line}\n")
    node.prepare(demo, member, layout.find_owner())
    settings = operator_conf.read(load(node.environment(demo, member), None).paths)
    assert [setting.value for setting in settings if setting.key.startswith("disk_free_limit")] == [limit]
