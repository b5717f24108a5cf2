"""Backups with messages, on a real broker: what consumers get after a restore, and that they notice no backup."""

import json
import struct
import zlib
from contextlib import closing
from pathlib import Path

import pika
import pytest

from rmqcluster.access.broker_choice import evaluator, members_cookie
from rmqcluster.access.session import Session
from rmqcluster.backups.reading import cut, message_progress
from rmqcluster.backups.reading.message_progress import BatchOperator
from rmqcluster.backups.storing.files import archive
from rmqcluster.broker.erlang import as_json, json_answer
from rmqcluster.broker.http import api_path
from rmqcluster.broker.node.relay import Relay
from rmqcluster.errors import CommandFailed
from rmqcluster.operate.transfer.content import RawMessage
from rmqcluster.operate.transfer.link import RawLink
from tests.operate.transfer.transfer_rig import ODD, QUORUM, numbered
from tests.support.common import PATIENCE_SECONDS

pytestmark = pytest.mark.ci
STREAM = {"x-queue-type": "stream"}


@pytest.fixture(autouse=True)
def known_series(place):
    if place.is_older("4.2"):
        pytest.skip("messages are saved only from 4.2 on")


@pytest.fixture
def run(place, capsys):
    from rmqcluster.cli.main import run as run_command

    def call(*words, code=0):
        capsys.readouterr()
        exit_code = run_command(words)
        output = capsys.readouterr()
        assert exit_code == code, output.out + output.err
        return json.loads(output.out) if "--json" in words else output.out + output.err

    return call


def back_up(run, place, *more, code=0):
    words = ("backup", "b.zip", "--messages", "--vhost", place.vhost, "--only", "definitions", "--json")
    return run(*words, *more, code=code)


def evaluate(place, expression, queue):
    """`Q` is the queue."""
    session = Session()
    lookup = f"{{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r({as_json(place.vhost)}, queue, {as_json(queue)}))"
    call = json_answer(f"begin {lookup}, {expression} end")
    return evaluator(session, members_cookie(session))(session.settings.node, call, PATIENCE_SECONDS)


def publish_through_exchange(place, queues, messages):
    place.channel.exchange_declare("shop", "fanout", durable=True)
    for queue in queues:
        place.channel.queue_bind(queue, "shop")
    with closing(RawLink(place.servers, "test")) as link:
        channel = link.open_channel()
        for message in messages:
            link.publish(channel, b"shop", message)
        link.flush()
        place.await_count(queues[0], len(messages))


def stream_deliveries(place, name, count):
    with closing(RawLink(place.servers, "test")) as link:
        channel = link.open_channel()
        link.call(channel, pika.spec.Basic.Qos(0, count))
        link.call(channel, pika.spec.Basic.Consume(0, name, arguments={"x-stream-offset": "first"}))
        while len(link.deliveries) < count:
            assert link.wait(PATIENCE_SECONDS)
        return [delivery.message for delivery in link.deliveries]


def before_reading(monkeypatch, action):
    """Runs `action` once, when the queues are listed and marked."""
    read, actions = cut._Round._read, [action]

    def act_and_read(*arguments):
        while actions:
            actions.pop()()
        read(*arguments)

    monkeypatch.setattr(cut._Round, "_read", act_and_read)


def test_consumers_get_the_same_bytes_from_the_restored_queue_and_stream(place, run):
    for name, arguments in (("orders", QUORUM), ("twin", QUORUM), ("events", STREAM), ("bystander", QUORUM)):
        place.queue(name, arguments)
    place.queue("classic", {"x-queue-type": "classic"}, numbered(7))
    # A stream cannot store the decimal among the first one's headers.
    publish_through_exchange(place, ["orders", "twin"], ODD)
    place.mover.put("events", [*ODD[1:], *numbered(2500, 3000)])
    events = stream_deliveries(place, "events", 2502)

    report = back_up(run, place, code=1)  # for the classic queue's messages

    saved = {row["name"]: row["messages"] for row in report["saved_queues"]}
    assert saved == {"orders": 3, "twin": 3, "events": 2502, "bystander": 0}
    left_out = [row for row in report["left_out"] if row["vhost"] == place.vhost]
    assert [(row["name"], row["omission"], row["left_out"]) for row in left_out] == [("classic", "type", 7)]
    expected = place.as_delivered("twin")
    assert {message.exchange for message in expected} == {b"shop"}
    place.admin.send("DELETE", api_path("vhosts", place.vhost))

    output = run("restore", "b.zip", "--yes")

    assert "2,508 messages" in output
    assert "classic (7)" in output
    place.reconnect()
    assert place.as_delivered("orders") == expected
    assert stream_deliveries(place, "events", 2502) == events
    assert place.count("bystander") == 0, "the header CC has routed nothing"
    assert "rmqcluster_restore" not in str(place.admin.rows("/api/global-parameters"))


def test_streams_with_an_initial_offset_keep_their_offsets(place, run):
    if place.is_older("4.4"):
        pytest.skip("a stream begins at 0 before 4.4")
    for name, count in (("events", 3), ("empty", 0)):
        place.queue(name, STREAM | {"x-stream-initial-offset": 500}, numbered(count))
    events = stream_deliveries(place, "events", 3)
    back_up(run, place)
    place.channel.queue_delete("events")

    run("restore", "b.zip", "--yes")

    assert stream_deliveries(place, "events", 3) == events
    assert "3 messages" in run("messages", "export", "events", "events.jsonl", "--vhost", place.vhost)


def test_held_returned_and_dead_messages_are_saved_in_order_and_nobody_notices(place, run):
    dead_lettering = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
    place.queue("orders", QUORUM | dead_lettering | {"x-dead-letter-exchange": "nowhere"})
    for number in range(40):
        properties = pika.BasicProperties(delivery_mode=2, priority=9 if number % 7 == 6 else None)
        place.channel.basic_publish("", "orders", b"%d" % number, properties)
    holder = place.connection.channel()
    taken = [holder.basic_get("orders") for _ in range(10)]
    holder.basic_ack(taken[0][0].delivery_tag)
    holder.basic_reject(taken[1][0].delivery_tag, requeue=False)
    holder.basic_reject(taken[2][0].delivery_tag, requeue=True)
    place.await_count("orders", 31)

    back_up(run, place)

    for method, _, _ in taken[3:]:
        holder.basic_ack(method.delivery_tag)
    deliveries = [holder.basic_get("orders", auto_ack=True) for _ in range(31)]
    assert [method.redelivered for method, _, _ in deliveries] == [True] + [False] * 30
    with archive.opened(Path("b.zip")) as saved:
        records = b"".join(batch.records for batch in saved.batches())
    assert bodies(records) == [number for number in range(40) if number != int(taken[0][2])]


def bodies(records):
    numbers = []
    while records:
        size = int.from_bytes(records[1:5])
        record, records = records[5 : 5 + size], records[5 + size :]
        for _ in range(2):
            record = record[1 + record[0] :]
        numbers.append(int(record[4 + int.from_bytes(record[:4]) :]))
    return numbers


def test_a_dead_letter_that_moves_to_another_queue_meanwhile_is_saved_once(place, run, monkeypatch):
    place.queue("a.due", QUORUM, numbered(1))
    place.queue("b.waiting", QUORUM | {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "a.due"})
    place.channel.basic_publish("", "b.waiting", b"1")

    def let_it_die():
        place.channel.basic_publish("", "a.due", b"2")
        place.channel.basic_reject(place.channel.basic_get("b.waiting")[0].delivery_tag, requeue=False)
        place.await_count("a.due", 3)

    before_reading(monkeypatch, let_it_die)
    back_up(run, place)
    with archive.opened(Path("b.zip")) as saved:
        assert bodies(b"".join(batch.records for batch in saved.batches())) == [0, 1]


def test_a_queue_that_is_deleted_meanwhile_does_not_fail_the_backup(place, run, monkeypatch):
    place.queue("a", QUORUM, numbered(3000))
    place.queue("b", QUORUM, numbered(5))
    before_reading(monkeypatch, lambda: place.channel.queue_delete("a"))
    report = back_up(run, place)
    assert [row["messages"] for row in report["saved_queues"] if row["name"] == "b"] == [5]


def test_a_queue_with_messages_gets_more_only_when_asked_to(place, run):
    place.queue("orders", QUORUM | {"x-max-length": 5}, numbered(3))
    back_up(run, place)
    assert "--add" in run("restore", "b.zip", "--queue", "orders", code=1)
    assert "may DROP" in run("restore", "b.zip", "--queue", "orders", "--add", "--plan")
    assert place.numbers("orders") == [0, 1, 2]
    place.channel.basic_publish("", "orders", b"9")
    run("restore", "b.zip", "--queue", "orders", "--add")
    assert place.numbers("orders") == [9, 0, 1, 2]


def test_an_interrupted_restore_continues(place, run, monkeypatch):
    """Batches are written ahead of their confirms, so the queue needs more than are in flight at the interruption."""
    place.queue("orders", QUORUM, numbered(7000))
    back_up(run, place)
    place.channel.queue_purge("orders")

    def interrupt(_, messages):
        if messages > 2000:
            raise CommandFailed("the power has failed")

    with monkeypatch.context() as patch:
        patch.setattr(BatchOperator, "progress", interrupt)
        assert "run the same command again" in run("restore", "b.zip", "--queue", "orders", code=1)
    assert 2000 < place.count("orders") < 7000
    again = run("restore", "b.zip", "--queue", "orders", "--start-over", "--add", "--plan", "--json")
    assert again["messages"]["messages"] == 7000
    monkeypatch.setattr(message_progress, "REPORT_SECONDS", 0)
    output = run("restore", "b.zip", "--queue", "orders")
    assert "an interrupted restore" in output
    assert "\nrestored " in output
    assert place.numbers("orders") == list(range(7000))


AMQP_1_0 = """Sections = [{'v1_0.header', true, {ubyte, 6}, undefined, undefined, undefined},
    {'v1_0.application_properties', [{{utf8, <<"n">>}, {ushort, 7}}]},
    {'v1_0.amqp_value', {list, [{uuid, <<5:128>>}]}}],
    Payload = iolist_to_binary([amqp10_framing:encode_bin(Section) || Section <- Sections]),
    Message = mc:init(mc_amqp, Payload, #{x => <<"shop">>, rk => [<<"key">>]}),
    {ok, _, _} = rabbit_queue_type:deliver([Q], Message, #{}, stateless), true"""
AS_AMQP_1_0 = """{ok, {_, Message}} = ra:aux_command(amqqueue:get_pid(Q), {peek, 1}),
    base64:encode(iolist_to_binary(mc:protocol_state(mc:convert(mc_amqp, Message))))"""


def test_a_message_of_amqp_1_0_stays_in_that_protocol(place, run):
    place.queue("orders", QUORUM)
    evaluate(place, AMQP_1_0, "orders")
    place.await_count("orders", 1)
    back_up(run, place)
    run("restore", "b.zip", "--queue", "orders", "--into", "saved")
    assert evaluate(place, AS_AMQP_1_0, "saved") == evaluate(place, AS_AMQP_1_0, "orders")
    assert place.as_delivered("saved") == place.as_delivered("orders")


ENTRIES = """{ok, Log} = osiris:init_reader(amqqueue:get_pid(Q), first, {test, []}),
    Read = fun Again(Rest) -> case osiris_log:read_chunk_parsed(Rest) of
        {end_of_stream, _} -> []; {Entries, Next} -> Entries ++ Again(Next) end end,
    [[Offset, base64:encode(term_to_binary(Entry))] || {Offset, Entry} <- Read(Log)]"""


def test_a_stream_keeps_entries_that_are_compressed_or_not_amqp_and_its_filter_values(place, run):
    place.queue("events", STREAM)
    plain = struct.pack(">I", 1) + b"a" + struct.pack(">I", 1) + b"b"
    packed = ",".join(map(str, zlib.compress(plain, wbits=31)))
    writes = f'[<<"opaque">>, {{batch, 2, 1, 10, <<{packed}>>}}, <<"last">>]'
    evaluate(place, f"[osiris:write(amqqueue:get_pid(Q), Entry) || Entry <- {writes}]", "events")
    place.queue("filtered", STREAM)
    for value in ("red", "blue"):
        properties = pika.BasicProperties(headers={"x-stream-filter-value": value})
        place.channel.basic_publish("", "filtered", value, properties)

    assert back_up(run, place)["messages"] == 6

    run("restore", "b.zip", "--queue", "events", "--into", "saved")
    assert evaluate(place, ENTRIES, "saved") == evaluate(place, ENTRIES, "events")
    run("restore", "b.zip", "--queue", "filtered", "--into", "filtered.saved")
    place.channel.basic_qos(prefetch_count=10)
    arguments = {"x-stream-offset": "first", "x-stream-filter": "red"}
    deliveries = place.channel.consume("filtered.saved", arguments=arguments, inactivity_timeout=PATIENCE_SECONDS)
    assert next(deliveries)[2] == b"red"


def test_a_restore_waits_until_the_members_have_room(place, run, monkeypatch):
    place.queue("orders", QUORUM, [RawMessage(b"", b"orders", b"\0\0", b"0")])
    back_up(run, place)
    limit = evaluate(place, "rabbit_disk_monitor:get_disk_free_limit()", "orders")
    set_limit = "rabbit_disk_monitor:set_disk_free_limit({})"
    receive, waits = Relay.receive, []

    def receive_and_make_room(relay, seconds):
        packet = receive(relay, seconds)
        if (
            packet
            and b'"working"' in bytes(packet.data)
            and "saved" in str(place.admin.rows(api_path("queues", place.vhost)))
        ):
            waits.append(place.count("saved"))
            if len(waits) == 3:
                evaluate(place, set_limit.format(limit), "orders")
        return packet

    evaluate(place, set_limit.format("2 * rabbit_disk_monitor:get_disk_free()"), "orders")
    monkeypatch.setattr(Relay, "receive", receive_and_make_room)
    try:
        run("restore", "b.zip", "--queue", "orders", "--into", "saved")
    finally:
        evaluate(place, set_limit.format(limit), "orders")
        place.await_room()
    assert waits[:3] == [0, 0, 0]
    assert place.numbers("saved") == [0]
