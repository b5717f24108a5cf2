"""One real broker: what its queues do at their length limit, and the recovery of a queue that has no replica left."""

from collections.abc import Iterator
from contextlib import suppress

import pytest
from pika.exceptions import NackError

from rmqcluster.broker.erlang import as_json, json_call
from rmqcluster.broker.replicas import inspection
from rmqcluster.broker.workload.sampler import Sampler
from tests.broker.replicas.upkeep_rig import USER, channel, declare
from tests.support.broker_rig import Rig, rigs
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.xdist_group("queues")]

LIMIT = 2
# The queue's type, the overflow of its argument and of its policy, and whether it refuses publishers at its limit.
OVERFLOWS = [
    ("quorum", None, None, False),
    ("quorum", "reject-publish", None, True),
    ("quorum", "reject-publish-dlx", None, False),
    ("quorum", "reject-publish", "drop-head", False),
    ("quorum", "reject-publish", "reject-publish-dlx", False),
    ("quorum", "drop-head", "reject-publish", True),
    ("classic", None, None, False),
    ("classic", None, "reject-publish", True),
    ("classic", "reject-publish-dlx", None, True),
    ("classic", "reject-publish", "drop-head", True),
    ("classic", "drop-head", "reject-publish", False),
]
# Gives each queue whose name ends in "_OVERFLOW" a policy with that overflow.
SET_POLICIES = """(fun() ->
    [ok = rabbit_policy:set(<<"/fog">>, Overflow, <<"_", Overflow/binary, "$">>, [{<<"overflow">>, Overflow}], 0,
        <<"queues">>, <<"t">>) || Overflow <- [<<"drop-head">>, <<"reject-publish">>, <<"reject-publish-dlx">>]],
    null end)"""
# Stops or deletes a queue's replica, and makes its record name other nodes.
STRAND = """(fun(QueueName, End, NodeNames) ->
    [First | _] = Nodes = [binary_to_atom(NodeName) || NodeName <- NodeNames],
    Name = rabbit_misc:r(<<"/fog">>, queue, QueueName),
    {ok, Queue} = rabbit_amqqueue:lookup(Name),
    {RaName, _} = Server = amqqueue:get_pid(Queue),
    ok = apply(ra, binary_to_atom(End), [quorum_queues, Server]),
    State = maps:update_with(nodes, fun(#{}) -> maps:from_keys(Nodes, <<"uid">>); (_) -> Nodes end,
        amqqueue:get_type_state(Queue)),
    Stranded = amqqueue:set_pid(amqqueue:set_type_state(Queue, State), {RaName, First}),
    rabbit_amqqueue:update(Name, fun(_) -> Stranded end),
    null end)"""


@pytest.fixture(scope="module")
def rig(needs_broker: None) -> Iterator[Rig]:
    with rigs() as [broker]:
        broker.start_ready()
        broker.ctl.run("rabbitmqctl", "eval", USER, deadline_seconds=PATIENCE_SECONDS)
        yield broker


def test_the_inspection_and_the_meter_know_which_queues_refuse_publishers(rig: Rig) -> None:
    rig.ctl.eval_json(json_call(SET_POLICIES))
    expected = {}
    refusing = set()
    for kind, argument, policy, refuses in OVERFLOWS:
        name = f"{kind}_{argument}_{policy}"
        expected[name] = refuses
        with channel(rig) as publisher, suppress(NackError):
            declare(publisher, name, kind, {"x-max-length": LIMIT} | ({"x-overflow": argument} if argument else {}))
            refusing.add(name)
            for _ in range(10 * LIMIT):
                publisher.basic_publish("", name, b"")
            refusing.remove(name)
    assert {name: name in refusing for name in expected} == expected

    def metered() -> dict[str, bool]:
        sample = Sampler(rig.ctl.read_json, rig.settings.node).take(weigh_queues=False)
        refuses = {queue.name: not queue.drops_head for queue in sample.queues if queue.name in expected}
        return refuses if len(refuses) == len(expected) else {}

    queues = rig.ctl.replicas.queues().queues
    inspected = {queue.name: queue.limit == LIMIT for queue in queues if queue.name in expected}
    assert (inspected, wait_until(metered, PATIENCE_SECONDS, "a sample of all queues")) == (expected, expected)


def test_the_meter_reads_the_state_of_a_quorum_queue(rig: Rig) -> None:
    def metered() -> bool:
        sample = Sampler(rig.ctl.read_json, rig.settings.node).take(weigh_queues=False)
        return [
            ([held.messages for held in queue.holders], queue.deliveries, queue.held_dead_letters, queue.head_expires)
            for queue in sample.queues
            if queue.name == "probed"
        ] == [([2], 1, 1, True)]

    holding = {"x-dead-letter-exchange": "nowhere", "x-dead-letter-strategy": "at-least-once"}
    with channel(rig) as client:
        declare(client, "probed", "quorum", holding | {"x-overflow": "reject-publish", "x-message-ttl": 600_000})
        for _ in range(4):
            client.basic_publish("", "probed", b"")
        client.basic_qos(prefetch_count=2)
        deliveries = client.consume("probed", inactivity_timeout=PATIENCE_SECONDS)
        dead, returned = (next(deliveries)[0].delivery_tag for _ in range(2))
        client.basic_reject(dead, requeue=False)
        client.basic_reject(returned, requeue=True)

        wait_until(metered, PATIENCE_SECONDS, "two held messages, a redelivery, a dead letter and an expiry are seen")
        client.queue_delete("probed")


def test_what_a_delay_queue_delivers_is_no_dead_letter(rig: Rig) -> None:
    senders = {
        "by_ttl": {"x-message-ttl": 1000},
        "by_expiration": {"x-expires": 600_000},
        "consumed": {"x-message-ttl": 1000},
        "rejecting": {},
    }
    with channel(rig) as client:
        for name, arguments in senders.items():
            route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"after_{name}"}
            declare(client, name, "classic", arguments | route)
            declare(client, f"after_{name}", "quorum")
        client.basic_consume("consumed", print)
        collecting = {queue.name for queue in rig.ctl.replicas.queues().queues if queue.dead_letters}

    assert collecting == {"after_consumed", "after_rejecting"}


def test_the_inspection_knows_which_queues_stay_classic(rig: Rig) -> None:
    staying = {
        "expires": {"x-expires": 600_000},
        "priorities": {"x-max-priority": 40},
        "overflows": {"x-overflow": "reject-publish-dlx"},
        "mqtt-subscription-a": {},
    }
    convertible = {"plain": {}, "lazy": {"x-queue-mode": "lazy"}, "limited": {"x-overflow": "reject-publish"}}
    with channel(rig) as client:
        for name, arguments in (staying | convertible).items():
            declare(client, name, "classic", arguments)
    found = {queue.name for queue in rig.ctl.replicas.queues().queues if queue.stays_classic}

    assert found & {*staying, *convertible} == staying.keys()


def test_the_inspection_before_a_stop_leaves_out_only_classic_queues(rig: Rig) -> None:
    def inspected(expression: str) -> dict[str, object]:
        report = inspection.parse(rig.ctl.read_json(expression, deadline_seconds=PATIENCE_SECONDS), rig.settings.node)
        return {queue.name: queue for queue in report.queues if queue.name in kinds}

    kinds = {"classic", "quorum", "stream"}
    with channel(rig) as client:
        for kind in kinds:
            declare(client, kind, kind)

    def agree() -> bool:
        full = inspected(inspection.EXPRESSION)
        return full == {"classic": full.get("classic"), **inspected(inspection.REPLICAS_ONLY)}

    wait_until(agree, PATIENCE_SECONDS, "equal reports")
    assert inspected(inspection.EXPRESSION).keys() == kinds
    assert inspected(inspection.REPLICAS_ONLY).keys() == {"quorum", "stream"}
    with channel(rig) as client:
        for kind in kinds:
            client.queue_delete(kind)


def test_recovery_deletes_a_queue_whose_replicas_were_all_on_lost_members(rig: Rig) -> None:
    lost = ["lost1@localhost", "lost2@localhost"]
    with channel(rig) as client:
        declare(client, "stranded", "quorum")
        declare(client, "kept", "quorum")
        client.basic_publish("", "kept", b"precious")
    rig.ctl.eval_json(json_call(STRAND, as_json("stranded"), as_json("force_delete_server"), as_json(lost)))

    assert rig.ctl.recovery.unlisted_replicas() == ()
    assert rig.ctl.recovery.settle(frozenset(lost)) == ()

    assert "stranded" not in {queue.name for queue in rig.ctl.replicas.queues().queues}
    with channel(rig) as client:
        assert client.basic_get("kept", auto_ack=True)[2] == b"precious"
        declare(client, "stranded", "quorum")
        client.basic_publish("", "stranded", b"")


def test_recovery_keeps_a_replica_that_the_queues_record_does_not_name_yet(rig: Rig) -> None:
    lost = ["lost1@localhost", "lost2@localhost"]
    with channel(rig) as client:
        declare(client, "growing", "quorum")
        client.basic_publish("", "growing", b"precious")
    rig.ctl.eval_json(json_call(STRAND, as_json("growing"), as_json("stop_server"), as_json(lost)))

    assert rig.ctl.recovery.unlisted_replicas() == ("/fog growing",)
    rig.ctl.recovery.settle(frozenset(lost))

    def replicas() -> list[frozenset[str]]:
        return [queue.members for queue in rig.ctl.replicas.queues().queues if queue.name == "growing" and queue.leader]

    assert wait_until(replicas, PATIENCE_SECONDS, "the queue has a leader") == [{rig.settings.node}]
    with channel(rig) as client:
        assert client.basic_get("growing", auto_ack=True)[2] == b"precious"
