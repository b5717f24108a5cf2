"""The history of a real demo, on the morning after."""

import json

import pytest

from rmqcluster.base.timed_http import TimedConnection, ask
from rmqcluster.deploy.demo.state import HOST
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
