"""`backup` and `restore`: a stand-in for `docker exec` runs their commands beside real servers."""

import os
import shlex
import sys
from pathlib import Path

import pytest

from rmqcluster.tasks.client import Tasks
from rmqcluster.tasks.storage.database import migrate
from tests.support.backup_rig import PASSWORD, memory_broker, postgres, queue, user
from tests.support.engine_server import HERE

pytestmark = pytest.mark.slow


def docker(place, script):
    (place / "docker").write_text(f'#!/bin/sh\n[ "$1 $2 $3" = "exec -i {HERE}" ] || exit 125\nshift 3\n{script}\n')
    (place / "docker").chmod(0o755)
    return {"PATH": f"{place}:{os.environ['PATH']}"}


def test_a_cleaned_stack_gets_its_accounts_queues_and_tasks_back(deployed, run, tmp_path):
    with memory_broker() as broker, postgres() as server:
        (tmp_path / "secret").write_text(PASSWORD)
        inside = broker.environment(tmp_path) | {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTHONPATH": ":".join(sys.path),
            "POSTGRES_PASSWORD_FILE": tmp_path / "secret",
            "POSTGRES_USER": "scheduler",
            "POSTGRES_DB": "tasks",
            "PGHOSTADDR": "127.0.0.1",
            "PGPORT": server.port,
        }
        variables = shlex.join(f"{name}={value}" for name, value in inside.items())
        outside = deployed.environment | docker(tmp_path, f'exec env -i {variables} "$@"')
        server.blank()
        migrate(server.url)
        with Tasks(server.url) as tasks:
            task = tasks.submit("hello", "Ada")
        broker.declare(users=[user("ada", "ada")], queues=[queue("odd"), queue("orders")])
        code, out, err = run("backup", "b.zip", "--no-messages", **outside)
        assert (code, err, "task database: tasks 1" in out) == (0, "", True)
        nightly = ("backup", "kept", "--keep", "1", "--no-messages")
        assert ([run(*nightly)[0] for _ in range(2)], len(os.listdir("kept"))) == ([0, 0], 1)

        broker.found("second")
        server.blank()
        assert "backups of another cluster" in run(*nightly)[2]
        broker.down = {"rabbit@b", "rabbit@c"}
        code, _, err = run("restore", "b.zip")
        assert (code, "sees no majority" in err) == (69, True)
        broker.down = set()
        broker.refused_names = {"odd"}
        code, _, err = run("restore", "b.zip")
        assert (code, "not restored: queues /fog odd: RabbitMQ refused" in err) == (1, True)
        assert run("restore", "b.zip", "--only", "definitions", "--skip-refused")[0] == 0
        assert "The newest backup is kept/" in run("restore", "kept", "--only", "tasks", "--plan")[1]

        assert (broker.row("users", "ada"), len(broker.members["orders"])) == (user("ada", "ada"), 3)
        with Tasks(server.url) as tasks:
            assert tasks.look(task)["task"]["payload"] == b"Ada"

        _, services = deployed.answers["GET /services"]
        services[:] = [one for one in services if one["Spec"]["Name"] != "fog_postgres"]
        assert "runs no PostgreSQL" in run("restore", "b.zip", "--yes")[2]
        assert "has had a task database" in run("backup", "b.zip")[2]
        assert "not included (stack fog runs no PostgreSQL" in run("backup", "other.zip")[1]


def test_a_container_that_cannot_answer_leaves_no_file(deployed, run, tmp_path):
    code, _, err = run("backup", "b.zip", **deployed.environment, **docker(tmp_path, "printf ="))

    assert (code, "broke off" in err, os.listdir()) == (69, True, [])
