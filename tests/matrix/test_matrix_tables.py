"""Power is lost by all members at the very same moment: no broker saw another's end, none outlived another (B5)."""

from collections.abc import Iterator

import pytest

from rmqcluster.client.ledger import Ledger
from tests.support.clusters.cluster import Cluster
from tests.support.clusters.scene import SERVE_SECONDS, identity, is_in_metadata, under_load
from tests.support.common import wait_until

pytestmark = pytest.mark.mnesia
EXCHANGE = "declared.while.one.was.away"
RETURNED_SECONDS = 180.0  # the third is waited for a minute, then the tables are loaded


@pytest.fixture
def load(formed: Cluster) -> Iterator[Ledger]:
    formed.heal()
    before = identity(formed)
    with under_load(formed) as ledger:
        yield ledger
    formed.assert_one()
    assert identity(formed) == before


def test_b5_who_was_away_before_does_not_decide_what_there_was(formed: Cluster, load: Ledger) -> None:
    """1 is away while the others go on, then they lose power at once and 2 stays away: 3 loads, 1 copies."""
    formed.kill(1)
    wait_until(lambda: (formed.marker(3) or {})["missed"] == [formed.name(1)], SERVE_SECONDS, "3 knows that 1 is away")
    with formed.channel(2) as channel:
        channel.exchange_declare(EXCHANGE, durable=True)
    directory = formed.mnesia(3) / formed.name(3)
    wait_until(lambda: is_in_metadata(directory, EXCHANGE), SERVE_SECONDS, "it is on the disk of 3")
    for number in (2, 3):
        formed.pause_process(formed.broker_pid(number))
    formed.kill(2, 3)
    formed.start(1, 3)
    wait_until(lambda: all(map(formed.amqp_is_open, (1, 3))), RETURNED_SECONDS, "two of three serve")
    formed.await_members(1, 3)
    for number in (1, 3):
        with formed.channel(number) as channel:
            channel.exchange_declare(EXCHANGE, passive=True)
    with formed.channel(3) as channel:
        channel.exchange_delete(EXCHANGE)
