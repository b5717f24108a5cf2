"""The commands for the whole stack, against an engine on a socket: what is asked and changed, and its end."""

import io
import os
import shutil
import signal
from pathlib import Path
from typing import Any

import pytest

from rmqcluster.broker.admin import purge
from rmqcluster.cli.swarm.opening import place
from rmqcluster.deploy.swarm.deploy import acts
from rmqcluster.deploy.swarm.project import directory, environment
from rmqcluster.operate.purge_point import PurgePointRequest, without_point
from rmqcluster.operate.targets.choice import TheStack
from rmqcluster.operate.targets.requests import PurgeRequest
from rmqcluster.operate.targets.stack import StackTarget
from tests.deploy.swarm.stack_places import made
from tests.support.engine_server import HERE, TEMPLATE, EngineServer, Run, frame
from tests.support.terminal import Terminal

TOP = Path(__file__).parents[3]
CHANGING = ("down", "restart", "redis-flush", "postgres-drop-db")


@pytest.mark.parametrize("typed", ["", "other", "FOG", "fog "])
def test_clean_with_another_name_changes_nothing(deployed: EngineServer, run: Run, typed: str) -> None:
    """Only the stack's very name removes its data."""
    code, _, err = run("clean", "--name", typed, **deployed.environment)

    assert (code, deployed.changes) == (1, [])
    assert f"{typed!r} is not fog. Nothing was changed" in err


def test_clean_wants_the_name_of_this_stack(deployed: EngineServer, run: Run) -> None:
    """The default name does not answer for a stack with another one."""
    assert run("clean", "--name", "fog", STACK="mine", **deployed.environment)[0] == 1
    assert deployed.changes == []


def test_clean_asks_when_no_name_is_given(
    deployed: EngineServer, run: Run, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """No terminal, or a plain yes, changes nothing."""
    for answer in ("", "\n", "yes\n"):
        path = tmp_path / "answer"
        path.write_text(answer)
        with path.open() as typed:
            monkeypatch.setattr("sys.stdin", typed)
            code, _, err = run("clean", **deployed.environment)
        assert (code, "confirm with --name" in err) == (1, not answer)
    assert deployed.changes == []


def test_clean_without_an_image_changes_nothing(deployed: EngineServer, run: Run) -> None:
    """What removes the volumes is looked for before anything is stopped."""
    del deployed.answers["GET /images/rmqcluster:latest/json"]
    code, _, err = run("clean", "--name", "fog", **deployed.environment)

    assert (code, deployed.changes) == (78, [])
    assert "rmqcluster build" in err


def test_clean_works_with_the_image_that_is_deployed(
    deployed: EngineServer, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A manager that built nothing can take the data away, and the other hosts have that very image."""
    monkeypatch.setattr(acts, "VOLUMES_SECONDS", 0.1)
    monkeypatch.setattr(acts, "DOWN_SECONDS", 5.0)
    del deployed.answers["GET /images/rmqcluster:latest/json"]
    template = {"ContainerSpec": {"Image": "host/path@sha256:1"}}
    spec = {"Name": "fog_rabbitmq1", "TaskTemplate": template, "Labels": {"rmqcluster.role": "broker"}}
    deployed.answers |= {
        "GET /nodes": (200, [{"ID": "n1", "Spec": {"Availability": "active"}, "Status": {"State": "ready"}}]),
        "GET /tasks": (200, [{"ID": "t1", "NodeID": "n1", "Status": {"State": "complete"}}]),
        "GET /services": (200, [{"ID": "id-rabbitmq1", "Version": {"Index": 1}, "Spec": spec}]),
        "DELETE /services/id-rabbitmq1": (200, {}),
        "POST /services/create": (201, {"ID": "s1"}),
        "DELETE /services/s1": (200, {}),
    }
    assert run("clean", "--name", "fog", **deployed.environment)[0] == 0
    (job,) = [body for body in deployed.bodies if body]
    assert job["TaskTemplate"]["ContainerSpec"]["Image"] == "host/path@sha256:1"


@pytest.mark.parametrize("answer", ["", "n\n"])
def test_a_purge_of_every_queue_needs_its_option_shows_the_counts_and_asks(
    deployed: EngineServer, run: Run, monkeypatch: pytest.MonkeyPatch, answer: str
) -> None:
    rows = [{"name": "orders"}, {"name": "down"}, {"name": "log", "type": "stream"}]
    asked = []

    def ask(_: StackTarget, request: object, _operator: object = None) -> dict[str, Any]:
        asked.append(request)
        if isinstance(request, PurgePointRequest):
            return without_point("there is no service")
        orders, *others = (purge.planned({"vhost": "/", **row}) for row in rows)
        return purge.summary([orders | {"ready": 1200}, *others])

    monkeypatch.setattr(StackTarget, "ask", ask)
    monkeypatch.setattr("sys.stdin", io.StringIO(answer))
    assert [run("purge", "--yes", *words, **deployed.environment)[0] for words in ((), ("--all", "orders"))] == [64, 64]

    code, _, err = run("purge", "--all", **deployed.environment)

    assert (code, asked, deployed.changes) == (1, [PurgeRequest(True), PurgePointRequest(True)], [])
    assert "orders: would be purged (1200 ready)" in err
    assert "2 queues (1,200 ready, and 1 queue not counted)" in err
    assert "stopped: nothing further was done" in err


@pytest.mark.parametrize("command", CHANGING)
def test_without_a_yes_nothing_is_changed(
    deployed: EngineServer, run: Run, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, command: str
) -> None:
    """A no, or no terminal, changes nothing; the prompt names the consequences."""
    for answer in ("", "n\n"):
        path = tmp_path / "answer"
        path.write_text(answer)
        with path.open() as typed:
            monkeypatch.setattr("sys.stdin", typed)
            code, out, err = run(command, **deployed.environment)
        assert code == 1
        assert "This " in out + err
        assert "stopped: nothing further was done" in err
    assert deployed.changes == []


@pytest.mark.parametrize("code", [0, 1, 2, 78])
def test_status_and_health_end_as_the_cluster_says(deployed: EngineServer, run: Run, code: int) -> None:
    """The exit code of the command inside is the one outside."""
    deployed.answers["GET /exec/x1/json"] = (200, {"Running": False, "ExitCode": code})
    deployed.commands += [frame("words\n")] * 2

    assert run("status", **deployed.environment)[0] == code
    assert run("health", **deployed.environment)[:2] == (code, "words\n")


def test_health_shows_schedulers_that_do_not_run(deployed: EngineServer, run: Run) -> None:
    """Below the report of the cluster."""
    spec = {"Name": "fog_scheduler", "TaskTemplate": TEMPLATE, "Labels": {"rmqcluster.role": "scheduler"}}
    deployed.answers["GET /services"] = (200, [{"ID": "id", "Version": {"Index": 1}, "Spec": spec}])
    deployed.answers["GET /tasks"] = (200, [])
    deployed.commands += [frame("words\n")]

    assert run("health", TASKS="1", **deployed.environment)[1] == "words\nscheduler: 0 of 1 running\n"


def test_what_cannot_be_reached_is_not_unhealthy(server: EngineServer, run: Run) -> None:
    """The report says of each part that it is unreachable, why, and ends as unknown."""
    code, out, _ = run("health", **server.environment)

    assert code == 2
    assert [line for line in out.splitlines() if line.endswith(": unreachable")] == [
        f"{name}: unreachable" for name in ("rabbitmq1", "rabbitmq2", "rabbitmq3", "redis", "postgres")
    ]
    assert "is not deployed. Type:  rmqcluster up" in out


@pytest.mark.ci
def test_the_health_report_is_refreshed_until_q(server: EngineServer, run: Run) -> None:
    """On a full screen; the exit code is that of the last report."""
    with Terminal("-m", "rmqcluster", "--stack", "fog", "health", "--watch", **server.environment) as screen:
        screen.until("redis: unreachable")
        screen.type("q")

        assert screen.end() == 2
        assert screen.is_restored


@pytest.mark.parametrize(
    "arguments",
    [("up",), ("down", "--yes"), ("clean", "--name", "fog"), ("logs",), ("debug",), ("ui",)],
)
def test_without_an_engine(run: Run, arguments: tuple[str, ...]) -> None:
    """Nobody at the socket: exit 69, what happened and what to do, and no traceback."""
    code, _, err = run(*arguments)

    assert code == 69
    assert err.startswith(f"rmqcluster: no Docker engine answers: {os.environ['DOCKER_HOST']}: ")
    assert err.endswith("Start it, or set DOCKER_HOST\n")


def test_up_says_what_is_missing(server: EngineServer, run: Run) -> None:
    """Swarm, `.env`, labels, secrets, images: each with its command, and nothing is deployed."""
    assert "rmqcluster init" in run("up", **server.environment)[2]
    server.answers["GET /info"] = (200, {"Swarm": {"LocalNodeState": "inactive"}})
    (made(Path.cwd()) / ".env").write_text("")
    code, _, err = run("up", **server.environment)

    assert (code, err) == (78, "rmqcluster: not ready: this engine is in no Swarm. Type:  docker swarm init\n")
    assert server.changes == []


def advised(line: str) -> str:
    """The command at the end of the line, without what stands before every one of them."""
    command = line.rpartition("Type:  ")[2].split("  ")[0]
    return command.replace(f"ENV_FILE={TOP / '.env.example'} rmqcluster ", "")


def test_up_says_all_that_is_missing_at_once(server: EngineServer, run: Run) -> None:
    """On a host with nothing: all secrets, each image, and what to do with one host."""
    for name in directory.names():  # not in the checkout itself, where `up` would issue certificates
        Path(name).parent.mkdir(exist_ok=True)
        shutil.copy(TOP / name, name)
    node = {
        "ID": "id-manager1",
        "Spec": {"Role": "manager", "Availability": "active"},
        "Description": {"Hostname": "manager1"},
        "Status": {"State": "ready", "Addr": "10.0.0.1"},
    }
    server.answers["GET /nodes"] = (200, [node])
    code, _, err = run("up", ENV_FILE=str(TOP / ".env.example"), **server.environment)
    lines = err.splitlines()

    assert code == 78
    assert [advised(line) for line in lines[1:]] == ["init", *["build"] * 6, "SINGLE_HOST=1 up"]
    assert server.changes == []


@pytest.mark.ci
def test_before_a_build_images_are_no_lack(server: EngineServer, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """`make all` says what else is missing before it builds for minutes."""
    monkeypatch.chdir(TOP)
    node = {"ID": "id-manager1", "Spec": {"Role": "manager", "Availability": "active"}, "Status": {"State": "ready"}}
    server.answers["GET /nodes"] = (200, [node])
    code, out, _ = run("check", "--before-build", ENV_FILE=str(TOP / ".env.example"), **server.environment)
    assert code == 78
    assert [advised(line) for line in out.splitlines()[1:-1]] == ["init", "SINGLE_HOST=1 up"]

    filled = server.socket.with_name("filled.env")
    environment.write(TOP / ".env.example", filled)
    variables = {"ENV_FILE": str(filled), "SINGLE_HOST": "1", **server.environment}
    code, out, _ = run("check", "--before-build", **variables)
    assert (code, out) == (0, "The configuration is valid.\n")
    assert run("check", **variables)[0] == 78
    assert server.changes == []


def test_env_writes_one_and_keeps_it(run: Run) -> None:
    """The first time it writes, and names what it filled in but not with what; later it adds only what is missing."""
    Path(".env.example").write_text("REDIS_PASS=\n")
    shutil.copy(TOP / "compose.yml", "compose.yml")
    code, out, _ = run("init")
    written = Path(".env").read_text()

    assert code == 0
    assert "REDIS_PASS" in out
    assert written.strip().partition("=")[2] not in out
    code, out, _ = run("init")
    assert code == 0
    assert "got random values for RABBITMQ_ERLANG_COOKIE, REDIS_ADMIN_PASS, MQ_ADMIN_PASS" in out
    completed = Path(".env").read_text()
    assert completed.startswith(written)
    assert "has all secrets" in run("init")[1]
    assert Path(".env").read_text() == completed


def test_restart_of_nothing_is_refused(server: EngineServer, run: Run) -> None:
    """A stack that is not deployed is said not to be, before anybody is asked."""
    code, out, err = run("restart", **server.environment)

    assert (code, out) == (1, "")
    assert "is not deployed. Type:  rmqcluster up" in err


def test_down_of_nothing_is_fine(server: EngineServer, run: Run) -> None:
    """Twice down is down, and nobody is asked."""
    assert run("down", **server.environment)[:2] == (0, "stack fog is not deployed: there is nothing to stop\n")
    assert server.changes == []


def test_hosts_that_keep_volumes_are_told(deployed: EngineServer, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """Data that is left on a host out of reach is said to be, with the command for that host, and it is no success."""
    monkeypatch.setattr(acts, "VOLUMES_SECONDS", 0.1)
    node: dict[str, Any] = {"Spec": {"Role": "manager", "Availability": "active"}}
    ready = {**node, "ID": "n1", "Description": {"Hostname": "here"}, "Status": {"State": "ready", "Addr": ""}}
    lost = {**node, "ID": "n2", "Description": {"Hostname": "lost"}, "Status": {"State": "down", "Addr": ""}}
    done = {"ID": "t1", "NodeID": "n1", "DesiredState": "complete", "Status": {"State": "complete"}}
    deployed.answers |= {
        "GET /nodes": (200, [ready, lost]),
        "GET /services": (200, []),
        "POST /services/create": (201, {"ID": "s1"}),
        "DELETE /services/s1": (200, {}),
        "GET /tasks": (200, [done]),
    }
    code, out, _ = run("clean", "--name", "fog", **deployed.environment)

    assert code == 1
    assert "  here: no volume of fog is left" in out
    assert "  lost: unreachable. Type there:  docker info | grep 'NodeID: n2' && docker volume ls" in out
    assert deployed.changes == ["POST /services/create", "DELETE /services/s1"]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGINT])
def test_who_is_ended_by_a_signal_leaves_nothing_behind(
    deployed: EngineServer, run: Run, monkeypatch: pytest.MonkeyPatch, number: signal.Signals
) -> None:
    """With a SIGTERM, a closed terminal and Ctrl-C alike the one-shot container goes; signals mean what they meant."""
    running = {"State": "running", "ContainerStatus": {"ContainerID": HERE}}
    deployed.answers |= {
        "GET /containers/json": (200, []),
        "GET /services/fog_rabbitmq1": (200, {"ID": "id-rabbitmq1", "Spec": {"TaskTemplate": TEMPLATE}}),
        "POST /services/create": (201, {"ID": "s1"}),
        "DELETE /services/s1": (200, {}),
        "GET /tasks": (200, [{"ID": "t1", "DesiredState": "running", "Status": running}]),
    }
    monkeypatch.setenv("DOCKER_HOST", deployed.environment["DOCKER_HOST"])
    usual = signal.default_int_handler if number is signal.SIGINT else signal.SIG_DFL
    found = signal.signal(number, usual)  # nohup leaves the one ignored, a shell's `&` the other

    def visit() -> None:
        with place(StackTarget(TheStack(Path.cwd()))) as here:
            assert here.container("rabbitmq1") == HERE
            os.kill(os.getpid(), number)

    try:
        with pytest.raises((SystemExit, KeyboardInterrupt)):
            visit()
        assert deployed.changes == ["POST /services/create", "DELETE /services/s1"]
        assert signal.getsignal(number) is usual
    finally:
        signal.signal(number, found)


def test_who_ignores_a_closed_terminal_goes_on(
    deployed: EngineServer, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Under nohup a SIGHUP stays ignored."""
    monkeypatch.setenv("DOCKER_HOST", deployed.environment["DOCKER_HOST"])
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        with place(StackTarget(TheStack(Path.cwd()))):
            assert signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    finally:
        signal.signal(signal.SIGHUP, before)
