"""`convert` behind every exchange type that RabbitMQ ships, on a real broker and with an application's account."""

# ruff: noqa: F811 - fixtures
import itertools
from bisect import bisect
from decimal import Decimal
from hashlib import sha256

import pika
import pytest

from rmqcluster.broker.definitions.name_patterns import exactly, fits, sparing
from rmqcluster.broker.http import api_path
from rmqcluster.cluster.core.versions import is_older
from tests.operate.conversion.routing_rig import (
    member,  # noqa: F401 - a fixture
    vhost,  # noqa: F401 - a fixture
)
from tests.support.common import wait_until

pytestmark = pytest.mark.slow


def kinds_of(plan):
    concerns = [*plan["caveats"], *(caveat for queue in plan["queues"] for caveat in queue["caveats"])]
    return {(concern["queue"], concern["kind"]) for concern in concerns}


def test_every_key_stays_on_its_queue_behind_a_hash_ring(vhost):
    channel, queues = vhost.channel, ["c", "far", "a", "b", "unbound"]
    vhost.bind("ring", "x-consistent-hash", "c", key="3", auto_delete=True)
    vhost.bind("onward", "fanout", "far")
    channel.exchange_bind("onward", "ring", "2")
    vhost.bind("ring", "x-consistent-hash", "a", "unbound", "b", key="2", auto_delete=True)
    for queue in ("c", "unbound"):
        channel.queue_bind(queue, "ring", "1")  # a ring has only the first binding of a queue
    channel.queue_unbind("unbound", "ring", "2")  # and loses the queue with any of them
    before = vhost.routes("ring", queues)
    assert [queue for queue in queues if not before[queue]] == ["unbound"]

    vhost.convert("c")
    assert vhost.routes("ring", queues) == before
    vhost.convert("--all")
    assert vhost.routes("ring", queues) == before


def test_a_hash_ring_outlives_a_death_after_each_step_of_the_swap(vhost):
    vhost.bind("ring", "x-consistent-hash", "b", "a", "c", key="2")
    before = vhost.routes("ring", "abc")
    vhost.channel.queue_declare("loads the modules", durable=True)
    vhost.convert("loads the modules")
    swap = [
        'rmqcluster_queues:declare(R(queue, "helper"), Quorum)',
        'Pass("b", "helper")',
        'rabbit_amqqueue:delete(hd(rmqcluster_queues:lookup(R(queue, "b"))), false, false, <<"test">>)',
        'rmqcluster_queues:declare(R(queue, "b"), Quorum)',
        'Pass("helper", "b")',
    ]
    boot = """[rabbit_exchange_type_consistent_hash:add_binding(none, none, Binding)
        || Binding <- rabbit_binding:list_for_source(R(exchange, "ring"))]"""
    terms = f"""Quorum = [{{<<"x-queue-type">>, longstr, <<"quorum">>}}],
        Pass = fun(From, To) -> rmqcluster_bindings:hand_over(
            rabbit_binding:list_for_source_and_destination(R(exchange, "ring"), R(queue, From)), R(queue, To)) end,
        Entry = #{{<<"vhost">> => <<"{vhost.name}">>, <<"name">> => <<"b">>, <<"helper">> => <<"helper">>,
            <<"arguments">> => #{{<<"x-queue-type">> => <<"quorum">>}}}}"""

    for steps, boots in itertools.product(range(2, len(swap) + 1), (0, 1)):
        vhost.evaluate(", ".join([terms, *swap[:steps], *[boot] * boots, "rmqcluster_queues:repair(Entry)"]))

        assert vhost.routes("ring", "abc") == before, (steps, boots)


def test_a_history_is_neither_replayed_nor_forgotten(vhost):
    vhost.bind("news", "x-recent-history", "reader")
    for body in "123":
        vhost.channel.basic_publish("news", "", body)
    assert vhost.channel.basic_get("reader", True)[2] == b"1"

    vhost.convert("reader")

    vhost.channel.basic_publish("news", "", "4")
    assert vhost.take("reader") == list("234")
    vhost.bind("news", "x-recent-history", "newcomer")
    wait_until(lambda: vhost.channel.queue_declare("newcomer", passive=True).method.message_count == 4, 20, "a replay")
    vhost.channel.queue_delete("reader")
    assert [row["destination"] for row in vhost.api.rows(api_path("bindings", vhost.name)) if row["source"]] == [
        "newcomer"
    ]


def test_other_types_route_as_before_or_are_named(vhost):
    vhost.bind("modulus", "x-modulus-hash", "b", "a", "c")
    vhost.bind("random", "x-random", "lucky")
    vhost.bind("jms", "x-jms-topic")
    vhost.channel.queue_bind("lucky", "jms", "key-1", {"rjms_erlang_selector": "true."})
    vhost.evaluate('rabbit_registry:register(exchange, <<"x-odd">>, rabbit_exchange_type_fanout)')
    vhost.bind("odd", "x-odd", "lucky")
    modulus, others = vhost.routes("modulus", "abc"), [vhost.routes(name, ["lucky"]) for name in ("random", "jms")]

    named = kinds_of(vhost.convert("b", "lucky"))

    assert [vhost.routes(name, ["lucky"]) for name in ("random", "jms")] == others
    assert {queue for queue, kind in named if kind == "exchange_type"} == {"lucky"}
    is_same = vhost.routes("modulus", "abc") == modulus
    assert {queue for queue, kind in named if kind == "routing"} == (set() if is_same else set("abc"))


def test_a_queue_behind_a_local_random_exchange_stays_classic(vhost):
    if is_older(vhost.version, "4.0"):
        pytest.skip("x-local-random came with RabbitMQ 4.0")
    vhost.bind("near", "x-local-random", "rpc")
    assert [(row["queue"], row["kind"]) for row in vhost.plan("rpc")["refusals"]] == [("rpc", "exchange_type")]


def test_the_queue_limit_that_the_plan_asks_for_is_enough(vhost):
    vhost.bind("all", "fanout", "a", "b")
    limit = api_path("vhost-limits", vhost.name, "max-queues")
    vhost.api.send("PUT", limit, {"value": 3})
    [refusal] = vhost.plan("--all")["refusals"]
    assert (refusal["kind"], "raise it to 4" in refusal["fix"]) == ("queue_limit", True)

    vhost.api.send("PUT", limit, {"value": 4})
    assert len(vhost.convert("--all")["queues"]) == 2


def test_a_name_that_raft_has_already_is_refused(vhost):
    vhost.api.send("PUT", api_path("vhosts", f"{vhost.name}_eu"), {})
    quorum = {"durable": True, "arguments": {"x-queue-type": "quorum"}}
    vhost.api.send("PUT", api_path("queues", f"{vhost.name}_eu", "orders"), quorum)
    vhost.channel.queue_declare("eu_orders", durable=True)

    assert [row["kind"] for row in vhost.plan("--all")["refusals"]] == ["clash"]


def test_arguments_keep_their_types(vhost):
    arguments = {"void": None, "price": Decimal("19.90"), "x-max-length": 5, "nested": {"bytes": b"\xff"}}
    arguments |= {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "graves"}
    vhost.channel.queue_declare("-typed", durable=True, arguments=arguments)
    table = """{ok, Q} = rabbit_amqqueue:lookup(R(queue, "-typed")),
        lists:sort(lists:keydelete(<<"x-queue-type">>, 1, amqqueue:get_arguments(Q)))"""
    before = vhost.evaluate(table)

    named = kinds_of(vhost.convert("--", "-typed"))

    assert vhost.evaluate(table) == before
    vhost.channel.queue_declare("-typed", durable=True, arguments=arguments)
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="540"):
        vhost.channel.queue_delete("-typed", if_empty=True)
    assert ("-typed", "conditional_delete") in named


def test_rabbitmq_compiles_the_largest_patterns_that_fit(vhost):
    names = [sha256(b"%d" % number).hexdigest()[:20] + "-ü" for number in range(2000)]
    related = [f"billing.invoices.customer-{number:06}.retry" for number in range(2000)]
    patterns = [pattern for pattern, _ in exactly([*names[:100], "." * 255])]

    def largest(spared):
        too_many = bisect(range(2001), False, key=lambda count: not fits(sparing(".*", spared[:count]), vhost.version))
        assert too_many > (1000 if is_older(vhost.version, "4.2.6") else 30)
        return sparing(".*", spared[: too_many - 1])

    for pattern in (*patterns, largest(names), largest(related)):
        vhost.api.send("PUT", api_path("policies", vhost.name, "p"), {"pattern": pattern, "definition": {"expires": 9}})
        assert vhost.api.get(api_path("policies", vhost.name, "p"))["pattern"] == pattern
