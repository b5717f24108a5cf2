"""Row K: an old copy of a volume comes back in place of the volume; every confirmed message is counted."""

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.clusters.cluster import Cluster
from tests.support.clusters.scene import SERVE_SECONDS, identity, operation, publish, take, whole
from tests.support.common import never, wait_until

pytestmark = pytest.mark.timeout(600)  # a minute in which nothing may happen, and a replacement
COPIED = 3
LOADS_SECONDS = 75.0  # two of three would load their metadata after a minute
REPLACED_SECONDS = 150.0


@pytest.fixture(autouse=True)
def same_cluster(formed: Cluster) -> Iterator[None]:
    """Every test begins with three members, and ends as the very same cluster."""
    formed.heal()
    before = identity(formed)
    wait_until(lambda: whole(formed, 1), 60, "every queue has its replicas")
    yield
    formed.assert_one()
    assert identity(formed) == before


def confirmed(cluster: Cluster, number: int, name: str, count: int) -> set[bytes]:
    """So many messages, each confirmed through this member."""
    bodies = [f"{name} {n}".encode() for n in range(count)]
    publish(cluster, number, *bodies, seconds=60)
    return set(bodies)


def copy_volume(cluster: Cluster, number: int) -> Path:
    """The volume as it was when its member was killed; the member goes on with the volume itself."""
    copy = cluster.mnesia(number).with_name("mnesia-copy")
    cluster.kill(number)
    subprocess.run(["cp", "-a", cluster.mnesia(number), copy], check=True)
    cluster.start(number)
    cluster.await_members()
    wait_until(lambda: whole(cluster, 1), SERVE_SECONDS, "its replicas are back")
    return copy


def put_back(cluster: Cluster, number: int, copy: Path) -> None:
    shutil.rmtree(cluster.mnesia(number))
    copy.rename(cluster.mnesia(number))


def is_replaced(cluster: Cluster, number: int) -> None:
    """It joined as a new member, and its old data is kept."""
    cluster.await_members(seconds=REPLACED_SECONDS)
    wait_until(lambda: whole(cluster, 1), REPLACED_SECONDS, "every queue has its replicas again")
    wait_until(lambda: operation(cluster) is None, REPLACED_SECONDS, "the replacement ends")
    assert list((cluster.mnesia(number) / "rmqcluster" / cluster.name(number)).glob("kept-*"))


@pytest.mark.proves("S4", "S8")
def test_k1_an_old_copy_returns_with_who_died_early(formed: Cluster) -> None:
    """1 and the old copy of 3 are a majority that knows less than was confirmed: they wait for 2, and 3 is replaced."""
    sent = confirmed(formed, 1, "before the copy", 100)
    copy = copy_volume(formed, COPIED)
    formed.kill(1)
    sent |= confirmed(formed, 2, "since", 300)
    formed.kill(2, COPIED)
    put_back(formed, COPIED, copy)
    formed.start(1, COPIED)
    wait_until(lambda: "OLD DISK" in str(formed.row(COPIED).get("held")), SERVE_SECONDS, "3 says that its disk is old")
    never(lambda: formed.amqp_is_open(1) or formed.amqp_is_open(COPIED), LOADS_SECONDS, "they served without 2")
    formed.start(2)
    is_replaced(formed, COPIED)
    assert set(take(formed, COPIED, len(sent))) == sent


def test_k2_an_old_copy_returns_to_members_that_serve(formed: Cluster) -> None:
    """Both peers are alive: the old copy never votes, and is replaced by itself."""
    sent = confirmed(formed, 1, "before the copy", 100)
    copy = copy_volume(formed, COPIED)
    sent |= confirmed(formed, 1, "since", 100)
    formed.kill(COPIED)
    put_back(formed, COPIED, copy)
    formed.start(COPIED)
    sent |= confirmed(formed, 2, "beside it", 100)
    is_replaced(formed, COPIED)
    assert set(take(formed, COPIED, len(sent))) == sent
