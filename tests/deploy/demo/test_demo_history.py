"""The history of a real demo, on the morning after."""

import json
import os
import signal

import pytest

from rmqcluster.access.session import Session
from rmqcluster.base.timed_http import TimedConnection, ask
from rmqcluster.deploy.demo import layout, node, proc
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.operate import command_reports
from tests.support import night
from tests.support.clusters.demo_checks import logs_with_bugs
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(1800)]


@pytest.fixture
def demo():
    with typed_demo(3) as made:
        yield made
        made.run("--demo", "history", "--since", "1d")
        assert logs_with_bugs(made.directory) == []


def get(demo, number, path):
    connection = TimedConnection(HOST, demo.state.node(number).http_port, timeout=PATIENCE_SECONDS)
    return ask(connection, "GET", path)[1].decode()


def troubles(incidents):
    """A busy machine adds notices, such as of a slow disk. One of an operation would tell of an incident twice."""
    return [
        incident
        for incident in incidents
        if "founded" not in incident["title"]
        and (incident["kind"] != "notice" or incident["events"][0]["text"].startswith("replace"))
    ]


def test_five_things_in_a_night_are_five_entries(demo):
    night.live_through_a_night(demo)

    told = troubles(night.incidents(demo))
    assert [incident["kind"] for incident in told] == [kind for kind, _ in night.NIGHT]
    assert all(words in incident["title"] for incident, (_, words) in zip(told, night.NIGHT, strict=True))
    _, _, restart, purge, _ = told
    assert [(stop["is_planned"], stop["ended_at"] is not None) for stop in restart["absences"]] == [(True, True)] * 3
    account = demo.servers().listed[0].user
    assert purge["by"] == account

    def is_told_by_wiped_member():
        return [one["id"] for one in troubles(json.loads(get(demo, 3, "/incidents")))] == [one["id"] for one in told]

    wait_until(is_told_by_wiped_member, PATIENCE_SECONDS, "the member that lost its disk has the whole night")
    day = demo.run("--demo", "history", "--brief").splitlines()[-3][:10]
    for path in ("/incidents", "/history", f"/history/days?day={day}"):
        assert night.QUEUE in (answer := get(demo, 1, path))
        assert account not in answer


def await_unfinished(demo, *, is_shown):
    def agree():
        statuses = (demo.json("--demo", "status"), *(json.loads(get(demo, number, "/status")) for number in (1, 2, 3)))
        return {bool(status["unfinished_rollout"]) for status in statuses} == {is_shown}

    wait_until(agree, PATIENCE_SECONDS, f"the command and all members show an unfinished rollout: {is_shown}")


def test_an_interrupted_rollout_is_in_every_status_until_up_has_run(demo, monkeypatch):
    with demo.running("--demo", "restart", "--yes") as (restart, output):
        wait_until(lambda: "step 1 of 3" in output(), PATIENCE_SECONDS, "the restart has begun")
        night.await_incident(demo, "rollout", "ongoing")
        restart.send_signal(signal.SIGINT)
        restart.wait(PATIENCE_SECONDS)
    wait_until(lambda: demo.json("--demo", "status")["unfinished_rollout"], PATIENCE_SECONDS, "the status shows it")
    assert "step 1 of" in demo.run("--demo", "up", "--yes")
    await_unfinished(demo, is_shown=False)

    # One that is interrupted during its last wait leaves no step for `up`.
    monkeypatch.setenv(layout.DIRECTORY_VARIABLE, str(demo.directory))
    report = command_reports.CommandReport("operator ann@laptop pid 7", "up", "interrupted", 0.0, is_rollout=True)
    command_reports.record(Session(demo=True), report, None)
    await_unfinished(demo, is_shown=True)
    assert "UNFINISHED since" in demo.run("--demo", "status")
    assert "step 1 of" not in demo.run("--demo", "up", "--yes")
    await_unfinished(demo, is_shown=False)


def test_what_happens_without_redis_or_a_majority_outlasts_a_stop_of_everything(demo):
    os.kill(demo.state.redis.process.pid, signal.SIGKILL)
    night.await_incident(demo, "Redis was out of reach", "ongoing")
    for number in (2, 3):
        proc.send(node.processes(demo.state, number), signal.SIGKILL)
    night.await_incident(demo, "rmq2 and rmq3", "ongoing")
    demo.run("--demo", "down", "--yes")
    demo.run("--demo", "up", "--yes")

    assert "No majority was left" in night.await_incident(demo, "rmq2 and rmq3")["clients"]
    assert [incident["title"] for incident in night.incidents(demo) if incident["state"] == "ongoing"] == []
