"""Rows K4 and K5: a volume belongs to one node name. Under another one it is held, and nobody joins in its place."""

import pytest

from tests.support.clusters.cluster import Cluster
from tests.support.clusters.scene import forget, goes_on, listed, under_load, whole
from tests.support.common import never, wait_until

HELD_SECONDS = 30


def held(cluster: Cluster, number: int) -> str:
    """Why this node is held, under whatever name it runs."""
    rows = (cluster.status(number) or {}).get("members", [])
    return " ".join(str(row["held"]) for row in rows if row.get("held"))


def start_as(cluster: Cluster, number: int, name: str) -> None:
    """The same volume, and another node name."""
    cluster.kill(number)
    cluster.start(number, extra={"RABBITMQ_NODENAME": name})
    belongs = f"belongs to {cluster.name(number)}, not to {name}"
    wait_until(lambda: belongs in held(cluster, number), HELD_SECONDS, "it is held, with both names")


def exchange(cluster: Cluster, one: int, other: int) -> None:
    """Two nodes that do not run get the volumes of each other."""
    mine, theirs = cluster.mnesia(one), cluster.mnesia(other)
    aside = mine.with_name("exchanged")
    for source, target in ((mine, aside), (theirs, mine), (aside, theirs)):
        source.rename(target)


@pytest.mark.timeout(400)
def test_k4_a_renamed_node_is_held_and_its_name_heals_it(formed: Cluster) -> None:
    """Renamed twice, it never joins as a new member; with its own name back it serves, and no message is lost."""
    name, everybody = formed.name(3), {formed.name(n) for n in formed.numbers}
    with under_load(formed) as load:
        for number in (1, 2):
            start_as(formed, 3, name.replace("@", f"-new{number}@"))
            never(lambda: formed.has_broker(3), 3, "it booted")
            assert listed(formed, 1) == everybody
            goes_on(load)
        formed.kill(3)
        formed.start(3)
        formed.await_members()
    formed.assert_one()


@pytest.mark.timeout(400)
def test_k5_exchanged_volumes_are_held_and_serve_once_they_are_back(formed: Cluster) -> None:
    """Both boot nothing and say whose volume they have; swapped back, all serve with every confirmed message."""
    with under_load(formed):
        formed.kill(1, 2)
        exchange(formed, 1, 2)
        formed.start(1, 2)
        for number, owner in ((1, 2), (2, 1)):
            words = f"belongs to {formed.name(owner)}, not to {formed.name(number)}"
            wait_until(lambda n=number, w=words: w in held(formed, n), HELD_SECONDS, "it is held, with both names")
        never(lambda: formed.has_broker(1) or formed.has_broker(2), 3, "one of them booted")
        formed.kill(1, 2)
        exchange(formed, 1, 2)
        formed.start(1, 2)
        formed.await_members()
    formed.assert_one()


@pytest.mark.timeout(400)
def test_k4_a_new_name_for_good_takes_two_commands(formed: Cluster) -> None:
    """The old name is forgotten, the new one joins as a new member; the old data stays beside."""
    old, new = formed.name(3), formed.name(3).replace("@", "-new@")
    with under_load(formed) as load:
        start_as(formed, 3, new)
        assert formed.asked(1, "rejoin", new, "--yes").returncode == 1, "it would be one member too many"
        assert forget(formed, 3, 1).returncode == 0
        formed.ask(1, "rejoin", new, "--yes")
        wait_until(lambda: listed(formed, 1) == {formed.name(1), formed.name(2), new}, 60, "it joins")
        wait_until(lambda: whole(formed, 1), 60, "every queue has its replicas")
        assert list((formed.mnesia(3) / "rmqcluster" / old).glob("kept-*"))
        goes_on(load)
        formed.kill(3)
        gone = ("forget", new, "--node", new, "--yes")
        wait_until(lambda: formed.asked(1, *gone).returncode == 0, 60, "its heartbeat ends, and it is forgotten")
        formed.wipe_disk(3)
        formed.start(3)
        formed.await_members()
    formed.assert_one()
