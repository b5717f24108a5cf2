"""`up` waits for workers that drain, and `down` ends their drain while the brokers still serve."""

import json
from dataclasses import replace
from datetime import UTC, datetime
from itertools import count
from types import SimpleNamespace

import pytest

from rmqcluster.base.process.programs import Completed
from rmqcluster.deploy.swarm.deploy import drain
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.facts import EngineUnavailable
from rmqcluster.errors import CommandFailed
from tests.deploy.swarm.stack_fakes import node, task
from tests.support.builders.container_builder import node_of, service_of, task_of

OLD = task("old", wanted="shutdown", drain_seconds=3600.0, changed="2026-01-01T00:00:00.123456789Z")
RUNNING = {"id": "0a1b", "name": "resize", "worker": "worker-small.manager1", "seconds": 75.0, "limit": 600.0}


def wait(looks, answer, monkeypatch, step=1):
    """What is said while Swarm shows each of `looks` in turn, and then the last one."""
    monkeypatch.setattr(drain, "POLL_SECONDS", 0)

    def tasks_left(stack):
        found = looks.pop(0) if len(looks) > 1 else looks[0]
        if isinstance(found, Exception):
            raise found
        return found

    engine = SimpleNamespace(tasks_left=tasks_left, nodes=lambda: [node("manager1"), node("lost", state="down")])
    said = []
    inside = SimpleNamespace(engine=engine, stack="fog", run=lambda *_: answer)
    drain.await_drained(inside, said.append, count(step=step).__next__)
    return "\n".join(said)


def test_it_waits_longer_than_a_rollout_would_and_says_for_what(monkeypatch):
    looks = [*[[OLD]] * 10, EngineUnavailable("electing"), *[[OLD]] * 10, []]
    said = wait(looks, Completed(0, json.dumps({"tasks": [RUNNING]}).encode()), monkeypatch, step=20)

    assert looks == [[]]
    assert "resize  0a1b  worker-small.manager1  has run 1m15s" in said
    assert said.count("rmqcluster task cancel ID") == 1
    assert 1 < said.count("waiting for an old worker") < 10


def test_an_old_scheduler_does_not_end_the_wait(monkeypatch):
    said = wait([*[[OLD]] * 10, []], Completed(0, b"=\0\0\0\2{}"), monkeypatch)

    assert said.count("which tasks is unknown") == 1


@pytest.mark.parametrize("changes", [{"wanted": "running"}, {"drain_seconds": None}, {"node_id": "id-lost"}])
def test_nothing_else_is_waited_for(monkeypatch, changes):
    assert wait([[replace(OLD, **changes)]], None, monkeypatch) == ""


def test_the_wait_has_a_deadline(monkeypatch):
    with pytest.raises(CommandFailed, match="still runs after 1h01m"):
        wait([[OLD]], Completed(0, b'{"tasks": []}', b""), monkeypatch, step=200)


@pytest.mark.parametrize(("minute", "words"), [(1, "may run 8m45s more"), (58, "may run 2m00s more")])
def test_a_task_may_run_until_its_limit_or_the_end_of_the_drain(minute, words):
    head, line = drain.waiting_lines([OLD], [RUNNING], datetime(2026, 1, 1, 0, minute, tzinfo=UTC))

    assert f"at most {60 - minute}m00s more" in head
    assert line.endswith(words)


def test_down_ends_a_drain_before_it_stops_the_brokers(server, run, monkeypatch):
    monkeypatch.setattr(drain, "BRIEF_SECONDS", 0)
    spec = {"ContainerSpec": {"Image": "app", "Env": ["RMQCLUSTER_WORKER_DRAIN_SECONDS=3600"]}}
    tasks = [task_of("t1", wanted="remove") | {"Spec": spec}]
    server.answers |= {
        "GET /services": (200, [service_of("rabbitmq1"), service_of("w", Labels={"rmqcluster.role": "worker"})]),
        "GET /nodes": (200, [node_of()]),
        "GET /tasks": lambda: (200, tasks),
        **{f"DELETE /services/id-{name}": (200, {}) for name in ("rabbitmq1", "w")},
    }

    def on_hosts(engine, stack, image, argv, seconds, only):
        server.changes.append((image, argv[4:], only))
        tasks.clear()
        return {}

    monkeypatch.setattr(containers, "on_hosts", on_hosts)
    monkeypatch.setattr(containers, "one_shots", lambda *_: {})

    code, out, _ = run("down", "--yes", **server.environment)

    assert code == 0
    assert "(no answer). Type there:  docker kill --signal TERM container of t1" in out
    assert server.changes == [
        "DELETE /services/id-w",
        ("app", ["end_drain", "container of t1"], ["n1"]),
        "DELETE /services/id-rabbitmq1",
    ]
