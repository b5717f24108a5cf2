"""A service has to stay up, and one that does is not waited for longer than needed."""

from dataclasses import replace

import pytest

from rmqcluster.deploy.swarm.engine import service_progress
from rmqcluster.deploy.swarm.engine.service_progress import FAILURES_MAX, STEADY_SECONDS, await_running
from rmqcluster.deploy.swarm.facts import PROXY, PROXY_ROLE, ROLE_LABEL
from rmqcluster.errors import NotRunning
from tests.deploy.swarm.stack_fakes import STACK, FakeEngine, task
from tests.support.common import ENDLESS_SECONDS, PATIENCE_SECONDS

LABELS = {PROXY: {ROLE_LABEL: PROXY_ROLE}, "grafana": {}}
CHECKED = {"TaskTemplate": {"ContainerSpec": {"Healthcheck": {"Test": ["CMD", "true"]}}}}
CRASHED = {"wanted": "shutdown", "state": "failed", "words": "task: non-zero exit (1)"}
ENDED = {"wanted": "shutdown", "state": "complete", "words": "finished"}


@pytest.fixture(autouse=True)
def at_once(monkeypatch):
    monkeypatch.setattr(service_progress, "POLL_SECONDS", 0.001)


def is_awaited(engine, name):
    try:
        await_running(engine, STACK, [name], 0, print)
    except NotRunning:
        return True
    return False


@pytest.mark.parametrize("name", LABELS)
@pytest.mark.parametrize(("end", "reason"), [(CRASHED, r"non-zero exit \(1\)"), (ENDED, "exit code 0")])
def test_a_service_that_dies_after_each_start_fails_with_the_reason(name, end, reason, monkeypatch):
    monkeypatch.setattr(service_progress, "STEADY_SECONDS", 2 * ENDLESS_SECONDS)
    engine = FakeEngine(lines=["cannot bind socket"])
    engine.start(name, task("0"), labels=LABELS[name])
    tasks = engine.running[name]

    def die():
        tasks[:1] = [task(str(len(tasks)), wanted="ready", state="ready"), replace(tasks[0], **end)]

    def start():
        tasks[0] = task(tasks[0].id)

    engine.looks = [lambda: None, *[die, start] * FAILURES_MAX]
    with pytest.raises(NotRunning, match=rf"(?s)^{name} does not run.*{reason}.*cannot bind socket"):
        await_running(engine, STACK, [name], PATIENCE_SECONDS, print)


@pytest.mark.parametrize("name", LABELS)
@pytest.mark.parametrize(("age", "waits"), [(STEADY_SECONDS, False), (-ENDLESS_SECONDS, True), (None, True)])
def test_only_a_task_that_is_not_known_to_have_stayed_up_is_watched(name, age, waits):
    engine = FakeEngine(ages={"new": age})
    engine.start(name, task("new"), task("old", **CRASHED), labels=LABELS[name])
    assert is_awaited(engine, name) is waits


@pytest.mark.parametrize("age", [None, -ENDLESS_SECONDS])
def test_the_wait_ends_whatever_the_clocks_say(age, monkeypatch):
    monkeypatch.setattr(service_progress, "STEADY_SECONDS", 0.01)
    engine = FakeEngine(ages={"new": age})
    engine.start(PROXY, task("new"), labels=LABELS[PROXY])
    said = []
    await_running(engine, STACK, [PROXY], PATIENCE_SECONDS, said.append)
    assert "running on 1 of 1 hosts" in said[-1]


@pytest.mark.parametrize(("earlier", "waits"), [([], False), ([task("old", **CRASHED)], True)])
def test_a_health_check_is_proof_enough_unless_the_service_has_failed(earlier, waits):
    engine = FakeEngine(ages={"new": 0.0})
    engine.start("redis", task("new"), *earlier, spec=CHECKED)
    assert is_awaited(engine, "redis") is waits


@pytest.mark.parametrize(
    ("now", "changed", "age"),
    [
        ("2026-01-01T02:00:07.500000123+02:00", "2026-01-01T00:00:05.000000456Z", 2.5),
        (None, "2026-01-01T00:00:05Z", None),
        ("2026-01-01T00:00:07Z", "", None),
        ("2026-01-01T00:00:07", "2026-01-01T00:00:05Z", None),
    ],
)
def test_the_age_of_a_task_is_read_from_the_clock_of_the_engine(server, engine, now, changed, age):
    server.answers["GET /info"] = (200, {"SystemTime": now})
    assert engine.age_seconds(task("t", changed=changed)) == age
