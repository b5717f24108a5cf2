"""Cuts on a real broker: what each holds, how little it reads, and what happens to the queues in the middle of one."""

import json
import random
import time
from contextlib import closing
from dataclasses import replace

import pika
import pytest

from rmqcluster.backups.model.batches import Omission
from rmqcluster.backups.reading import cut, leader_reports
from rmqcluster.broker.erlang import as_json, json_answer
from rmqcluster.broker.http import api_path
from rmqcluster.cluster.core.versions import Feature
from tests.operate.transfer.transfer_rig import QUORUM, numbered
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.cuts import Cuts, change_a_byte

pytestmark = pytest.mark.ci
STREAM = {"x-queue-type": "stream"}
LONG = 4200  # more messages than a broker reads ahead


@pytest.fixture
def cuts(place):
    if place.is_older("4.2"):
        pytest.skip("messages are saved only from 4.2 on")
    with closing(Cuts(place.vhost)) as made:
        yield made


@pytest.fixture
def evaluate(place, cuts):
    with closing(Cuts(place.vhost)) as other:

        def call(queue, expression):
            """`Q` is the queue."""
            name = f"rabbit_misc:r({as_json(place.vhost)}, queue, {as_json(queue)})"
            text = f"begin {{ok, Q}} = rabbit_amqqueue:lookup({name}), {expression} end"
            return other.brokers.evaluate(json_answer(text))

        yield call


def publish(place, queue, numbers, **properties):
    for number in numbers:
        place.channel.basic_publish("", queue, b"%d" % number, pika.BasicProperties(**properties))


def move(place, source, target):
    method, _, body = place.channel.basic_get(source)
    place.channel.basic_publish("", target, body)
    place.channel.basic_ack(method.delivery_tag)
    place.count(source)


def roll_over(evaluate, queue):
    """Waits until the queue's log is in segments, and no longer in memory."""
    evaluate(queue, "rabbit_quorum_queue:wal_force_roll_over(node())")
    in_memory = "ra_mt:info(lists:keyfind(ra_mt, 1, tuple_to_list(map_get(log, element(3, element(2, State))))))"
    size = f"State = sys:get_state(amqqueue:get_pid(Q)), map_get(size, {in_memory})"
    wait_until(lambda: evaluate(queue, size) == 0, PATIENCE_SECONDS, "the log has left the memory")


def await_truncation(evaluate, queue, index):
    """Waits until the queue's log has lost the entry with this index."""
    read = f"ra_server:log_partial_read([{index}], element(3, element(2, sys:get_state(amqqueue:get_pid(Q)))))"
    expression = f"""ra:cast_aux_command(amqqueue:get_pid(Q), force_checkpoint),
        case catch ra_log_read_plan:execute({read}, undefined) of {{#{{{index} := _}}, _}} -> false; _ -> true end"""
    wait_until(lambda: evaluate(queue, expression), PATIENCE_SECONDS, "the log is truncated")


def test_a_cut_reads_only_what_is_new_and_still_there(place, cuts):
    place.queue("orders", QUORUM, numbered(LONG, 2000))
    place.queue("events", STREAM, numbered(50))
    place.queue("classic", {"x-queue-type": "classic"}, numbered(7))
    first = cuts.take().held
    assert cuts.numbers("orders") == list(range(LONG))
    assert (cuts["classic"].saved.omission, cuts["classic"].saved.left_out) == (Omission.TYPE, 7)

    assert cuts.take().held == first
    assert cuts.stored == 0

    for _ in range(2500):
        place.channel.basic_get("orders", auto_ack=True)
    publish(place, "orders", [LONG])
    publish(place, "events", [50])
    cuts.take()
    assert cuts.messages_read == 2
    assert cuts.numbers("orders") == list(range(2500, LONG + 1))
    assert first[place.vhost, "orders"].parts[0] not in cuts["orders"].parts
    assert [offset for offset, _, _ in cuts.entries("events")] == list(range(51))

    publish(place, "orders", [LONG + 1])
    place.channel.queue_purge("orders")
    assert cuts.take().numbers("orders") == []
    assert (cuts.stored, cuts["orders"].blobs) == (0, [])


@pytest.mark.parametrize("limit", [10**9, -1])
def test_each_cut_has_just_the_messages_of_a_queue_with_priorities_and_all_kinds_of_consumers(place, cuts, limit):
    policy = {"pattern": "^orders$", "apply-to": "queues", "definition": {"delivery-limit": limit}}
    place.admin.send("PUT", api_path("operator-policies", place.vhost, "limit"), policy)
    dead_lettering = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
    place.queue("orders", QUORUM | dead_lettering | {"x-dead-letter-exchange": "nowhere", "x-delivery-limit": limit})
    chance = random.Random(1)
    present, taken, serial = set(), [], 0
    for _ in range(60):
        for _ in range(chance.randrange(12)):
            publish(place, "orders", [serial], priority=chance.choice([None, None, 0, 7, 9]))
            present.add(serial)
            serial += 1
        deliveries = [place.channel.basic_get("orders") for _ in range(chance.randrange(14))]
        taken += [(method.delivery_tag, int(body)) for method, _, body in deliveries if method]
        chance.shuffle(taken)
        for _ in range(chance.randint(0, len(taken))):
            tag, number = taken.pop()
            if (fate := chance.randrange(8)) < 2:
                place.channel.basic_reject(tag, requeue=bool(fate))
            else:
                place.channel.basic_ack(tag)
                present.remove(number)
        # The queue applies acknowledgements a little later.
        wait_until(lambda: sorted(cuts.take().numbers("orders")) == sorted(present), PATIENCE_SECONDS, "the same")
        assert cuts.gaps() == {}
    assert len(cuts["orders"].parts) < 3 * leader_reports.MERGED_PARTS_MIN


def test_a_message_that_moves_between_the_listings_of_two_queues_is_saved(place, cuts):
    for name in ("a", "b", "c"):
        place.queue(name, QUORUM)
    cuts.take()

    def pass_through():
        publish(place, "a", [1])
        move(place, "a", "b")
        move(place, "b", "c")

    cuts.before("mark", pass_through)
    cuts.take()
    assert [cuts.numbers(name) for name in "abc"] == [[1], [1], [1]]
    cuts.take()
    assert [cuts.numbers(name) for name in "abc"] == [[], [], [1]]


def test_a_message_that_moves_into_a_queue_which_is_declared_meanwhile_is_saved(place, cuts):
    place.queue("a", QUORUM, numbered(1))
    cuts.before("list", lambda: (place.queue("b", QUORUM), move(place, "a", "b")))
    assert cuts.take().numbers("b") == [0]
    assert cuts.take().numbers("b") == [0]


def test_a_queue_that_is_declared_again_starts_over(place, cuts):
    def declare(numbers):
        for name, arguments in (("orders", QUORUM), ("events", STREAM)):
            place.channel.queue_delete(name)
            place.queue(name, arguments)
            publish(place, name, numbers)

    for numbers, step in (([1, 2], None), ([3, 4], None), ([5, 6, 7], "mark"), ([8, 9, 10, 11], "list")):
        cuts.before(step, lambda numbers=numbers: declare(numbers)) if step else declare(numbers)
        assert cuts.take().numbers("orders") == numbers
        assert [data[-1:] for _, _, data in cuts.entries("events")] == [b"%d" % (number % 10) for number in numbers]
        assert cuts.gaps() == {}


@pytest.mark.parametrize(
    ("arguments", "position", "value"),
    [(QUORUM, 0, "another layout"), (QUORUM, 1, 10**6), (QUORUM, 2, 0), (STREAM, 0, 10**6), (STREAM, 2, 0)],
)
def test_a_log_that_was_cut_back_or_has_other_entries_is_read_anew(place, cuts, arguments, position, value):
    place.queue("orders", arguments, numbered(5))
    held = cuts.take()["orders"]
    bookmark = json.loads(held.bookmark)
    bookmark[position] = value
    cuts.held[held.key] = replace(held, bookmark=json.dumps(bookmark))
    publish(place, "orders", [5])
    assert (cuts.take().messages_read, cuts["orders"].saved.messages) == (6, 6)


@pytest.mark.parametrize("step", ["list", "mark", "read"])
def test_a_queue_that_is_deleted_meanwhile_is_no_gap(place, cuts, step):
    place.queue("a", QUORUM, numbered(LONG))
    place.queue("b", QUORUM, numbered(2))
    cuts.before(step, lambda: place.channel.queue_delete("a"))
    assert cuts.take().numbers("b") == [0, 1]
    assert "a" not in cuts


@pytest.mark.parametrize("step", ["locate", "mark", "read"])
def test_a_cut_survives_the_end_of_its_erlang_vm(place, cuts, step):
    place.queue("orders", QUORUM, numbered(3))
    cuts.before(step, lambda: (cuts.brokers._relay._vm.kill(), cuts.brokers._relay._vm.wait()))
    assert (cuts.take().numbers("orders"), cuts.gaps()) == ([0, 1, 2], {})


def test_a_queue_that_a_members_cache_lacks_is_saved(place, cuts, evaluate):
    place.queue("orders", QUORUM, numbered(3))
    in_cache = """[Table] = [T || T <- ets:all(), ets:info(T, name) =:= rabbit_khepri_queue],
        sys:replace_state(ets:info(Table, owner), fun(State) -> ets:{}, State end), true"""
    keep = "persistent_term:put(test_queue, Q), "
    evaluate("orders", keep + in_cache.format("delete(Table, amqqueue:get_name(Q))"))
    try:
        assert (
            cuts.brokers.evaluate(
                json_answer("rabbit_amqqueue:exists(amqqueue:get_name(persistent_term:get(test_queue)))")
            )
            is False
        )
        assert cuts.take().numbers("orders") == [0, 1, 2]
    finally:
        cuts.brokers.evaluate(
            json_answer(f"begin {in_cache.format('insert(Table, persistent_term:get(test_queue))')} end")
        )


@pytest.mark.parametrize("rounds", [1, cut.ROUNDS_MAX])
def test_entries_that_leave_the_log_unread_cost_another_round_or_are_a_gap(place, cuts, evaluate, monkeypatch, rounds):
    monkeypatch.setattr(cut, "ROUNDS_MAX", rounds)
    place.queue("a", QUORUM, numbered(LONG, 20_000))
    place.queue("b", QUORUM)
    place.queue("kept", QUORUM, numbered(100))

    def consume_all_but_move_one():
        move(place, "a", "b")
        evaluate("a", "ra:cast_aux_command(amqqueue:get_pid(Q), force_checkpoint)")
        assert len(place.numbers("a")) == LONG - 1
        publish(place, "a", [LONG])
        await_truncation(evaluate, "a", 100)

    cuts.before("read", consume_all_but_move_one)
    cuts.take()
    assert cuts.numbers("kept") == list(range(100))
    if rounds == 1:
        assert cuts.gaps() == {"a": leader_reports.VANISHED}
        assert 0 not in cuts.numbers("a")
        cuts.take()
    assert (cuts.numbers("a"), cuts.numbers("b"), cuts.gaps()) == ([LONG], [0], {})


def test_a_message_that_moves_to_the_end_of_a_truncated_log_is_saved(place, cuts, evaluate):
    # Without a delivery limit, RabbitMQ 4.2 moves a returned message to its log's end.
    unlimited = {"pattern": "^orders$", "apply-to": "queues", "definition": {"delivery-limit": -1}}
    place.admin.send("PUT", api_path("operator-policies", place.vhost, "unlimited"), unlimited)
    place.queue("orders", QUORUM | {"x-delivery-limit": -1}, numbered(LONG, 20_000))

    def consume_all_but_return_three():
        returned = []
        for _ in range(LONG):
            method, _, body = place.channel.basic_get("orders")
            if int(body) in (200, 201, 399):
                returned.append(method.delivery_tag)
            else:
                place.channel.basic_ack(method.delivery_tag)
        evaluate("orders", "ra:cast_aux_command(amqqueue:get_pid(Q), force_checkpoint)")
        for tag in returned:
            place.channel.basic_nack(tag, requeue=True)
        place.await_count("orders", 3)
        publish(place, "orders", [LONG])
        await_truncation(evaluate, "orders", 150)

    cuts.before("read", consume_all_but_return_three)
    assert cuts.take().numbers("orders") == [200, 201, 399, LONG]
    assert cuts.gaps() == {}


def test_a_damaged_entry_is_a_gap_for_as_long_as_its_message_waits(place, cuts, evaluate):
    place.queue("orders", QUORUM)
    for body in (b"0", b"1        to be damaged", b"2"):
        place.channel.basic_publish("", "orders", body)
    roll_over(evaluate, "orders")
    assert change_a_byte(place.cluster.mnesia(1), b"to be damaged") == 1
    for expected in ([0, 2], [0, 2, 3]):
        assert cuts.take().numbers("orders") == expected
        assert (cuts["orders"].saved.omission, cuts["orders"].saved.left_out) == (Omission.FAILED, 1)
        publish(place, "orders", [3])
    place.channel.queue_purge("orders")
    assert cuts.take().gaps() == {}


@pytest.mark.parametrize("damaged", [0, 1, 2])
def test_a_damaged_chunk_of_a_stream_is_a_gap(place, cuts, damaged):
    place.queue("events", STREAM)
    bodies = [b"event %d of case %d" % (number, damaged) for number in range(3)]
    for body in bodies:
        place.channel.basic_publish("", "events", body)
    assert change_a_byte(place.cluster.mnesia(1), bodies[damaged]) == 1
    for count in (3, 3, 4):
        if count == 4:
            publish(place, "events", [3])
        cuts.take()
        assert [offset for offset, _, _ in cuts.entries("events")] == [n for n in range(count) if n != damaged]
        assert (cuts["events"].saved.omission, cuts["events"].saved.left_out) == (Omission.FAILED, 1)


def test_a_stream_is_saved_with_offsets_and_times_and_follows_its_retention(place, cuts, evaluate):
    place.queue("events", STREAM | {"x-max-length-bytes": 60_000, "x-stream-max-segment-size-bytes": 20_000})
    began_at = int(1000 * time.time())
    place.channel.basic_publish("", "events", b"first")
    evaluate("events", 'osiris:write_tracking(amqqueue:get_pid(Q), <<"reader">>, {offset, 0})')
    assert cuts.take()["events"].saved.stored_offsets == {"reader": 0}
    assert began_at <= cuts.entries("events")[0][1] <= 1000 * time.time()
    live = """{ok, Log} = osiris:init_reader(amqqueue:get_pid(Q), first, {test, []}),
        Read = fun Again(Rest) -> case osiris_log:read_chunk_parsed(Rest) of
            {end_of_stream, _} -> []; {Entries, Next} -> Entries ++ Again(Next) end end,
        [Offset || {Offset, _} <- Read(Log)]"""

    def is_saved_as_it_is():
        return [offset for offset, _, _ in cuts.take().entries("events")] == evaluate("events", live)

    for count in (30, 30, 7, 30, 200, 1):
        for _ in range(count):
            place.channel.basic_publish("", "events", bytes(1000))
        wait_until(is_saved_as_it_is, PATIENCE_SECONDS, "the retention has done its work")
        assert cuts.gaps() == {}
    assert cuts.entries("events")[0][0] > 200


def test_a_stream_with_an_initial_offset_is_saved_while_it_is_empty_and_afterwards(place, cuts):
    if place.is_older("4.4"):
        pytest.skip("a stream begins at 0 before 4.4")
    place.queue("events", STREAM | {"x-stream-initial-offset": 500})
    for offsets in ([], [], [500], [500, 501]):
        publish(place, "events", offsets[-1:])
        assert (cuts.take().gaps(), cuts.rounds) == ({}, 1)
        assert [offset for offset, _, _ in cuts.entries("events")] == offsets


def test_on_an_unknown_series_each_queue_is_a_gap(place, cuts, monkeypatch):
    place.queue("orders", QUORUM, numbered(3))
    monkeypatch.setattr(cut, "MESSAGE_BACKUPS", Feature("99.0.0", ()))
    saved = cuts.take()["orders"].saved
    assert (saved.omission, saved.messages, saved.left_out) == (Omission.FAILED, 0, 3)
    assert "does not know the internals of RabbitMQ 4." in saved.problem
