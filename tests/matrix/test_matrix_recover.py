"""Row K6: an operator asks one member to continue alone. Nothing is taken from a member that may live."""

from collections.abc import Iterator

import pytest

from rmqcluster.errors import ExitCode
from tests.support.clusters.cluster import Cluster
from tests.support.clusters.scene import (
    broker_pid,
    events,
    identity,
    last_event,
    publish,
    queues,
    registered,
    take,
    under_load,
    whole,
    words,
)
from tests.support.common import wait_until

GONE_SECONDS = 30.0
ALONE_SECONDS = 240.0  # a minute of questions, and a boot


@pytest.fixture
def own() -> Iterator[Cluster]:
    """Three members whose disks may be lost for good."""
    made = Cluster()
    try:
        made.form()
        yield made
    finally:
        made.close()


def lose(cluster: Cluster, *numbers: int) -> None:
    """They die, and Redis hears nothing of them any more."""
    cluster.kill(*numbers)
    names = {cluster.name(n) for n in numbers}
    wait_until(lambda: not names & cluster.redis_dump()["heartbeats"], GONE_SECONDS, f"{names} are not heard")


def go_on_alone(cluster: Cluster, *lost: int) -> str:
    """The operator types `recover` beside 1 and waits for nothing; returns where the history stood before."""
    before, name = last_event(cluster), cluster.name(1)
    named = [word for n in lost for word in ("--lost", cluster.name(n))]
    done = cluster.asked(
        1, "recover", "--from", name, "--node", name, *named, "--accept-data-loss", "--yes", "--no-wait"
    )
    assert done.returncode == ExitCode.OK, words(done)
    return before


def runs(cluster: Cluster, number: int) -> int:
    """The process id of its broker; a look at a busy machine's processes may miss it."""
    return wait_until(lambda: broker_pid(cluster, number), 10, "it has a broker")


def ends(cluster: Cluster, after: str) -> list[str]:
    """How it ended, by the history."""
    told = events(cluster, after)
    return [f"{one['kind']}: {one['text']}" for one in told if one["kind"] in ("done", "refused", "failed")]


@pytest.mark.proves("S14")
def test_k6_nothing_is_taken_from_a_member_that_boots(formed: Cluster) -> None:
    """Two are killed, and one of them starts while `recover` asks: refused, with its name; no queue is shrunk."""
    formed.heal()
    wait_until(lambda: whole(formed, 1), 60, "every queue has its replicas")
    members, disks, pid = queues(formed, 1).keys(), identity(formed), runs(formed, 1)
    with under_load(formed):
        lose(formed, 2, 3)
        before = go_on_alone(formed, 2, 3)
        wait_until(lambda: formed.row(1).get("state") == "recovering", 10, "it asks for the others")
        formed.start(2)
        told = wait_until(lambda: ends(formed, before), GONE_SECONDS, "it ends")
        assert told[0].startswith(f"refused: {formed.name(2)}"), told
        assert runs(formed, 1) == pid, "the broker of the only member left was killed"
    formed.assert_one()
    assert identity(formed) == disks
    wait_until(lambda: whole(formed, 1), 60, "every queue has its three replicas again")
    assert queues(formed, 1).keys() == members


@pytest.mark.timeout(900)  # the deadlines of its steps add up to more than the default
def test_k6_whoever_lost_the_majority_for_good_goes_on_alone(own: Cluster) -> None:
    """Two disks are gone, and one of their members waits with an empty one: the last goes on, then both join it."""
    wait_until(lambda: whole(own, 1), 60, "every queue has its replicas")
    publish(own, 1, b"one", b"two")
    lose(own, 2, 3)
    own.wipe_disk(2)
    own.wipe_disk(3)
    own.start(2)
    wait_until(lambda: "BLANK DISK" in str(own.row(2).get("held")), GONE_SECONDS, "the empty one is held")
    before = go_on_alone(own, 2, 3)
    told = wait_until(lambda: ends(own, before), ALONE_SECONDS, "it continues alone")
    assert told[0].startswith(f"done: {own.name(1)} continues alone"), told
    own.start(3)
    wait_until(lambda: len(registered(own)) == 3, 120, "the others join it as new members")
    own.await_members()
    own.assert_one()
    wait_until(lambda: whole(own, 1), 60, "the replicas are back")
    assert sorted(take(own, 2, 2)) == [b"one", b"two"]
