"""A member that lost its disk gets back the replicas that fit, and streams wherever they are read."""

import json
import shutil
from pathlib import Path

import pytest
from pika.exceptions import ChannelClosedByBroker
from pika.spec import PRECONDITION_FAILED

from tests.support.clusters.cluster import PERSISTENT, Cluster
from tests.support.common import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
ACCOUNT, SECONDS = ("shop", "canary"), 240


@pytest.fixture(autouse=True)
def patient_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.support.clusters.cluster.COMMAND_SECONDS", SECONDS)


def fill(cluster: Cluster, **kinds: str) -> None:
    cluster.ctl(1, "add_user", *ACCOUNT)
    cluster.ctl(1, "set_permissions", "-p", "/fog", ACCOUNT[0], ".*", ".*", ".*")
    with cluster.channel(1, *ACCOUNT) as channel:
        for name, kind in kinds.items():
            channel.queue_declare(name, durable=True, arguments={"x-queue-type": kind})
            channel.basic_publish("", name, name.encode(), PERSISTENT)


def holders(cluster: Cluster, name: str) -> set[int]:
    rows = json.loads(cluster.ctl(1, "-q", "list_queues", "-p", "/fog", "name", "members", "--formatter", "json"))
    [members] = (row["members"] for row in rows if row["name"] == name)
    return {number for number in cluster.numbers if cluster.name(number) in members}


def first_message(cluster: Cluster, number: int, stream: str) -> bytes:
    """Waits for that member's replica, which RabbitMQ lists before it has started it."""

    def read() -> bytes | None:
        try:
            with cluster.channel(number, *ACCOUNT) as channel:
                channel.basic_qos(prefetch_count=1)
                return next(channel.consume(stream, arguments={"x-stream-offset": "first"}, inactivity_timeout=60))[2]
        except ChannelClosedByBroker as error:
            if error.reply_code != PRECONDITION_FAILED:
                raise
            return None

    return wait_until(read, SECONDS, f"member {number} delivers from {stream}")


def replace_disk(cluster: Cluster, number: int) -> str:
    """How its join ended."""
    cluster.kill(number)
    cluster.wipe_disk(number)
    before = len(cluster.history("done"))
    cluster.start(number)
    ended = f"{cluster.name(number)} is a member and"
    return wait_until(
        lambda: next((text for text in cluster.history("done")[before:] if ended in text), ""), SECONDS, "it joins"
    )


def healthy(cluster: Cluster) -> None:
    wait_until(lambda: (cluster.status(1) or {}).get("verdict") == "healthy", SECONDS, "the cluster is healthy")


def directories(cluster: Cluster, number: int) -> list[Path]:
    """Of the replicas of `log` and `bulky`. That of a quorum queue has a random name."""
    volume = cluster.mnesia(number)
    quorum = [file.parent for file in volume.glob("*/quorum/**/config") if b"fog_bulky" in file.read_bytes()]
    return [*volume.glob("*/stream/*_log_*"), *quorum]


def inflate(directory: Path) -> Path:
    """A sparse file makes a replica look larger than the whole disk, and takes none of it."""
    with (directory / "ballast").open("wb") as ballast:
        ballast.truncate(shutil.disk_usage(directory).total)
    return directory / "ballast"


def test_replicas_wait_for_room_and_a_policy_keeps_a_stream_small(make_cluster) -> None:
    cluster = make_cluster(3)
    cluster.form()
    fill(cluster, bulky="quorum", log="stream", slim="stream")
    healthy(cluster)
    wait_until(lambda: [len(directories(cluster, number)) for number in (1, 2)] == [2, 2], 30, "the replicas exist")
    ballast = [inflate(directory) for number in (1, 2) for directory in directories(cluster, number)]

    assert "some replicas are withheld" in replace_disk(cluster, 3)
    cluster.ask(1, "rebalance", "--replicas", "--yes")
    assert [holders(cluster, name) for name in ("bulky", "log", "slim")] == [{1, 2}, {1, 2}, {1, 2, 3}]
    assert any("no replica was added to /fog bulky, /fog log" in text for text in cluster.history("done"))
    advice = ("replicas of 2 queues WITHHELD", f"free disk space on {cluster.name(3)}")
    wait_until(lambda: all(words in str(cluster.status(1)) for words in advice), SECONDS, "the status says so")
    assert "WITHHELD" in cluster.cli(1, "status").stdout

    cluster.ctl(1, "set_policy", "-p", "/fog", "--priority", "99", "slim", "^slim$", '{"initial-cluster-size": 2}')
    cluster.ctl(1, "eval", f"""rabbit_stream_queue:delete_replica(<<"/fog">>, <<"slim">>, '{cluster.name(3)}').""")
    for file in ballast:
        file.unlink()
    healthy(cluster)
    cluster.ask(1, "rebalance", "--replicas", "--yes")
    assert [holders(cluster, name) for name in ("bulky", "log", "slim")] == [{1, 2, 3}, {1, 2, 3}, {1, 2}]
    assert first_message(cluster, 3, "log") == b"log"


def test_one_of_five_gets_its_stream_back(make_cluster) -> None:
    cluster = make_cluster(5)
    cluster.form()
    fill(cluster, log="stream")
    healthy(cluster)

    assert "every queue has its replicas" in replace_disk(cluster, 5)
    assert holders(cluster, "log") == {1, 2, 3, 4, 5}
    assert first_message(cluster, 5, "log") == b"log"
