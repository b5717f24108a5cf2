"""Races in RabbitMQ's stream coordinator, which a partition causes by chance."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from rmqcluster.broker.erlang import as_json, function_in
from rmqcluster.client import Servers
from rmqcluster.client.ledger import Ledger, PublishOutcome
from rmqcluster.client.topology import through_any
from rmqcluster.cluster.core.remarks import Code
from tests.robustness.scene import Scene
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.drivers import traffic

FIND_LEADER = "{ok, _, {_, Node}} = ra:members({rabbit_stream_coordinator, node()}), Node."
READ_SECONDS = 30.0


def b18_a_streams_replica_starts_during_an_election(scene: Scene) -> None:
    _assert_repaired(scene, "start_replica_late.erl")


def b18_a_streams_writer_starts_during_an_election(scene: Scene) -> None:
    _assert_repaired(scene, "start_writer_late.erl")


def _assert_repaired(scene: Scene, race_file: str) -> None:
    """Cause the race under load. One repair has to follow, and the member that was struck serves the whole stream."""
    servers = scene.driver.servers()
    with _published_stream(servers) as ledger:
        [stream] = ledger.queues
        race = function_in(Path(__file__).parent / race_file)
        resource = f"rabbit_misc:r({as_json(servers.listed[0].vhost)}, queue, {as_json(stream)})"
        leader = _evaluate(scene, scene.nodes[0], FIND_LEADER)
        struck = _evaluate(scene, leader, f"{race}(element(2, rabbit_amqqueue:lookup({resource}))).")
        traffic.goes_on(ledger)

        def repair_outcomes() -> list[str]:
            return [event["kind"] for event in scene.seen.events(scene.began) if event["code"] == Code.REPAIR]

        assert wait_until(repair_outcomes, PATIENCE_SECONDS, "the monitor tries a repair") == ["done"]
        traffic.goes_on(ledger)
        ledger.stop()
        _assert_readable(servers.with_servers([servers.listed[scene.nodes.index(struck)]]), ledger)


def _evaluate(scene: Scene, node: str, expression: str) -> str:
    return scene.driver.rabbitmqctl(node, "eval", expression).strip().strip("'")


@contextmanager
def _published_stream(servers: Servers) -> Iterator[Ledger]:
    """Declare a stream, and publish to it through every member during the block."""
    ledger = Ledger(servers, queues=1, prefix="stream", between_seconds=traffic.SPARSE_SECONDS)
    [stream] = ledger.queues

    def declare(channel) -> None:
        channel.exchange_declare(ledger.exchange, durable=True)
        channel.queue_declare(stream, durable=True, arguments={"x-queue-type": "stream"})
        channel.queue_bind(stream, ledger.exchange, stream)

    through_any(servers, declare, "the stream cannot be declared")
    ledger.start()
    try:
        traffic.goes_on(ledger)
        yield ledger
    finally:
        ledger.stop()
    ledger.delete()


def _assert_readable(member: Servers, ledger: Ledger) -> None:
    """Read every confirmed message. A consumer gets them from the replica on its own member."""
    [stream] = ledger.queues
    unread = {message_id for message_id, outcome in ledger.published.items() if outcome is PublishOutcome.OK}

    def read(channel) -> None:
        channel.basic_qos(prefetch_count=500)
        deliveries = channel.consume(stream, arguments={"x-stream-offset": "first"}, inactivity_timeout=READ_SECONDS)
        while unread:
            method, properties, _ = next(deliveries)
            assert method, f"{len(unread)} confirmed messages are not in the stream"
            channel.basic_ack(method.delivery_tag)
            unread.discard(properties.message_id)

    through_any(member, read, "the stream cannot be read")
