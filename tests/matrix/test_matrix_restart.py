"""Rows B: what Mnesia needs after a power cut, and disks that need the operator, under a load that counts (H1)."""

from collections.abc import Iterator

import pika
import pytest

from rmqcluster.client.ledger import Ledger
from rmqcluster.errors import ExitCode
from tests.support.clusters.cluster import TTL_SECONDS, Cluster
from tests.support.clusters.scene import (
    forget,
    goes_on,
    identity,
    listed,
    losses_on_disk,
    registered,
    under_load,
    whole,
    words,
)
from tests.support.common import PATIENCE_SECONDS, never, wait_until

pytestmark = pytest.mark.mnesia
REPLACED_SECONDS = 90.0
MNESIA_RUNS = "lists:keymember(mnesia, 1, application:which_applications())."


@pytest.fixture(autouse=True)
def load(formed: Cluster) -> Iterator[Ledger]:
    """Every test begins with three members, and ends as the very same cluster with every confirmed message."""
    formed.heal()
    before = identity(formed)
    with under_load(formed) as ledger:
        yield ledger
    formed.assert_one()
    assert identity(formed) == before


def test_b5_power_loss_of_all_and_one_stays_away(formed: Cluster, load: Ledger) -> None:
    """Two of three serve; the third is reported as missing, but no broker forgets it by itself."""
    known = {n: losses_on_disk(formed, n, 1) for n in (2, 3)}
    formed.kill(1)  # one after another: a broker waits for everybody who, by its disk, may have outlived it
    wait_until(lambda: all(losses_on_disk(formed, n, 1) - known[n] for n in (2, 3)), 20, "the others know of its loss")
    formed.kill(2)
    wait_until(lambda: _mnesia_has_ended(formed, 3), 60, "the last one has closed its files")
    formed.kill(3)
    formed.start(2, 3)
    formed.await_members(2, 3)
    assert (formed.status(2) or {})["verdict"] == "degraded"
    goes_on(load)
    never(lambda: len(listed(formed, 2)) < 3, 3 * TTL_SECONDS, "the third was forgotten")


def _mnesia_has_ended(cluster: Cluster, number: int) -> bool:
    """A node that is stopping its applications may not say it yet."""
    try:
        return cluster.ctl(number, "eval", MNESIA_RUNS).strip() == "false"
    except AssertionError:
        return False


@pytest.mark.proves("S4")
# The wiped member boots twice if its join target is the one that dies. Beside a Swarm, one boot can take a minute.
@pytest.mark.alone
def test_b17_disks_are_wiped_too_fast(formed: Cluster) -> None:
    """A second disk is lost before the first member has its replicas back: it is held, and nothing is forgotten for
    it; its good disk makes the cluster whole."""
    wait_until(lambda: whole(formed, 1), 30, "every queue has its replicas")
    formed.kill(3)
    formed.wipe_disk(3)
    formed.start(3)
    wait_until(lambda: formed.row(3).get("held") or formed.has_broker(3), 60, "the first is looked after")
    formed.kill(2)
    formed.lose_disk(2)
    formed.start(2)
    wait_until(lambda: formed.row(2).get("held"), 40, "the second is held")
    never(lambda: formed.name(2) not in listed(formed, 1), 10, "the second was forgotten without a majority")
    assert not formed.amqp_is_open(2)
    formed.kill(2)
    formed.return_disk(2)
    formed.start(2)
    formed.await_members(seconds=REPLACED_SECONDS)
    wait_until(lambda: whole(formed, 1), 60, "every queue has its replicas again")


def test_h3_a_wiped_member_with_a_classic_queue_is_held_until_it_is_given_up(formed: Cluster) -> None:
    """The empty directory may be a missing mount; `replace` is the operator's consent."""
    with formed.channel(3) as channel:
        channel.queue_declare("only.here", durable=True, arguments={"x-queue-type": "classic"})
    formed.kill(3)
    formed.lose_disk(3, only_data=True)
    formed.start(3)
    wait_until(
        lambda: "/fog only.here" in str(formed.row(3).get("held")),
        PATIENCE_SECONDS,
        "it is held, with the queue's name",
    )
    never(lambda: formed.has_broker(3), 2, "it booted")
    formed.ask(1, "replace", formed.name(3), "--yes")
    formed.await_members()
    formed.drop_disk(3)
    assert (formed.marker(3) or {})["stage"] == "member"
    with formed.channel(1) as channel, pytest.raises(pika.exceptions.ChannelClosedByBroker):
        channel.queue_declare("only.here", passive=True)


@pytest.mark.proves("S2")
def test_b14_a_member_that_was_forgotten_while_it_was_down(formed: Cluster) -> None:
    """Its old disk returns: held before any boot, with words; `rejoin` makes it a member and keeps the old data."""
    formed.kill(3)
    wait_until(lambda: formed.name(3) not in registered(formed), TTL_SECONDS + 5, "its loss is seen")
    assert formed.cli(1, "forget", formed.name(3), "--yes").returncode == ExitCode.USAGE, "its name was not typed"
    done = forget(formed, 3, 1)
    assert done.returncode == 0, words(done)
    assert formed.name(3) not in formed.member_names(1)
    formed.start(3)
    held = str(wait_until(lambda: formed.row(3).get("held"), 30, "it is held"))
    assert "rejoin" in held
    assert not formed.amqp_is_open(3)
    done = formed.asked(1, "rejoin", formed.name(3), "--yes")
    assert done.returncode == 0, words(done)
    formed.await_members()
    kept = list((formed.mnesia(3) / "rmqcluster" / formed.name(3)).glob("kept-*"))
    assert len(kept) == 1
    assert any(kept[0].rglob("*")), "the copy is empty"
