"""Volumes are put back from snapshots. Where the operator has to choose, the command that status names is typed."""

import re
import shutil
import subprocess

import pika
import pytest

from tests.support.clusters.cluster import PERSISTENT, Cluster, drain
from tests.support.clusters.shared import shared
from tests.support.common import PATIENCE_SECONDS, never, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
RECOVERY_SECONDS = 300.0
ARGUMENT = r"(--\S+|\S+@\S+)"  # an option or a node


def until_served(cluster, number, act):
    def done():
        try:
            with cluster.channel(number) as channel:
                return act(channel)
        except pika.exceptions.AMQPError:
            return False

    wait_until(done, PATIENCE_SECONDS, f"member {number} serves the queue")


def confirm(cluster, number, name, count):
    bodies = {f"{name} {n}".encode() for n in range(count)}
    left = sorted(bodies)

    def publish(channel):
        while left:
            channel.basic_publish("tasks.direct", "normal", left[0], PERSISTENT, mandatory=True)
            left.pop(0)
        return True

    until_served(cluster, number, publish)
    return bodies


def await_healthy(cluster):
    def healthy():
        status = cluster.status(1) or {}
        return status.get("verdict") == "healthy" and not status.get("operation")

    cluster.await_members(seconds=RECOVERY_SECONDS)
    wait_until(healthy, RECOVERY_SECONDS, "the cluster is healthy")


def contents(cluster):
    """Of the queue, once the cluster is healthy and takes messages through every member."""
    await_healthy(cluster)
    probes = set().union(*(confirm(cluster, n, f"probe {n}", 1) for n in cluster.numbers))
    found = set()
    until_served(cluster, 3, lambda channel: found.update(drain(channel, "tasks.normal")) or probes <= found)
    cluster.assert_one()
    return found - probes


def home(cluster, number):
    return cluster.mnesia(number) / "rmqcluster" / cluster.name(number)


def generation(cluster, number):
    return int((home(cluster, number) / "generation").read_text())


def snapshot(cluster, number):
    subprocess.run(["cp", "-a", cluster.mnesia(number), cluster.mnesia(number).with_name("snapshot")], check=True)


def restore(cluster, *numbers):
    for number in numbers:
        shutil.rmtree(cluster.mnesia(number))
        cluster.mnesia(number).with_name("snapshot").rename(cluster.mnesia(number))


def advised(cluster, number, command):
    def named():
        advice = re.search(rf"rmqcluster --demo ({command}( {ARGUMENT})+)", cluster.row(number).get("held") or "")
        return advice if advice and " --" in advice[1] else None  # it has options once the other disks are known

    return wait_until(named, PATIENCE_SECONDS, f"member {number} is held and names {command}")[1].split()


def replaced(cluster):
    return {number for number in cluster.numbers if list(home(cluster, number).glob("kept-*"))}


@pytest.fixture
def cluster(request):
    """Not the one that all modules share: a recovery gives it another id."""
    made = shared(request, Cluster.formed)
    for number in made.numbers:
        for left in (*home(made, number).glob("kept-*"), *made.mnesia(number).parent.glob("snapshot")):
            shutil.rmtree(left)
    return made


@pytest.fixture
def before(cluster):
    await_healthy(cluster)
    return confirm(cluster, 1, "before", 120)


@pytest.fixture
def later(cluster, before):
    """All volumes were copied while the cluster was stopped; then it confirmed these messages."""
    cluster.terminate()
    for number in cluster.numbers:
        cluster.exit_code(number)
        snapshot(cluster, number)
    cluster.start()
    await_healthy(cluster)
    return confirm(cluster, 1, "later", 200)


@pytest.mark.proves("S4")
def test_a_recent_snapshot_does_not_outvote_the_newest_disk(cluster, before):
    cluster.pause(3)
    snapshot(cluster, 3)
    copied = generation(cluster, 3)
    cluster.resume(3)
    cluster.kill(1)
    later = confirm(cluster, 2, "later", 200)
    # The simulation holds this to two heartbeats; here it only has to be far below the minute of a cluster at rest.
    wait_until(lambda: dict(cluster.marker(2)["generations"])[cluster.name(3)] > copied, 10, "2 remembers a newer 3")
    cluster.kill(2, 3)
    restore(cluster, 3)
    cluster.start(1, 3)
    wait_until(lambda: "OLD DISK" in str(cluster.row(3).get("held")), PATIENCE_SECONDS, "3 is held")
    never(lambda: cluster.has_broker(3), 3, "the snapshot booted")
    cluster.start(2)

    assert contents(cluster) == before | later
    assert replaced(cluster) == {3}


@pytest.mark.release
@pytest.mark.proves("S4")
def test_two_restored_volumes_wait_and_the_newer_disk_is_kept(cluster, before, later):
    cluster.kill()
    restore(cluster, 1, 2)
    cluster.start(1, 2)
    advised(cluster, 1, "accept")
    never(lambda: cluster.has_broker(1) or cluster.has_broker(2), 3, "a restored volume booted")
    cluster.start(3)
    advised(cluster, 2, "recover")
    typed = f"{cluster.name(3)}\n{cluster.name(1)} {cluster.name(2)}\n"
    done = cluster.cli(1, *advised(cluster, 1, "recover"), "--no-wait", answer=typed)

    assert done.returncode == 0, done.stderr
    assert contents(cluster) == before | later
    assert replaced(cluster) == {1, 2}


@pytest.mark.parametrize("newer", ["running", "away"])
def test_two_restored_volumes_are_accepted_and_the_newer_disk_is_replaced(cluster, before, later, newer):
    cluster.kill(*((1, 2) if newer == "running" else (1, 2, 3)))
    restore(cluster, 1, 2)
    cluster.start(1, 2)
    cluster.ask(1, *advised(cluster, 1, "accept"), "--yes")
    cluster.await_members(1, 2, seconds=RECOVERY_SECONDS)
    since = confirm(cluster, 1, "since", 10)
    if newer == "away":
        cluster.start(3)

    assert contents(cluster) == before | since
    assert replaced(cluster) == {3}


def test_three_restored_volumes_start_by_themselves(cluster, before, later):
    cluster.kill()
    restore(cluster, 1, 2, 3)
    cluster.start()

    assert contents(cluster) == before
    assert replaced(cluster) == set()
