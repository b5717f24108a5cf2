"""Each printed remedy is applied to a real broker, and has the effect that its text promises."""

import os
import re
import shlex
from contextlib import suppress
from dataclasses import replace

import pytest
from pika.exceptions import AMQPError

from rmqcluster.cluster.core.queues.delivery_limit import DELIVERY_LIMIT
from tests.cluster.workload.remedies_rig import (
    close,
    commands_of,
    policy_of,
    queues_of,
    rows_of,
    running_broker,
    said,
    warnings_of,
    with_queues,
)
from tests.cluster.workload.simulated_workload import MIB
from tests.support import other_protocols, workload_rig
from tests.support.common import PATIENCE_SECONDS, never, wait_until
from tests.support.workload_rig import PERSISTENT, VHOST

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(600),
    pytest.mark.xdist_group("remedies"),
    pytest.mark.skipif(os.geteuid() != 0, reason="mounting a small volume needs root"),
]
LARGE = b"x" * MIB
BACKLOG = 250  # more than 100 at the start of its made-up past
SEGMENTS = {"stream_max_segment_size_bytes": 5 * MIB}


@pytest.fixture(scope="module")
def shared_broker(needs_broker, needs_redis):
    with running_broker() as broker:
        yield broker


@pytest.fixture
def broker(shared_broker):
    with shared_broker.cleanup, shared_broker.apps:
        yield shared_broker


def eventually(condition, what):
    return wait_until(condition, PATIENCE_SECONDS, what)


# Alarms


def disk_warning(broker, name, is_complete=lambda queue: True, rate=0):
    """Returns the warning about the disk, as if this queue had grown by `rate` bytes a second."""
    sample = with_queues(broker.sample_with([name], is_complete), held_for_an_hour)
    [member] = sample.members
    footprints = tuple(replace(row, disk_rate=rate * (row.name == name)) for row in member.footprints)

    def sample_at(seconds_left):
        earlier = replace(member, footprints=footprints, disk_free=member.disk_free + rate * seconds_left)
        return replace(sample, members=(earlier,))

    warning = warnings_of("alarm", sample_at, 4)["disk"]
    assert warning.queues[0].name == name
    return warning


def held_for_an_hour(queue):
    holders = tuple(replace(holder, held_seconds=3600, silent_seconds=3600) for holder in queue.holders)
    return replace(queue, holders=holders)


def assert_stays_within_the_room(broker, stream):
    for _ in range(12):
        assert broker.publish(stream, 3, LARGE) == 3
        assert broker.free_bytes() > broker.disk_limit


@pytest.mark.parametrize(
    ("name", "settings"),
    [
        ("log", {}),
        ("log-with-argument", {"max_length_bytes": 58 * MIB, "policy": {"max-age": "7D"}}),
    ],
)
def test_a_streams_limit_ends_the_disk_alarm_for_good(broker, name, settings):
    broker.declare(name, "stream", **SEGMENTS, **settings)
    broker.publish(name, 62, LARGE)
    broker.leave_room(-8 * MIB)
    free_before = broker.free_bytes()
    warning = disk_warning(broker, name)

    broker.follow(*rows_of(warning))

    eventually(lambda: not broker.has_alarm(), "the alarm ends")
    promised = float(re.search(r"about ([\d.]+) MiB", said(warning))[1]) * MIB
    eventually(lambda: abs(broker.free_bytes() - free_before - promised) < MIB, "the promised bytes are freed")
    assert_stays_within_the_room(broker, name)
    assert policy_of(warning).items() > settings.get("policy", {}).items()


def test_a_streams_limit_lets_a_publisher_of_the_stream_protocol_go_on(broker):
    broker.declare("ticks", "stream", **SEGMENTS)
    publisher = broker.stream_client()
    for _ in range(124):
        publisher.publish("ticks", LARGE[: MIB // 2])
    broker.leave_room(-8 * MIB)

    broker.follow(*rows_of(disk_warning(broker, "ticks")))

    eventually(lambda: not broker.has_alarm(), "the alarm ends")
    for _ in range(72):
        publisher.publish("ticks", LARGE[: MIB // 2])
    assert eventually(lambda: broker.free_bytes() > broker.disk_limit, "the stream is within the room")


def test_a_streams_limit_prevents_an_alarm_that_is_forecast_and_deletes_nothing_yet(broker):
    broker.declare("journal", "stream", **SEGMENTS)
    broker.publish("journal", 22, LARGE)
    broker.leave_room(20 * MIB)
    free_before = broker.free_bytes()
    warning = disk_warning(broker, "journal", rate=50_000)

    broker.follow(*rows_of(warning))

    assert "frees nothing now" in said(warning)
    assert broker.free_bytes() < free_before + MIB
    assert_stays_within_the_room(broker, "journal")


def test_no_limit_is_suggested_for_a_stream_of_one_segment(broker):
    broker.declare("young", "stream")
    broker.publish("young", 30, LARGE)
    broker.leave_room(-8 * MIB)

    warning = disk_warning(broker, "young")

    assert policy_of(warning) is None
    assert "more disk space, or delete the stream" in said(warning)
    lowest = {"max-length-bytes": 1, "stream-max-segment-size-bytes": MIB}
    broker.apps.api("PUT", f"policies/{VHOST}/lowest", {"pattern": "^young$", "definition": lowest})
    never(lambda: not broker.has_alarm(), 2, "a limit frees the only segment")


@pytest.mark.parametrize(
    ("name", "kind", "size", "arguments"),
    [
        ("classic-backlog", "classic", MIB, {}),
        ("flushed-backlog", "quorum", MIB, {"delivery_limit": 5}),
        ("unflushed-backlog", "quorum", MIB // 4, {}),
    ],
)
def test_an_export_ends_the_disk_alarm(broker, name, kind, size, arguments):
    count = 70
    broker.flush_log()
    broker.declare(name, kind, **arguments)
    broker.publish(name, count, LARGE[:size])
    broker.leave_room(-8 * MIB)
    file = broker.cluster.demo.node_directory(1) / "backlog.jsonl"
    broker.cleanup.callback(file.unlink, missing_ok=True)
    warning = disk_warning(broker, name, lambda queue: queue.ready == count)

    export, *flush = commands_of(warning)
    broker.follow(export)
    if name == "unflushed-backlog":
        never(lambda: not broker.has_alarm(), 2, "the flush is not needed")
    broker.follow(*flush)

    eventually(lambda: not broker.has_alarm(), "the alarm ends")
    assert (len(file.read_text().splitlines()), broker.ready(name)) == (1 + count, 0)


def test_restarting_the_holder_of_an_old_message_frees_the_log(broker):
    if broker.is_4_3:
        pytest.skip("RabbitMQ 4.3 compacts the log")
    broker.flush_log()
    broker.declare("pinned", "quorum", messages=1)
    holder = broker.channel()
    assert holder.basic_get("pinned")[0]
    broker.apps.start("viewer", workload_rig.consumes, "pinned")
    broker.publish("pinned", 80, LARGE)
    broker.sample_with(["pinned"], lambda queue: queue.holders and queue.messages == 1)
    broker.leave_room(-8 * MIB)
    warning = disk_warning(broker, "pinned", lambda queue: queue.holders)
    assert said(warning).startswith("Restart the consumer that holds the old message")

    holder.connection.close()
    eventually(lambda: "pinned" not in queues_with_messages(broker), "the other consumer acknowledges it")
    broker.follow(*(step for step in commands_of(warning) if step.command != "top"))

    eventually(lambda: not broker.has_alarm(), "the alarm ends")


def queues_with_messages(broker):
    return [name for name, queue in queues_of(broker.sample_with([])).items() if queue.messages]


# Backlogs


def growing(sample, field="ready"):
    """Returns the sample's past, in which this count of each queue has grown by 145."""

    def earlier(queue, seconds_left):
        return replace(held_for_an_hour(queue), **{field: max(0, getattr(queue, field) - seconds_left // 7)})

    return lambda seconds_left: with_queues(sample, lambda queue: earlier(queue, seconds_left))


def test_a_length_limit_stops_the_growth_and_deletes_nothing(broker):
    dead_lettering = {"dead-letter-exchange": "", "dead-letter-routing-key": "refused"}
    refusing = {"overflow": "reject-publish"}
    settings = {
        "plain-classic": ("classic", {}),
        "plain-quorum": ("quorum", {}),
        "with-policy": ("quorum", {"policy": {"message-ttl": 3_600_000, "max-length": 100_000, **refusing}}),
        "with-argument": ("quorum", {"max_length": 100_000, **refusing}),
        "dead-lettering": ("classic", {"policy": {"overflow": "reject-publish-dlx", **dead_lettering}}),
        "limited": ("quorum", {"policy": {"max-length": 300, **refusing}}),
    }
    broker.declare("refused", "classic")
    for name, (kind, options) in settings.items():
        broker.declare(name, kind, **options)
        broker.fill(name, BACKLOG)
    warnings = warnings_of("backlog", growing(broker.sample_with(settings, lambda queue: queue.ready == BACKLOG)))

    broker.follow(*rows_of(*warnings.values()))

    assert policy_of(warnings["limited"]) is None
    assert policy_of(warnings["with-policy"])["message-ttl"] == 3_600_000
    for name in settings:
        limit = 300 if name == "limited" else policy_of(warnings[name])["max-length"]
        assert broker.ready(name) == BACKLOG, name
        broker.fill(name, limit - 5)
        confirmed = broker.publish(name, 25)
        assert 5 <= confirmed <= 8, name  # a quorum queue tells its publishers only once it is over the limit
        assert broker.ready(name) == limit - 5 + confirmed, name
    eventually(lambda: broker.ready("refused") == 20, "the refused messages are still dead-lettered")


def test_more_consumers_are_suggested_only_where_they_would_get_messages(broker):
    channel = broker.channel()
    channel.queue_declare("private", exclusive=True, arguments={"x-queue-type": "classic"})
    broker.declare("ordered", "quorum", single_active_consumer=True)
    broker.declare("shared", "quorum")
    channel.basic_qos(prefetch_count=1)
    names = ("private", "ordered", "shared")
    for name in names:
        channel.basic_consume(name, lambda *_: None)
        broker.publish(name, BACKLOG + 1)
    sample = broker.sample_with(names, lambda queue: queue.ready == BACKLOG and queue.consumers)

    warnings = warnings_of("backlog", growing(sample))

    assert [name for name in names if "more consumers" in said(warnings[name])] == ["shared"]
    for name in ("ordered", "shared"):
        broker.apps.start(f"second-of-{name}", workload_rig.consumes, name)
    eventually(lambda: broker.ready("shared") == 0, "a second consumer works it off")
    assert broker.ready("ordered") == BACKLOG


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_a_backlog_that_consumers_hold_needs_a_prefetch_limit_and_no_length_limit(broker, kind):
    name = f"greedy-{kind}"
    broker.declare(name, kind, max_length=50, overflow="reject-publish")
    broker.channel().basic_consume(name, lambda *_: None)
    assert broker.publish(name, BACKLOG) == BACKLOG
    sample = broker.sample_with([name], lambda queue: queue.unacknowledged == BACKLOG)

    warning = warnings_of("backlog", growing(sample, "unacknowledged"))[name]

    assert policy_of(warning) is None
    assert "prefetch limit" in said(warning)


def test_the_policies_of_two_warnings_both_take_effect_and_a_mark_silences_one(broker):
    broker.declare("both", "quorum")
    broker.fill("both", BACKLOG + 1)
    assert broker.channel().basic_get("both")[0]
    past = growing(broker.sample_with(["both"], lambda queue: queue.holders and queue.ready == BACKLOG))
    backlog = warnings_of("backlog", past)["both"]
    unacknowledged = warnings_of("unacknowledged", past)["both"]

    broker.follow(backlog.remedy[-2], *rows_of(backlog, unacknowledged))

    sample = broker.sample_with(["both"], lambda queue: queue.holders)
    [policy] = [policy for policy in sample.policies if policy.name == queues_of(sample)["both"].policy]
    assert policy.definition == policy_of(backlog) | policy_of(unacknowledged)
    assert [bool(warnings_of(kind, growing(sample))) for kind in ("backlog", "unacknowledged")] == [False, True]


# Consumers that acknowledge nothing


def subscribe(broker, consumer, name):
    """Starts a consumer that takes a message and holds it. Returns what to close to end it."""
    if consumer == "mqtt":
        return broker.peer("mqtt", client="holder", is_clean=False)
    if consumer == "stomp":
        return broker.peer("stomp", name)
    if consumer == "amqp10":
        peer = broker.peer("amqp10", f"/queues/{name}")
        other_protocols.amqp10_receive(peer)
        return peer
    channel = broker.channel()
    if consumer == "get":
        assert channel.basic_get(name)[0]
    else:
        channel.basic_consume(name, lambda *_: None)
    return channel.connection


def test_a_restart_or_a_consumer_timeout_takes_the_messages_back(broker):
    names = {consumer: f"held-by-{consumer}" for consumer in ("consume", "get", "stomp", "amqp10")}
    for name in names.values():
        broker.declare(name, "quorum", messages=1)
    names["mqtt"] = f"mqtt-subscription-holder{broker.cluster.demo.node(1).plugin_ports['mqtt.listeners.tcp']}qos1"
    holders = {consumer: subscribe(broker, consumer, name) for consumer, name in names.items()}
    broker.delete_later(names["mqtt"])
    broker.channel().basic_publish("amq.topic", "rooms", b"work", PERSISTENT)
    sample = with_queues(broker.sample_with(names.values(), lambda queue: queue.holders), held_for_an_hour)
    warnings = warnings_of("unacknowledged", lambda _: sample, 1, patience=0.003)
    timed = [consumer for consumer, name in names.items() if policy_of(warnings[name])]

    def returned():
        return [consumer for consumer, name in names.items() if broker.ready(name)]

    broker.follow(*rows_of(*warnings.values()))

    if broker.is_4_3:
        assert all("only consumers that subscribe afterwards" in said(warning) for warning in warnings.values())
        never(returned, 4, "the timeout reaches an earlier consumer")
    else:
        assert timed == ["consume", "get", "stomp"]
        eventually(lambda: returned() == ["stomp"], "the timeout takes the message back")
        never(lambda: returned() != ["stomp"], 2, "a client that hangs gives its message back")
        answering = [holders["consume"], holders["get"]]
        eventually(lambda: answer_broker(answering) or returned() == timed, "the others return theirs as they answer")
    for holder in holders.values():
        close(holder)
    eventually(lambda: returned() == list(names), "a restart returns the messages")
    if broker.is_4_3:
        before = queues_of(broker.sample_with(names.values(), lambda queue: queue.ready and queue.deliveries))
        for consumer, name in names.items():
            subscribe(broker, consumer, name)
        broker.sample_with(
            names.values(), lambda queue: queue.ready and queue.deliveries > before[queue.name].deliveries
        )


def answer_broker(connections):
    for connection in connections:
        with suppress(AMQPError):
            connection.process_data_events(0)


def test_a_restart_that_deletes_the_queue_is_announced(broker):
    channel = broker.channel()
    flags = {
        "lasting": {"durable": True},
        "own": {"exclusive": True},
        "passing": {"durable": True, "auto_delete": True},
    }
    for name, options in flags.items():
        channel.queue_declare(name, arguments={"x-queue-type": "classic"}, **options)
        channel.basic_consume(name, lambda *_: None)
        broker.publish(name, 1)
    broker.delete_later("lasting")
    sample = with_queues(broker.sample_with(flags, lambda queue: queue.holders and queue.consumers), held_for_an_hour)
    warnings = warnings_of("unacknowledged", lambda _: sample, 1)

    channel.connection.close()

    announced = [name for name in flags if "deletes this queue" in said(warnings[name])]
    eventually(lambda: [name for name in flags if not broker.has_queue(name)] == announced, "those queues are deleted")
    assert announced == ["own", "passing"]
    eventually(lambda: broker.ready("lasting") == 1, "the other has its message again")


def test_a_shovel_that_holds_messages_needs_its_destination(broker):
    inside = f"amqp:///{VHOST}"
    outside = f"amqp://shop:{workload_rig.PASSWORD}@127.0.0.1:{broker.apps.member.amqp_port}/{VHOST}"
    sources = {"inside": ("amqp091", inside), "outside": ("amqp091", outside)}
    broker.declare("destination", "quorum")
    for name in sources:
        broker.declare(name, "quorum")
        broker.publish(name, 3)
    broker.leave_room(-50 * MIB)
    for name, (protocol, uri) in sources.items():
        shovel = {"src-protocol": protocol, "src-uri": uri, "src-queue": name, "src-predeclared": True}
        shovel |= {"dest-uri": outside, "dest-queue": "destination", "dest-predeclared": True}
        broker.apps.api("PUT", f"parameters/shovel/{VHOST}/{name}", {"value": shovel})
        broker.cleanup.callback(broker.apps.api, "DELETE", f"parameters/shovel/{VHOST}/{name}")
    sample = with_queues(broker.sample_with(sources, lambda queue: queue.holders), held_for_an_hour)
    warnings = warnings_of("unacknowledged", lambda _: sample, 1)

    assert all("has no alarm" in said(warnings[name]) and not policy_of(warnings[name]) for name in sources)
    broker.restore_room()
    eventually(lambda: broker.ready("destination") == 6, "the messages arrive")


# Messages that keep coming back


def nacks(channel, queue):
    for method, _, _ in channel.consume(queue, inactivity_timeout=0.2):
        if method:
            channel.basic_nack(method.delivery_tag)
        yield 0.01


def gets_and_rejects(channel, queue):
    while True:
        if method := channel.basic_get(queue)[0]:
            channel.basic_reject(method.delivery_tag)
        yield 0.01


def rejects(channel, queue):
    return workload_rig.consumes(channel, queue, 0.002, fails=workload_rig.is_poison)


def release(peer, delivery_ids):
    for delivery_id in delivery_ids:
        peer.expect(other_protocols.AMQP_TRANSFER)
        other_protocols.amqp10_release(peer, delivery_id)


def nack_in_stomp(peer):
    """Returns the message that the peer has, or is about to get."""
    peer.expect(b"poison")
    peer.send(b"NACK\nid:%s\n\n\0" % re.search(rb"\nack:(.*)\n", peer.heard)[1])


def looping(sample):
    """Returns the sample's past, in which the same messages kept coming back."""

    def earlier(queue, seconds_left):
        return replace(queue, deliveries=queue.deliveries + seconds_left, redeliver_rate=1, lowest_moves=3)

    return lambda seconds_left: with_queues(sample, lambda queue: earlier(queue, seconds_left))


def test_a_delivery_limit_ends_a_running_loop_and_loses_nothing(broker):
    programs = {"rejected": rejects, "got": gets_and_rejects, "nacked": nacks}
    names = [*programs, "released", "stomped"]
    for name in names:
        broker.declare(name, "quorum", messages=1, delivery_limit=DELIVERY_LIMIT)
    for name, program in programs.items():
        broker.apps.start(f"returner-of-{name}", program, name)
    amqp10 = subscribe(broker, "amqp10", "released")
    stomp = subscribe(broker, "stomp", "stomped")
    release(amqp10, range(25))
    for _ in range(25):
        nack_in_stomp(stomp)
    warnings = warnings_of("redelivery", looping(broker.sample_with(names, lambda queue: queue.deliveries > 21)), 5)

    broker.follow(*rows_of(*warnings.values()))
    release(amqp10, [25])
    nack_in_stomp(stomp)

    ended = ["rejected", "got"] if broker.is_4_3 else names

    def dead_lettered():
        return [name for name in names if broker.ready(f"{name}.dead") == 1]

    eventually(lambda: dead_lettered() == ended, "the messages are in their dead-letter queues")
    never(lambda: dead_lettered() != ended, 1, "a return counts although the remedy says that it does not")
    assert all(("are not counted" in said(warning)) == broker.is_4_3 for warning in warnings.values())


def test_the_plan_to_convert_a_looping_classic_queue_can_be_shown(broker):
    broker.declare("classic-loop", "classic", messages=1)
    warning = warnings_of("redelivery", looping(broker.sample_with(["classic-loop"])), 5)["classic-loop"]

    [step] = commands_of(warning)

    assert "classic-loop" in broker.cluster.ask(1, *shlex.split(step.command))
