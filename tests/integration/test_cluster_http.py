"""The HTTP of supervisors beside real brokers: operations are requested by it, and who listens knows first."""

import http.client
import json
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from tests.support.clusters.cluster import Cluster
from tests.support.common import PATIENCE_SECONDS, wait_until

ENDS = ("done", "failed", "refused")
SEEN_SECONDS = 2.0  # from the death of a broker to the status that says so, at every member


@pytest.fixture(autouse=True)
def whole(formed: Cluster) -> None:
    """Every test begins with three members."""
    formed.heal()


@contextmanager
def listening(cluster: Cluster, number: int) -> Iterator[Callable[[str], Any]]:
    """Gives a function that waits for the next event of a kind."""
    connection = http.client.HTTPConnection(
        cluster.address(number), cluster.demo.node(number).http_port, timeout=PATIENCE_SECONDS
    )
    connection.request("GET", "/events")
    stream = connection.getresponse()

    def following(kind: str) -> Any:
        while stream.readline().decode().strip() != f"event: {kind}":
            pass
        while not (line := stream.readline().decode()).startswith("data: "):
            pass
        return json.loads(line.removeprefix("data: "))

    try:
        yield following
    finally:
        stream.close()
        connection.close()


def post(cluster: Cluster, number: int, path: str) -> tuple[int, str]:
    connection = http.client.HTTPConnection(
        cluster.address(number), cluster.demo.node(number).http_port, timeout=PATIENCE_SECONDS
    )
    try:
        connection.request("POST", path, headers={"Authorization": f"Bearer {cluster.secret('http')}"})
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    finally:
        connection.close()


def post_in_turn(cluster: Cluster, number: int, path: str) -> tuple[int, str]:
    """The first answer other than "busy": the monitor may be spreading queue leaders."""

    def answered() -> tuple[int, str] | None:
        status, body = post(cluster, number, path)
        return None if status == http.client.CONFLICT and "busy" in body else (status, body)

    return wait_until(answered, PATIENCE_SECONDS, f"{path} gets its turn")


def test_maintenance_is_requested_at_any_member(formed: Cluster) -> None:
    """One member is asked, another carries it out, and who listens to a third hears how it ends."""
    with listening(formed, 3) as following:
        for verb in ("drain", "revive"):
            status, body = post_in_turn(formed, 1, f"/{verb}?node={formed.name(2)}")
            assert status == 202, body
            wanted = json.loads(body)["operation"]
            ends = iter(lambda: following("history"), None)
            end = next(
                one for one in ends if one["operation"] == wanted and one["kind"] in ("done", "failed", "refused")
            )
            assert (end["kind"], end["actor"]) == ("done", formed.name(2))


def all_run(status: dict[str, Any]) -> bool:
    return all(row["running"] for row in status["members"])


@pytest.mark.slow
@pytest.mark.alone
@pytest.mark.parametrize("number", [1, 2], ids=["its own supervisor", "another one"])
def test_a_killed_broker_is_told_at_once(formed: Cluster, number: int) -> None:
    """Whichever member the page is open at, it shows the loss within two seconds."""
    with listening(formed, number) as following:
        while not all_run(following("status")):  # this member may hear last that all are back
            pass
        began = time.monotonic()
        formed.kill_broker(1)
        while all_run(following("status")):
            pass
        took = time.monotonic() - began
    assert took < SEEN_SECONDS
