"""Backup and restore with the commands that a person types, on real brokers and a real PostgreSQL."""

import shutil
import stat

import pytest

from rmqcluster.base.timed_http import TimedConnection, ask
from rmqcluster.deploy.demo import acts, layout, tasks
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.tasks.client import Tasks
from rmqcluster.tasks.definition import Definition
from tests.support.accepted_version import accepting
from tests.support.backed_up_shop import PASSWORD, POLICY, SHOP, THERE, USER, furnish, of_the_shop
from tests.support.clusters.demo_checks import accepts_login
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(900)]


def program(demo, text):
    (tasks.programs(demo.state) / "once").write_text(f"#!/bin/sh\n{text}\n")
    (tasks.programs(demo.state) / "once").chmod(0o755)


def has_backup_age(demo):
    pages = (ask(TimedConnection(HOST, one.http_port, timeout=30), "GET", "/metrics")[1] for one in demo.state.nodes)
    return any(b"\nrmqcluster_backup_age_seconds " in page for page in pages)


def test_a_new_demo_gets_accounts_queues_and_tasks_of_the_old_one():
    with typed_demo(3) as demo:
        file, api = demo.top / "backup.zip", demo.home.api
        demo.run("--demo", "up", "--tasks")
        furnish(api)
        program(demo, "sleep 600")
        with Tasks(tasks.database(demo.directory)) as submitter:
            submitter.apply([Definition("once", run="once", retries=0)])
            done, running = submitter.submit("hello", "Ada"), submitter.submit("once")
            greeting = submitter.wait(done, PATIENCE_SECONDS)
            wait_until(lambda: submitter.outcome(running).state == "running", PATIENCE_SECONDS, "it runs")
        before = of_the_shop(api)
        assert not has_backup_age(demo)
        assert "Queued messages are NOT in this backup" in demo.run("--demo", "backup", str(file), "--no-messages")
        assert stat.S_IMODE(file.stat().st_mode) == 0o600

        demo.run("--demo", "clean", "--name", "demo")
        acts.up(demo.directory, 3, print, settings=accepting())
        demo.run("--demo", "up", "--tasks")
        program(demo, "echo again")
        identity, saved = api("GET", "global-parameters/rmqcluster"), file.read_bytes()
        assert "backup of another cluster" in demo.run("--demo", "backup", str(file), code=1)
        assert file.read_bytes() == saved
        demo.run("--demo", "restore", str(file))  # a blank cluster needs no consent

        assert of_the_shop(api) == before
        assert accepts_login(demo.servers(), USER, PASSWORD, SHOP)
        assert api("GET", "global-parameters/rmqcluster") == identity
        with Tasks(tasks.database(demo.directory)) as submitter:
            assert submitter.outcome(done) == greeting
            assert "1 task released" in demo.run("--demo", "task", "release", running)
            assert submitter.wait(running, PATIENCE_SECONDS).output == b"again\n"
        again = demo.json("--demo", "restore", str(file), "--plan")
        assert ({row["effect"] for row in again["definitions"]}, again["replicas"]) == ({"keep"}, [])

        api("PUT", f"policies/{THERE}/short", POLICY | {"priority": 9})
        api("PUT", f"users/{USER}", {"password": "changed", "tags": ""})
        api("PUT", f"vhosts/{THERE}", {"description": "changed"})
        assert "overwrite  policies" in demo.run("--demo", "restore", str(file), code=1)
        assert api("GET", f"policies/{THERE}/short")["priority"] == 9
        demo.run("--demo", "restore", str(file), "--yes")
        assert of_the_shop(api) == before
        demo.run("--demo", "backup", str(file))
        demo.flush_redis()
        wait_until(lambda: has_backup_age(demo), PATIENCE_SECONDS, "the age of the backup is a metric")


def blank_postgres(demo):
    tasks.stop(demo.state)
    shutil.rmtree(demo.directory / "postgres")
    tasks._create_database(demo.state, layout.find_owner())
    tasks.start(demo.state, layout.find_owner(), print)
    wait_until(lambda: "started EMPTY" in demo.run("--demo", "task", "list"), PATIENCE_SECONDS, "it is noticed")


def test_a_blank_postgres_is_noticed_until_it_is_restored_or_accepted():
    with typed_demo(1) as demo:
        file = demo.top / "backup.zip"
        demo.run("--demo", "up", "--tasks")
        task = demo.run("--demo", "task", "submit", "hello").strip()
        wait_until(
            lambda: "scheduler.database" in str(demo.home.api("GET", "exchanges")), PATIENCE_SECONDS, "it is remembered"
        )
        assert "[error]" not in demo.state.log_file(1).read_text(), "a first start logs no error"
        demo.run("--demo", "backup", str(file))
        saved = file.read_bytes()
        directory = demo.top / "backups"
        nightly = ("--demo", "backup", str(directory), "--keep", "1")
        demo.home.api("PUT", "queues/%2Ffog/orders", {"durable": True})
        first, good = demo.json(*nightly), demo.json(*nightly)
        assert good["deleted"] == [first["file"]]

        blank_postgres(demo)
        assert "restore FILE --only tasks" in demo.run("--demo", "status", code=1)
        assert "started EMPTY" in (demo.directory / "scheduler.log").read_text()
        assert "has started empty" in demo.run("--demo", "backup", str(file), code=1)
        assert file.read_bytes() == saved
        assert "has started empty" in demo.run(*nightly, code=1)
        demo.run("--demo", "restore", str(directory), "--only", "tasks")
        assert demo.run("--demo", "task", "wait", task).startswith("Hello")
        assert "EMPTY" not in demo.run("--demo", "status")

        blank_postgres(demo)
        demo.run("--demo", "task", "accept-empty", code=1)
        demo.run("--demo", "task", "accept-empty", "--yes")
        assert demo.run("--demo", "task", "list") == "no task\n"
        demo.run("--demo", "backup", str(file))

        demo.home.api("DELETE", "queues/%2Ffog/orders")
        for _ in range(2):
            output = demo.run(*nightly)
            assert f"has less than {good['file']} (queues: " in output
            assert "tasks: 0 instead of 1" in output
        assert len(list(directory.iterdir())) == 2
