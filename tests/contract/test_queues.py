"""The state of classic and quorum queues, the choice of a type, and what the inspection and the meter read."""

import time

import pika
import pytest
from pika import BasicProperties
from pika.exceptions import ChannelClosedByBroker

from rmqcluster.broker.node import mover
from rmqcluster.broker.workload.sampler import Sampler
from tests.contract.broker import USER, VHOST, fill, receive

pytestmark = [pytest.mark.release, pytest.mark.xdist_group("contract")]
HOUR_MS = 3_600_000
KEEPS_DEAD_LETTERS = {
    "x-dead-letter-exchange": "nowhere",
    "x-dead-letter-strategy": "at-least-once",
    "x-overflow": "reject-publish",
}
# As the hook would declare a queue, if this broker had no STOMP plugin.
ADAPTED = KEEPS_DEAD_LETTERS | {
    "x-queue-type": "quorum",
    "x-rmqcluster-untyped": True,
    "x-rmqcluster-added": ["x-dead-letter-strategy", "x-overflow"],
}
COUNTS_AND_KILOBYTES = """in_queue(Q, fun(State) ->
    #{lanes := Lanes, irregular := Others, ready := Ready, total := Total} = rmqcluster_fifo:messages(State),
    Messages = lists:append([Back ++ Front || {_, Back, Front} <- Lanes] ++ Others),
    [Ready, Total, length(lists:usort([rmqcluster_fifo:index(M) || M <- Messages])),
     lists:usort([rmqcluster_fifo:body_bytes(M) div 1000 || M <- Messages])] end)"""


def test_a_quorum_queue_shows_its_ready_held_returned_and_dead_messages(broker):
    with broker.channel() as channel:
        fill(channel, "mixed", "quorum", 5, KEEPS_DEAD_LETTERS, size=3000)
        fill(channel, "mixed", "quorum", 2, KEEPS_DEAD_LETTERS, size=3000, priority=9)
        dead, returned, _ = (channel.basic_get("mixed")[0].delivery_tag for _ in range(3))
        channel.basic_reject(dead, requeue=False)
        channel.basic_reject(returned, requeue=True)

        broker.await_value([4, 7, 7, [3]], COUNTS_AND_KILOBYTES, Q="mixed")


def test_a_quorum_queue_shows_a_message_that_is_not_due_yet(broker):
    with broker.channel() as channel:
        fill(
            channel,
            "delayed",
            "quorum",
            1,
            size=3000,
            headers={"x-opt-delivery-time": round(1000 * time.time()) + HOUR_MS},
        )

    assert broker.value(COUNTS_AND_KILOBYTES, Q="delayed")[1:] == [1, 1, [3]]


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_a_queue_shows_its_consumers_and_when_its_messages_expire(broker, kind):
    code = """#{held := Held, ready := Ready, users := Users} = rmqcluster_survey:sample(queue(Q)),
              [[Ms div 600000 || {_, Ms} <- Held], lists:usort([Ms div 600000 || Ms <- Ready]),
               [rmqcluster_survey:is_stoppable(User) || User <- Users]]"""
    with broker.channel() as channel:
        fill(channel, f"expiring_{kind}", kind, 3, {"x-message-ttl": HOUR_MS - 1000})
        receive(channel, f"expiring_{kind}", 2)

        assert broker.value(code, Q=f"expiring_{kind}") == [[5, 5], [5], [True]]


@pytest.mark.parametrize(("source", "target"), [("classic", "quorum"), ("quorum", "classic")])
def test_messages_move_between_queues_inside_the_broker(broker, source, target):
    with broker.channel() as channel:
        fill(channel, f"from_{source}", source, 3, message_id="kept")
        fill(channel, f"to_{target}", target)

        moved = mover.MoveSlice.of(broker.ctl.read_json(mover.expression(VHOST, f"from_{source}", f"to_{target}", 3)))

        assert (moved.messages, moved.stop_code) == (3, None)
        assert [(properties.message_id, body) for _, properties, body in receive(channel, f"to_{target}", 3)] == [
            ("kept", f"message {number}".encode()) for number in range(3)
        ]


def test_a_boot_step_can_choose_the_type_of_a_declared_queue(broker):
    with broker.channel() as channel:
        fill(channel, "was_classic", "classic")
        channel.queue_declare("was_classic", durable=True)
        channel.queue_declare("by_priority", durable=True, arguments={"x-max-priority": 255})
        channel.queue_declare("plain", durable=True)

    assert broker.value("[amqqueue:get_type(queue(Q)) || Q <- Qs]", Qs=["was_classic", "by_priority", "plain"]) == [
        "rabbit_classic_queue",
        "rabbit_classic_queue",
        "rabbit_quorum_queue",
    ]


def test_a_quorum_queue_keeps_an_argument_that_it_does_not_know(broker):
    with broker.channel() as channel:
        channel.queue_declare("untyped", durable=True)
        fill(channel, "typed", "quorum")

    marked = broker.value("rmqcluster_untyped:names()")
    assert [VHOST, "untyped"] in marked
    assert [VHOST, "typed"] not in marked


@pytest.fixture
def adapting(broker):
    if not broker.value("rmqcluster_priorities:is_supported()"):
        pytest.skip("only the quorum queues of RabbitMQ 4.3 and later are adapted")
    return broker


def test_a_message_can_have_another_priority_inside_the_broker(adapting):
    with adapting.channel() as channel:
        channel.queue_declare("ranked", durable=True, arguments={"x-max-priority": 3})
        for priority in (None, 0, 1, 3, 9):
            channel.basic_publish("", "ranked", b"", BasicProperties(priority=priority))

        assert [channel.basic_get("ranked")[1].priority for _ in range(5)] == [3, 9, 1, None, 0]


def test_a_running_stomp_plugin_can_be_noticed(adapting):
    with adapting.channel() as channel:
        channel.queue_declare("beside_stomp", durable=True, arguments={"x-dead-letter-exchange": "none"})

    assert adapting.value("length(rmqcluster_untyped:added(queue(Q)))", Q="beside_stomp") == 0


def test_a_dead_letter_without_a_route_can_be_taken_from_its_worker(adapting):
    held = "in_queue(Q, fun(State) -> [rabbit_fifo:query_messages_total(State)] end)"
    with adapting.channel() as channel:
        channel.queue_declare("swept", durable=True, arguments=ADAPTED | {"x-message-ttl": 0})
        channel.basic_publish("", "swept", b"")

    assert adapting.value("length(rmqcluster_untyped:added(queue(Q)))", Q="swept") == 2
    adapting.await_value([0], held, Q="swept")


def test_a_queue_can_be_changed_before_a_policy_reaches_it(adapting):
    code = """ok = rabbit_policy:set(VHost, Q, Q, [{<<"max-length">>, 1}], 0, <<"queues">>, <<>>),
              #{config := #{overflow_strategy := Overflow}} = in_queue(Q, fun rabbit_fifo:overview/1),
              [length(rmqcluster_untyped:added(queue(Q))), Overflow]"""
    with adapting.channel() as channel:
        channel.queue_declare("prepared", durable=True, arguments=ADAPTED)

    assert adapting.value(code, VHost=VHOST, Q="prepared") == [0, "drop_head"]


def test_a_quorum_queue_has_an_empty_log_only_until_it_has_started(broker):
    code = """[rmqcluster_creation:has_empty_log(Server) || Server <- [server(Q), {not_started, node()}]]
              ++ [rmqcluster_ra:counter(element(1, server(Q)), last_index, 0) > 0]"""
    with broker.channel() as channel:
        fill(channel, "started", "quorum")

    assert broker.value(code, Q="started") == [False, True, True]


def test_the_answer_to_a_commit_can_be_held_back_and_turned_into_an_error(broker):
    with broker.channel() as channel:
        fill(channel, "full", "quorum", 2, {"x-max-length": 1, "x-overflow": "reject-publish"})
        fill(channel, "roomy", "quorum")
        transactional = channel.connection.channel()
        transactional.tx_select()
        transactional.basic_publish("", "roomy", b"")
        transactional.tx_commit()
        transactional.basic_publish("", "full", b"")

        with pytest.raises(ChannelClosedByBroker, match="partial tx completion"):
            transactional.tx_commit()


def test_a_subscription_for_no_message_counts_as_a_use_of_a_quorum_queue(broker):
    latest_time = "rmqcluster_fifo:idle_since(server(Q), 5000)"
    with broker.channel() as channel:
        fill(channel, "postponed", "quorum", 1, {"x-expires": HOUR_MS})
        before = broker.value(latest_time, Q="postponed")

        broker.value("rmqcluster_expiry:postpone(queue(Q))", Q="postponed")

        broker.shows(True, lambda: broker.value(latest_time, Q="postponed") > before)
        method, _, _ = channel.basic_get("postponed")
        assert not method.redelivered


def test_a_quorum_queue_shows_the_argument_of_an_exclusive_consumer(broker):
    with broker.channel() as channel:
        channel.queue_declare("guarded", durable=True)
        channel.basic_consume("guarded", print, exclusive=True)

        with pytest.raises(ChannelClosedByBroker, match="in exclusive use"):
            channel.connection.channel().basic_consume("guarded", print)


def test_a_command_of_low_priority_follows_a_channel_s_messages_and_is_acknowledged(broker):
    with broker.channel() as channel:
        channel.queue_declare("conditional", durable=True)
        unconfirmed = channel.connection.channel()
        unconfirmed.basic_publish("", "conditional", b"")
        with pytest.raises(ChannelClosedByBroker, match="not empty"):
            unconfirmed.queue_delete("conditional", if_empty=True)

        channel.queue_purge("conditional")
        channel.queue_delete("conditional", if_empty=True, if_unused=True)


def test_policies_can_be_matched_against_a_queue_of_either_type_that_does_not_exist(broker):
    code = """Policy = [{vhost, VHost}, {name, <<"p">>}, {pattern, <<".*">>}, {'apply-to', <<"queues">>}, {priority, 0},
                        {definition, [{<<"queue-mode">>, <<"lazy">>}, {<<"max-length">>, 5}]}],
              Queue = rmqcluster_untyped:record(name(<<"absent">>), [], rabbit_quorum_queue),
              tuple_to_list(rmqcluster_untyped:correction(Queue, [Policy]))"""

    assert broker.value(code, VHost=VHOST) == [0, {"max-length": 5}]


def test_a_feature_flag_tells_whether_global_qos_is_permitted(broker):
    assert broker.value(
        "rmqcluster_prefetch:permits_global_qos() =:= rabbit_deprecated_features:is_permitted(global_qos)"
    )


def test_the_prefetch_of_a_running_consumer_can_be_changed(broker):
    held = "in_queue(Q, fun(State) -> [map_size(Held) || {_, _, Held} <- rmqcluster_fifo:consumers(State)] end)"
    with broker.channel() as channel:
        fill(channel, "prefetched", "quorum", 5)
        channel.basic_qos(prefetch_count=1, global_qos=True)
        channel.basic_consume("prefetched", print)
        broker.await_value([1], held, Q="prefetched")

        channel.basic_qos(prefetch_count=3, global_qos=True)

        broker.await_value([3], held, Q="prefetched")


@pytest.mark.parametrize("kind", ["classic", "quorum", "stream"])
def test_the_inspection_finds_the_leader_replicas_and_messages_of_a_queue(broker, kind):
    def inspected():
        queues = broker.ctl.replicas.look().queues
        return [(queue.kind, queue.leader, queue.online, queue.messages) for queue in queues if queue.name == name]

    name = f"inspected_{kind}"
    with broker.channel() as channel:
        fill(channel, name, kind, 3)

    broker.shows([(kind, broker.node, set() if kind == "classic" else {broker.node}, 3)], inspected)


def test_the_inspection_finds_every_part_of_a_sound_broker_working(broker):
    with broker.channel() as channel:
        fill(channel, "weighed", "quorum", 3)

    report = broker.ctl.replicas.queues(with_disks=True)

    assert (report.members, report.running) == ({broker.node}, {broker.node})
    assert (report.down_parts, report.without_type_choice, report.unlisted) == ((), frozenset(), frozenset())
    assert report.repair_tries is not None


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_the_meter_finds_who_holds_the_messages_of_a_queue(broker, kind):
    def metered():
        return [
            (
                queue.ready,
                queue.consumers,
                [(held.client.account, held.messages) for held in queue.holders if held.client],
            )
            for queue in Sampler(broker.ctl.read_json, broker.node).take(weigh_queues=False).queues
            if queue.name == f"metered_{kind}" and queue.head_expires
        ]

    with broker.channel() as channel:
        fill(channel, f"metered_{kind}", kind, 5, {"x-dead-letter-exchange": "nowhere"}, expiration=str(HOUR_MS))
        receive(channel, f"metered_{kind}", 2)

        broker.shows([(3, 1, [(USER, 2)])], metered)


def test_the_meter_finds_a_broker_s_resources_and_its_clients_rates(broker):
    def metered():
        channel.basic_publish("", "rated", b"", pika.BasicProperties(delivery_mode=2))
        sample = Sampler(broker.ctl.read_json, broker.node).take(weigh_queues=True)
        [member] = sample.members
        unknown = [
            name for name in ("disk_free", "memory_used", "log_bytes", "descriptors") if not getattr(member, name)
        ]
        weighed = any(footprint.disk_bytes for footprint in member.footprints or ())
        return member.unread, unknown, weighed, [client.account for client in sample.clients if client.publish_rate]

    with broker.channel() as channel:
        fill(channel, "rated", "quorum")

        broker.shows((frozenset(), [], True, [USER]), metered)
