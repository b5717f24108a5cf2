"""The commands for single parts of the stack: their logs, consoles and data."""

import os
import subprocess
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from rmqcluster.deploy.swarm.deploy import inside
from rmqcluster.deploy.swarm.deploy.inside import broker_tool
from rmqcluster.deploy.swarm.engine import client
from tests.support.common import PATIENCE_SECONDS
from tests.support.engine_server import TEMPLATE, EngineServer, Run, frame


def test_with_yes_it_is_done(deployed: EngineServer, run: Run) -> None:
    """`--yes` answers for a script: nothing is asked, and the command runs inside of the stack."""
    deployed.commands.append(frame("OK\n"))
    code, out, _ = run("redis-flush", "--yes", **deployed.environment)

    assert (code, out) == (0, "OK\n")
    assert deployed.bodies[0]["Cmd"][-2:] == ["-e", "FLUSHALL"]


def test_no_password_is_in_a_command(deployed: EngineServer, run: Run) -> None:
    """Passwords come from files inside the container: what the engine is asked to run holds none."""
    deployed.commands += [frame("OK\n"), frame("")]
    secrets = {"REDIS_PASS": "canary-1", "POSTGRES_PASS": "canary-2"}
    run("redis-flush", "--yes", **secrets, **deployed.environment)
    run("postgres-create-db", "--name", "x", **deployed.environment)

    assert len(deployed.bodies) == 4
    assert "canary" not in str(deployed.bodies)


def test_a_database_name_is_no_option(deployed: EngineServer, run: Run) -> None:
    """A name that looks like an option of the tool is a name."""
    deployed.commands.append(frame(""))
    run("postgres-drop-db", "--yes", "--name=--help", **deployed.environment)

    assert deployed.bodies[0]["Cmd"][-2:] == ["--", "--help"]


def test_a_command_inside_that_fails_is_told(deployed: EngineServer, run: Run) -> None:
    """What the tool said goes to where it said it, and the exit code is not 0."""
    deployed.answers["GET /exec/x1/json"] = (200, {"Running": False, "ExitCode": 1})
    deployed.commands.append(frame("database x exists", 2))

    assert run("postgres-create-db", "--name", "x", **deployed.environment) == (69, "", "database x exists\n")


def test_logs_of_nobody_is_a_usage_error(deployed: EngineServer, run: Run) -> None:
    """A name that no service has is reported with those that there are."""
    code, _, err = run("logs", "rabbitmq9", **deployed.environment)

    assert code == 64
    assert "there are: postgres, rabbitmq1, rabbitmq2, rabbitmq3, redis" in err


def test_one_name_that_nobody_has_is_told(deployed: EngineServer, run: Run) -> None:
    """A misspelt name beside a right one is not passed over in silence."""
    deployed.answers["GET /services/id-redis/logs"] = (200, b"")
    code, _, err = run("logs", "redis", "rabitmq1", **deployed.environment)

    assert code == 64
    assert "rabitmq1" in err


LOST_LOG = (
    "Error grabbing logs: rpc error: code = Unknown desc = warning: incomplete log stream. some logs could not be "
    "retrieved for the following reasons: node n7 is not available\n"
)


@pytest.mark.parametrize(
    ("log", "code", "said"),
    [
        (frame(LOST_LOG, 3), 1, "redis      | its log is unreachable: node n7 is not available\n"),
        (frame("1Z ready\n") + frame(LOST_LOG, 3), 0, f"redis      | ready\nredis      | {LOST_LOG}"),
        (frame("1Z Ready\n"), 0, "redis      | Ready\n"),
        (b"", 0, ""),
    ],
)
def test_a_log_that_no_host_gives_is_unreachable(
    deployed: EngineServer, run: Run, log: bytes, code: int, said: str
) -> None:
    """The engine puts it into the log as if the service had said it; what another host gives is shown all the same."""
    deployed.answers |= {
        "GET /services/id-redis": (200, {"Spec": {"TaskTemplate": TEMPLATE}}),
        "GET /services/id-redis/logs": (200, log),
    }
    assert run("logs", "redis", **deployed.environment)[:2] == (code, said)


def test_a_log_whose_end_never_arrives_is_called_incomplete(deployed, run, monkeypatch):
    """Otherwise an older task's last line would look like that of the member whose host is lost."""
    is_read = threading.Event()
    is_over = threading.Event()

    def service_logs(*_, **__):
        yield b"2026-01-01T00:00:00Z stopped on request\n"
        is_read.set()
        is_over.wait(PATIENCE_SECONDS)

    class Reader(threading.Thread):
        def join(self, timeout=None):
            assert is_read.wait(PATIENCE_SECONDS)

    monkeypatch.setattr("docker.APIClient.service_logs", service_logs)
    monkeypatch.setattr(client, "threading", SimpleNamespace(Thread=Reader))
    _, out, _ = run("logs", "redis", **deployed.environment)
    is_over.set()

    assert out == f"redis      | stopped on request\nredis      | {client.UNFINISHED_LOG}\n"


def test_the_last_lines_of_all_tasks_are_in_the_order_of_time(deployed: EngineServer, run: Run) -> None:
    """The engine gives one task's lines after the other's, the dead one's last; and so they are followed."""
    tasks = ("3Z new\n", "4Z new, long", "4Z er\n", "1Z old\n", "2Z dies\n")
    deployed.answers |= {
        "GET /services/id-redis": (200, {"Spec": {"TaskTemplate": TEMPLATE}}),
        "GET /services/id-redis/logs": (200, b"".join(map(frame, tasks))),
    }
    lines = ["redis      | dies", "redis      | new", "redis      | new, longer"]
    assert run("logs", "--lines", "4", "redis", **deployed.environment)[1].splitlines() == lines
    assert run("logs", "--follow", "--lines", "3", "redis", **deployed.environment)[1].splitlines()[0] == lines[1]


def test_logs_of_several_services_are_one(deployed: EngineServer, run: Run) -> None:
    """What happened in one after the other is read from top to bottom."""
    deployed.answers |= {
        "GET /services/id-redis": (200, {"Spec": {"TaskTemplate": TEMPLATE}}),
        "GET /services/id-redis/logs": (200, frame("1Z first\n") + frame("3Z third\n")),
        "GET /services/id-postgres": (200, {"Spec": {"TaskTemplate": TEMPLATE}}),
        "GET /services/id-postgres/logs": (200, frame("2Z second\n")),
    }
    lines = ["redis      | first", "postgres   | second", "redis      | third"]
    assert run("logs", "redis", "postgres", **deployed.environment)[1].splitlines() == lines


def test_logs_of_nothing_say_what_to_do(server: EngineServer, run: Run) -> None:
    """A stack that is not deployed has no service that could be misspelt."""
    code, _, err = run("logs", **server.environment)

    assert (code, err) == (1, "rmqcluster: stack fog is not deployed. Type:  rmqcluster up\n")


def test_redis_that_refuses_is_no_success(deployed: EngineServer, run: Run) -> None:
    """Told once, in its own words."""
    deployed.answers["GET /exec/x1/json"] = (200, {"Running": False, "ExitCode": 1})
    deployed.commands.append(frame("NOAUTH Authentication required.\n"))
    code, _, err = run("show", "redis", **deployed.environment)

    assert (code, err) == (69, "NOAUTH Authentication required.\n")
    assert deployed.bodies[0]["Cmd"][-3:] == ["redis-cli", "-e", "INFO"]


@pytest.mark.parametrize("arguments", [("debug",), ("show", "rabbitmq")])
def test_without_swarms_managers_this_host_is_looked_at(
    deployed: EngineServer, run: Run, monkeypatch: pytest.MonkeyPatch, arguments: tuple[str, ...]
) -> None:
    """Most managers are lost: what Swarm would say is said to be unreachable, and the container here is asked."""
    monkeypatch.setattr("rmqcluster.operate.targets.stack.StackTarget.ask", lambda *_: {"text": "its queues"})
    lost = (503, {"message": "The swarm does not have a leader"})
    deployed.answers |= {f"GET /{what}": lost for what in ("services", "tasks", "nodes")}
    deployed.commands += [frame(f"words {number}\n") for number in range(3)]
    code, out, _ = run(*arguments, **deployed.environment)

    assert code == 0
    assert "Swarm's view is unreachable: Docker refused: The swarm does not have a leader" in out
    assert "words 0" in out
    assert ("words 2" if arguments == ("debug",) else "its queues") in out


def test_consoles_and_pages_are_found_without_dotenv(deployed: EngineServer, run: Run) -> None:
    """Any manager tells them as the services publish them; the password is where the stack was deployed."""
    broker = {
        "Name": "fog_rabbitmq2",
        "TaskTemplate": TEMPLATE,
        "Labels": {"rmqcluster.role": "broker"},
        "EndpointSpec": {
            "Ports": [
                {"TargetPort": port, "PublishedPort": port + 10_001, "PublishMode": "host"} for port in (15672, 15681)
            ]
        },
    }
    task = {"ID": "t", "NodeID": "n1", "DesiredState": "running", "Status": {"State": "running"}}
    node = {"ID": "n1", "Spec": {}, "Status": {"State": "ready", "Addr": "10.0.0.7"}}
    deployed.answers |= {
        "GET /services": (200, [{"ID": "s", "Version": {"Index": 1}, "Spec": broker}]),
        "GET /tasks": (200, [task]),
        "GET /nodes": (200, [node]),
    }
    code, out, _ = run("ui", DISPLAY="", **deployed.environment)

    assert code == 0
    assert out.splitlines() == [
        "rabbitmq2  http://10.0.0.7:25673/",
        "user admin, password MQ_ADMIN_PASS in .env, where the stack was deployed",
        "page of rabbitmq2  http://10.0.0.7:25682/",
        "any user, password RMQCLUSTER_HTTP_TOKEN in .env, where the stack was deployed",
    ]


def test_psql_is_in_the_database_of_the_stack(tmp_path: Path) -> None:
    """As its container knows it, also where no .env is; what is asked for by name wins."""
    (tmp_path / "password").write_text("word")
    (tmp_path / "psql").write_text('#!/bin/sh\necho "$PGDATABASE $PGPASSWORD $*"\n')
    (tmp_path / "psql").chmod(0o755)
    variables = {
        "PATH": f"{tmp_path}:/usr/bin:/bin",
        "POSTGRES_DB": "mine",
        "POSTGRES_USER": "me",
        "POSTGRES_PASSWORD_FILE": str(tmp_path / "password"),
    }
    argv = inside.postgres_tool("psql", "-c", "select 1")
    done = subprocess.run(argv, env=variables, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=True)

    assert done.stdout == "mine word -h postgres -U me -c select 1\n"


@pytest.mark.parametrize(
    ("arguments", "described", "words"),
    [
        (("shell", "redis"), '"REDIS_URL_FILE":"/run/secrets/redis_url"', "uses an external Redis"),
        (("redis-flush",), '"REDIS_HOST":"cache"', "uses an external Redis"),
        (("show", "redis"), '"REDIS_HOST":"redis"', "redis of stack fog is not deployed"),
        (("show", "postgres"), '"POSTGRES_HOST":"db"', "uses an external PostgreSQL"),
        (("postgres-drop-db",), "", "runs no PostgreSQL"),
        (("task", "list"), "", "runs no schedulers"),
    ],
)
def test_a_part_that_the_stack_lacks_is_explained(deployed, run, arguments, described, words):
    """Before any question, and without `.env`."""
    member = deployed.answers["GET /services"][1][0]
    member["Spec"]["Labels"] = {"rmqcluster.rendered": f'{{"environment":{{{described}}}}}'}
    deployed.answers["GET /services"] = (200, [member])
    code, out, err = run(*arguments, **deployed.environment)

    assert (code, out) == (1, "")
    assert words in err


@pytest.mark.parametrize(("members", "asked"), [("", "rabbit@own"), ("rabbit@down,rabbit@b,rabbit@c", "rabbit@b")])
def test_a_tool_in_a_one_shot_container_talks_to_a_member_that_answers(tmp_path, members, asked) -> None:
    (tmp_path / ".erlang.cookie").write_text("cookie")
    tool = tmp_path / "rabbitmqctl"
    tool.write_text('#!/bin/sh\n[ "$RABBITMQ_NODENAME" != rabbit@down ] && echo "$RABBITMQ_NODENAME|$2"\n')
    tool.chmod(0o755)
    variables = {
        "HOME": str(tmp_path),
        "PATH": f"{tmp_path}:{os.defpath}",
        "RABBITMQ_NODENAME": "rabbit@own",
        "STACK_MEMBERS": members,
    }

    output = subprocess.check_output(
        broker_tool("rabbitmqctl", "eval", "a; $b"), env=variables, timeout=PATIENCE_SECONDS
    )

    assert output.decode() == f"{asked}|a; $b\n"
