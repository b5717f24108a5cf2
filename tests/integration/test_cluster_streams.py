"""A stream is whole for the consumers of every member when the cluster says so."""

import itertools
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.clusters.cluster import Cluster
from tests.support.common import PATIENCE_SECONDS, never, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

BODIES = [b"%04d" % number * 250 for number in range(600)]
SMALL_SEGMENTS = {"x-queue-type": "stream", "x-stream-max-segment-size-bytes": 100_000}
ROOMY = SMALL_SEGMENTS | {"x-max-length-bytes": 10_000_000}
WATCHED_SECONDS = 20.0  # longer than a fault has to last for its repair


@pytest.fixture
def cluster(formed: Cluster) -> Iterator[Cluster]:
    formed.heal()
    yield formed
    formed.heal()
    with formed.channel(1) as channel:
        for name in ("gap", "intact", "twice", "rejoined"):
            channel.queue_delete(name)


def fill(cluster: Cluster, stream: str, arguments: dict[str, object]) -> None:
    with cluster.channel(1) as channel:
        channel.queue_declare(stream, durable=True, arguments=arguments)
        for body in BODIES:
            channel.basic_publish("", stream, body)

    def is_everywhere() -> bool:
        newest = (segments(cluster, number, stream)[-1:] for number in cluster.numbers)
        return all(files and BODIES[-1] in files[0].read_bytes() for files in newest)

    wait_until(is_everywhere, PATIENCE_SECONDS, "every replica has all messages")


def segments(cluster: Cluster, number: int, stream: str) -> list[Path]:
    return sorted(cluster.mnesia(number).glob(f"{cluster.name(number)}/stream/*_{stream}_*/*.segment"))


def delete(segment: Path) -> None:
    segment.unlink()
    segment.with_suffix(".index").unlink()


def read(cluster: Cluster, number: int, stream: str) -> list[bytes]:
    """One consumer, which is not tried again."""
    with cluster.channel(number) as channel:
        channel.basic_qos(prefetch_count=len(BODIES))
        deliveries = channel.consume(stream, arguments={"x-stream-offset": "first"}, inactivity_timeout=20)
        bodies = (body for _, _, body in itertools.islice(deliveries, len(BODIES)))
        return list(itertools.takewhile(bool, bodies))


def await_healthy(cluster: Cluster) -> None:
    wait_until(lambda: (cluster.status(1) or {}).get("verdict") == "healthy", PATIENCE_SECONDS, "it is healthy")


def await_done(cluster: Cluster, words: str) -> str:
    ends = wait_until(lambda: [text for text in cluster.history("done") if words in text], PATIENCE_SECONDS, words)
    return ends[-1]


@pytest.mark.proves("R2")
def test_a_replica_with_a_gap_is_rebuilt_and_nothing_else(cluster: Cluster) -> None:
    fill(cluster, "gap", ROOMY)
    fill(cluster, "intact", SMALL_SEGMENTS)
    cluster.kill(3)
    delete(segments(cluster, 3, "gap")[2])
    remaining = {segment.name: segment.read_bytes() for segment in segments(cluster, 3, "gap")}
    segments(cluster, 3, "intact")[-1].write_bytes(b"")  # as after a power cut
    cluster.start(3)

    kept = await_done(cluster, "has a new replica").partition(" are kept in ")[2]
    await_healthy(cluster)
    assert read(cluster, 3, "gap") == BODIES
    assert read(cluster, 3, "intact") == BODIES
    assert {segment.name: segment.read_bytes() for segment in Path(kept).glob("*.segment")} == remaining
    assert len([text for text in cluster.history("operation") if text.startswith(("replace", "rebuild"))]) == 1


@pytest.mark.proves("R6")
def test_two_damaged_replicas_are_left_to_the_operator(cluster: Cluster) -> None:
    """The first of them is damaged under its running broker, so that no check before a boot has seen it."""
    fill(cluster, "twice", SMALL_SEGMENTS)
    delete(segments(cluster, 2, "twice")[1])
    cluster.kill(3)
    delete(segments(cluster, 3, "twice")[3])
    cluster.start(3)
    refusal = f"the copy on {cluster.name(2)} may have a gap too"
    wait_until(lambda: any(refusal in text for text in cluster.history("failed")), PATIENCE_SECONDS, refusal)

    cluster.kill(2)
    cluster.start(2)
    held = "another one is damaged too"
    wait_until(lambda: held in json.dumps(cluster.status(1)), PATIENCE_SECONDS, held)
    print(cluster.cli(1, "status").stdout)
    never(lambda: any(cluster.mnesia(2).glob("*/kept-replicas/*/*_twice_*")), WATCHED_SECONDS, "it was rebuilt")

    cluster.ask(1, "pause")
    for number in (2, 3):
        cluster.ctl(1, "delete_replica", "--vhost", "/fog", "twice", cluster.name(number), tool="rabbitmq-streams")
    cluster.ask(1, "resume")
    wait_until(lambda: len({len(segments(cluster, n, "twice")) for n in (1, 2, 3)}) == 1, PATIENCE_SECONDS, "copies")
    await_healthy(cluster)
    assert [read(cluster, number, "twice") for number in (2, 3)] == [BODIES, BODIES]


def test_a_join_ends_only_when_its_member_serves_a_streams_consumers(cluster: Cluster) -> None:
    fill(cluster, "rejoined", SMALL_SEGMENTS)
    cluster.kill(3)
    cluster.wipe_disk(3)
    cluster.start(3)

    await_done(cluster, f"{cluster.name(3)} is a member and every queue has its replicas")
    assert read(cluster, 3, "rejoined") == BODIES
