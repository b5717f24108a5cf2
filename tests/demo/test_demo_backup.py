"""Backup and restore with the commands that a person types, on real brokers and a real PostgreSQL."""

import json
import shutil
import stat
from contextlib import closing
from urllib.parse import quote

import pytest
from support import PATIENCE_SECONDS, wait_until
from typed_demo import typed_demo

from rmqcluster.demo import acts, layout, tasks
from rmqcluster.demo.state import HOST
from rmqcluster.tasks.client import Tasks
from rmqcluster.tasks.definition import Definition
from rmqcluster.timed_http import TimedConnection, ask, login

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(900)]
SHOP = "shöp/1"
THERE = quote(SHOP, "")
EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
POLICY = {"pattern": "^orders", "definition": {"max-length": 7}, "apply-to": "queues"}
BY_HAND = {
    f"vhosts/{THERE}": {"description": "the shop", "tags": "eu", "default_queue_type": "quorum"},
    "users/ada": {"password": "of ada", "tags": "management"},
    "user-limits/ada/max-connections": {"value": 5},
    f"vhost-limits/{THERE}/max-queues": {"value": 50},
    f"permissions/{THERE}/ada": EVERYTHING,
    f"permissions/{THERE}/admin": EVERYTHING,
    f"topic-permissions/{THERE}/ada": {"exchange": "amq.topic", "write": "^a", "read": "^b"},
    f"policies/{THERE}/short": POLICY,
    "global-parameters/region": {"value": {"name": "eu"}},
    f"exchanges/{THERE}/inner": {"type": "topic", "durable": True, "internal": True},
    f"queues/{THERE}/orders": {"durable": True},
    f"queues/{THERE}/plain": {"durable": True, "arguments": {"x-queue-type": "classic"}},
    f"queues/{THERE}/grown": {"durable": True, "arguments": {"x-quorum-initial-group-size": 1}},
    f"queues/{THERE}/log": {"durable": True, "arguments": {"x-queue-type": "stream", "x-initial-cluster-size": 2}},
}


def api(demo, path, document=None, method="PUT", account=None):
    account = account or ("admin", demo.state.secret_file("admin").read_text().strip())
    with closing(TimedConnection(HOST, demo.state.node(1).management_port, timeout=60)) as connection:
        body = None if document is None else json.dumps(document)
        headers = login(*account) | {"Content-Type": "application/json"}
        connection.request("GET" if document is None else method, f"/api/{path}", body, headers)
        answer = connection.getresponse()
        said = answer.read()
    assert answer.status < 300, (path, said)
    return json.loads(said or "null")


def furnish(demo):
    for path, document in BY_HAND.items():
        api(demo, path, document)
    api(demo, f"bindings/{THERE}/e/inner/q/orders", {"routing_key": "a.#"}, "POST")
    api(demo, f"bindings/{THERE}/e/amq.topic/e/inner", {"routing_key": "#"}, "POST")
    api(demo, f"topic-permissions/{THERE}/ada", {"exchange": "inner", "write": "^a", "read": "^b"})
    api(demo, f"queues/quorum/{THERE}/grown/replicas/add", {"node": "rmq2@localhost"}, "POST")


def of_the_shop(demo):
    """Read by other routes than the export."""
    columns = {
        "queues": "name,type,arguments,members",
        "exchanges": "name,type,internal",
        "bindings": "source,destination,routing_key",
        "policies": "name,pattern,definition",
        "vhost-limits": "value",
    }
    found = {what: api(demo, f"{what}/{THERE}?disable_stats=true&columns={names}") for what, names in columns.items()}
    found["queues"] = [{**row, "members": len(row.get("members", ()))} for row in found["queues"]]
    found["others"] = [
        api(demo, "users/ada"),
        api(demo, "global-parameters/region"),
        api(demo, f"vhosts/{THERE}?columns=description,tags,default_queue_type"),
        *api(demo, f"vhosts/{THERE}/permissions"),
        *api(demo, f"vhosts/{THERE}/topic-permissions"),
    ]
    return {what: sorted(json.dumps(row, sort_keys=True) for row in rows) for what, rows in found.items()}


def program(demo, text):
    (tasks.programs(demo.state) / "once").write_text(f"#!/bin/sh\n{text}\n")
    (tasks.programs(demo.state) / "once").chmod(0o755)


def has_backup_age(demo):
    pages = (ask(TimedConnection(HOST, one.http_port, timeout=30), "GET", "/metrics")[1] for one in demo.state.nodes)
    return any(b"\nrmqcluster_backup_age_seconds " in page for page in pages)


def test_a_new_demo_gets_accounts_queues_and_tasks_of_the_old_one():
    with typed_demo(3) as demo:
        file = demo.top / "backup.zip"
        demo.run("demo", "up", "--tasks")
        furnish(demo)
        program(demo, "sleep 600")
        with Tasks(tasks.database(demo.directory)) as submitter:
            submitter.apply([Definition("once", run="once", retries=0)])
            done, running = submitter.submit("hello", "Ada"), submitter.submit("once")
            greeting = submitter.wait(done, PATIENCE_SECONDS)
            wait_until(lambda: submitter.outcome(running).state == "running", PATIENCE_SECONDS, "it runs")
        before = of_the_shop(demo)
        assert not has_backup_age(demo)
        assert "Queued messages are NOT in a backup" in demo.run("--demo", "backup", str(file))
        assert stat.S_IMODE(file.stat().st_mode) == 0o600

        demo.run("demo", "down")
        acts.up(demo.directory, 3, print)
        demo.run("demo", "up", "--tasks")
        program(demo, "echo again")
        identity, saved = api(demo, "global-parameters/rmqcluster"), file.read_bytes()
        assert "backup of another cluster" in demo.run("--demo", "backup", str(file), code=1)
        assert file.read_bytes() == saved
        demo.run("--demo", "restore", str(file))  # a blank cluster needs no consent

        assert of_the_shop(demo) == before
        assert api(demo, "whoami", account=("ada", "of ada"))["name"] == "ada"
        assert api(demo, "global-parameters/rmqcluster") == identity
        with Tasks(tasks.database(demo.directory)) as submitter:
            assert submitter.outcome(done) == greeting
            assert submitter.wait(running, PATIENCE_SECONDS).output == b"again\n"
        again = demo.json("--demo", "restore", str(file), "--plan")
        assert ({row["effect"] for row in again["definitions"]}, again["replicas"]) == ({"keep"}, [])

        api(demo, f"policies/{THERE}/short", POLICY | {"priority": 9})
        api(demo, "users/ada", {"password": "changed", "tags": ""})
        api(demo, f"vhosts/{THERE}", {"description": "changed"})
        assert "overwrite  policies" in demo.run("--demo", "restore", str(file), code=1)
        assert api(demo, f"policies/{THERE}/short")["priority"] == 9
        demo.run("--demo", "restore", str(file), "--yes")
        assert of_the_shop(demo) == before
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
        demo.run("demo", "up", "--tasks")
        task = demo.run("--demo", "task", "submit", "hello").strip()
        wait_until(lambda: "scheduler.database" in str(api(demo, "exchanges")), PATIENCE_SECONDS, "it is remembered")
        demo.run("--demo", "backup", str(file))
        saved = file.read_bytes()

        blank_postgres(demo)
        assert "restore FILE --only tasks" in demo.run("--demo", "status", code=1)
        assert "started EMPTY" in (demo.directory / "scheduler.log").read_text()
        assert "has started empty" in demo.run("--demo", "backup", str(file), code=1)
        assert file.read_bytes() == saved
        demo.run("--demo", "restore", str(file), "--only", "tasks")
        assert demo.run("--demo", "task", "wait", task).startswith("Hello")
        assert "EMPTY" not in demo.run("--demo", "status")

        blank_postgres(demo)
        demo.run("--demo", "task", "accept-empty", code=1)
        demo.run("--demo", "task", "accept-empty", "--yes")
        assert demo.run("--demo", "task", "list") == "no task\n"
        demo.run("--demo", "backup", str(file))
