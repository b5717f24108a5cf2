"""What the plan of a migration says that applications will notice."""

import re

import pytest

from tests.operate.migration.plan_builder import binding, exchange, named, permission, plan, policy, queue, types


@pytest.mark.parametrize(
    ("old", "kind", "arguments", "limit", "deliveries"),
    [
        ("4.2.5", "quorum", {}, None, 20),
        ("4.2.5", "quorum", {"x-delivery-limit": -1}, None, None),
        ("4.2.5", "quorum", {"x-delivery-limit": 0}, None, 0),
        ("4.2.5", "quorum", {"x-delivery-limit": 9}, 2, 2),
        ("4.2.5", "classic", {}, 2, None),
        ("3.13.7", "quorum", {}, None, None),
    ],
)
def test_the_forwarder_knows_the_delivery_limit_at_the_source(old, kind, arguments, limit, deliveries):
    policies = [policy("limit", ".*", {"delivery-limit": limit})] if limit else []

    planned = plan(queue("work", kind, arguments=arguments), old=old, policies=policies)

    assert planned.routes["shop"]["work"].deliveries == deliveries
    assert named(planned, "length_limit") == ({"work"} if deliveries in (0, 2) else set())


@pytest.mark.parametrize(
    ("exchange_type", "concern"),
    [
        ("x-consistent-hash", "routing"),
        ("x-modulus-hash", "routing"),
        ("x-recent-history", "exchange_type"),
        ("x-home-made", "exchange_type"),
        ("x-delayed-message", "plugin"),
    ],
)
def test_each_queue_behind_an_exchange_with_a_state_is_named(exchange_type, concern):
    exchanges = [exchange("in", exchange_type), exchange("next")]
    bindings = [binding("in", "a"), binding("in", "next", "exchange"), binding("next", "b"), binding("amq.topic", "c")]

    planned = plan(*map(queue, "abc"), exchanges=exchanges, bindings=bindings, types=[exchange_type])

    assert named(planned, concern) == {"a", "b"}


def test_a_ring_is_bound_in_the_order_of_a_restart_and_one_queue_keeps_its_keys():
    def ring(*names):
        sections = {"exchanges": [exchange("in", "x-consistent-hash")], "bindings": [binding("in", n) for n in names]}
        return plan(*map(queue, names), types=["x-consistent-hash"], **sections)

    assert [(row["destination"], row["table"]) for row in ring("b", "a").additions["bindings"]] == [
        ("a", ""),
        ("b", ""),
    ]
    assert named(ring("a"), "routing") == set()


def test_a_queue_of_a_local_random_exchange_stays_classic():
    sections = {"exchanges": [exchange("in", "x-local-random")], "bindings": [binding("in", "a")]}

    assert types(plan(queue("a"), queue("b"), types=["x-local-random"], **sections)) == {"a": "classic", "b": "quorum"}


def test_the_return_exchange_is_named_with_whom_it_refuses():
    sections = {"exchanges": [exchange("in")], "bindings": [binding("in", "a")]}

    planned = plan(queue("a"), queue("b"), permissions=[permission("ada") | {"write": "^in$"}], **sections)

    assert [len(renamings(planned, name)) for name in "ab"] == [2, 1]
    assert re.search(r"in\.return-\w+\..*refused for ada", "\n".join(planned.lines()))


def test_what_a_quorum_queue_does_differently_is_named_for_the_converted_ones():
    assert named(plan(queue("a"), queue("b", "quorum")), "conditional_delete") == {"a"}


@pytest.mark.parametrize(
    ("overflow", "own_policy", "length"),
    [
        ("reject-publish", {}, 6),
        ("drop-head", {}, 5),
        ("reject-publish", {"max-length": 5, "overflow": "drop-head"}, 5),
    ],
)
def test_a_full_quorum_queue_that_refuses_takes_the_one_message_above_its_limit(overflow, own_policy, length):
    policies = [policy("bounded", "^a", {"max-length": 5, "overflow": overflow})]
    here = {"policies": [policy("own", "^a", own_policy)] if own_policy else []}

    assert plan(queue("a", "quorum"), policies=policies, here=here).routes["shop"]["a"].max_length == length


def test_a_policy_of_this_cluster_is_named_and_drops_nothing_that_is_forwarded():
    planned = plan(queue("a"), queue("b"), here={"policies": [policy("short", "^a", {"max-length": 2})]})

    assert [route.max_length for route in planned.routes["shop"].values()] == [2, None]
    assert [note.queue for note in planned.caveats if note.kind == "policy"] == ["a"]


def test_what_forwarding_changes_is_named_also_for_an_empty_queue():
    empty = {"messages_ready": 0, "messages_unacknowledged": 0}

    planned = plan(queue("a", "quorum", **empty), queue("b", "quorum", arguments={"x-dead-letter-exchange": ""}))

    assert [named(planned, kind) for kind in ("ttl", "redelivered", "priorities")] == [{"a", "b"}] * 3
    assert named(planned, "delivery_count") == {"b"}


def renamings(planned, name):
    [migrated] = (queue for queue in planned.queues if queue.name == name)
    return [caveat.what for caveat in migrated.caveats if caveat.kind == "exchange_name"]


def test_a_return_exchange_is_named_for_each_forwarded_queue_even_without_a_binding():
    planned = plan(queue("a"), queue("b", "quorum"), queue("log", "stream"))

    assert named(planned, "exchange_name") == {"a", "b"}
    [words] = renamings(planned, "a")
    assert "CC or BCC" in words
    assert renamings(planned, "b") == [words]


@pytest.mark.parametrize(
    ("write", "consequence"), [(r"^amq\.default$", "refused for ada"), ("^shop", "fits the write permission of ada")]
)
def test_the_accounts_are_named_for_the_return_exchange_of_the_default_one(write, consequence):
    planned = plan(queue("shop.orders"), permissions=[permission("ada") | {"write": write}])

    assert re.search(rf"CC or BCC.*shop\.orders\.default-return-.*{consequence}", renamings(planned, "shop.orders")[1])


@pytest.mark.parametrize("bindings", [[], [binding("shop", "orders")]], ids=["unbound", "bound"])
def test_an_account_that_a_return_exchange_lets_past_the_bindings_is_named(bindings):
    rights = {"prefix": "^shop", "exact": "^shop$", "all": ".*", "default": r"^(shop|amq\.default)", "reader": ""}
    rights["rmqcluster-migration-01020304"] = "^shop"
    sections = {"exchanges": [exchange("shop"), exchange("other")], "bindings": bindings}
    sections["permissions"] = [permission(user) | {"write": write} for user, write in rights.items()]

    [note] = (note for note in plan(queue("orders"), **sections).caveats if note.kind == "exchange_name")

    assert note.vhost == "shop"
    assert note.what.startswith("the account prefix may write to the return exchanges of shop. ")
    assert "exchange_name" not in [note.kind for note in plan(queue("orders", "stream"), **sections).caveats]
