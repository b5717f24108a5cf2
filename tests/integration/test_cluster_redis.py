"""Redis is a coordinator that may go, lie or come back empty: brokers are never touched for it."""

import pytest

from tests.support.clusters.cluster import TTL_SECONDS, Cluster, drain, publish_confirmed
from tests.support.common import PATIENCE_SECONDS, never, wait_until


@pytest.fixture(autouse=True)
def whole(formed: Cluster) -> None:
    """Every test begins and ends with three members and a Redis."""
    formed.heal()


@pytest.mark.proves("S3")
def test_c3_redis_killed_and_returned_empty(formed: Cluster) -> None:
    """Redis dies for longer than the TTL and returns empty: same brokers, same id, keys rebuilt."""
    before, found = formed.broker_pids(), formed.redis_dump()
    formed.redis_kill()
    never(lambda: formed.broker_pids() != before, TTL_SECONDS + 2, "a broker was touched")
    with formed.channel(1) as channel:
        channel.basic_publish("tasks.direct", "normal", b"without redis", mandatory=True)
    formed.redis_start()
    formed.await_members()
    wait_until(lambda: formed.redis_dump()["members"] == found["members"], PATIENCE_SECONDS, "everyone registers again")
    wait_until(lambda: formed.redis_dump()["master"] is not None, PATIENCE_SECONDS, "a master is named again")
    assert formed.broker_pids() == before
    with formed.channel(2) as channel:
        assert channel.basic_get("tasks.normal", auto_ack=True)[2] == b"without redis"


@pytest.mark.slow
@pytest.mark.alone
def test_an_emptied_redis_soon_names_members_and_master_again(formed: Cluster) -> None:
    with formed.redis() as client:
        client.flushall()
    wait_until(lambda: len(formed.redis_dump()["members"]) == 3, 15, "everyone registers again")
    wait_until(lambda: formed.redis_dump()["master"] is not None, TTL_SECONDS + 5, "a master is named again")


def test_c2_redis_flushed(formed: Cluster) -> None:
    """FLUSHALL: everyone registers again, the record is rebuilt with the same id, no broker is touched."""
    before, marker = formed.broker_pids(), formed.marker(1)
    with formed.redis() as client:
        client.flushall()
    wait_until(lambda: len(formed.redis_dump()["members"]) == 3, PATIENCE_SECONDS, "everyone registers again")
    wait_until(lambda: formed.redis_dump()["master"] is not None, PATIENCE_SECONDS, "a master is named again")
    formed.await_members()
    assert (formed.status(1) or {})["cluster_id"] == (marker or {})["cluster_id"]
    assert formed.broker_pids() == before


@pytest.mark.proves("S7")
def test_e5_a_paused_supervisor_is_only_marked(formed: Cluster) -> None:
    """A supervisor that hangs loses its heartbeat, but its broker is seen: it stays registered."""
    pid = formed.supervisor_pid(2)
    formed.pause_process(pid)
    try:
        wait_until(
            lambda: formed.name(2) not in formed.redis_dump()["heartbeats"], PATIENCE_SECONDS, "its heartbeat ends"
        )
        never(lambda: formed.name(2) not in formed.redis_dump()["members"], TTL_SECONDS, "it was taken out")
    finally:
        formed.resume_process(pid)
    formed.await_members()


@pytest.mark.slow
@pytest.mark.proves("S3")
def test_b3_all_down_in_order_and_up_without_redis(formed: Cluster) -> None:
    """All are stopped in order, Redis goes, all start: they serve without it, and register when it returns."""
    marker = formed.marker(1)
    formed.terminate()
    assert [formed.exit_code(number) for number in formed.numbers] == [0, 0, 0]
    formed.redis_kill()
    formed.start()
    wait_until(lambda: all(formed.amqp_is_open(number) for number in formed.numbers), PATIENCE_SECONDS, "all serve")
    wait_until(formed.is_united, PATIENCE_SECONDS, "they are one cluster")
    publish_confirmed(formed, 3, [b"no redis at all"])
    formed.redis_start()
    formed.await_members()
    assert {(formed.marker(n) or {})["cluster_id"] for n in formed.numbers} == {(marker or {})["cluster_id"]}
    with formed.channel(1) as channel:
        assert set(drain(channel, "tasks.normal")) == {b"no redis at all"}
