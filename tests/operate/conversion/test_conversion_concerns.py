"""What the plan of a conversion names and refuses, by queue."""

import cProfile
import pstats
import shlex
from hashlib import sha256

import pytest

from rmqcluster.operate.conversion.facts import ConversionFacts, MemberFacts, VhostFacts
from rmqcluster.operate.conversion.planner import decide
from tests.support.builders.conversion_builder import (
    DLX,
    GIB,
    OURS,
    QUORUM,
    for_quorum,
    kinds,
    of_all,
    of_named,
    policy,
    queue,
)

OF_EVERY_QUORUM_QUEUE = {"conditional_delete", "delivery_count", "requeue_order", "transient", "prefetch"}


def exchange(name, kind, **more):
    return {"name": name, "type": kind, **more}


def binding(source, destination, kind="queue", **more):
    return {"source": source, "destination": destination, "destination_type": kind, "key": "", **more}


def named(plan, kind):
    concerns = [*plan.caveats, *(caveat for converted in plan.queues for caveat in converted.caveats)]
    return sorted(concern.queue for concern in concerns if concern.kind == kind)


@pytest.mark.parametrize(
    ("version", "more"),
    [
        ("3.13.7", {"global_qos"}),
        ("4.2.5", {"global_qos", "priorities"}),
        ("4.3.5", {"consumer_timeout"}),
    ],
)
def test_what_a_quorum_queue_does_differently_is_said_by_queue_and_in_no_general_note(version, more):
    plan = of_all(queue(), version=version)

    assert {caveat.kind for caveat in plan.queues[0].caveats} == OF_EVERY_QUORUM_QUEUE | {"exclusive_consumer"} | more
    assert "if-empty or if-unused" in str(plan)
    assert plan.caveats == ()
    assert "temporary account" not in str(plan)


@pytest.mark.parametrize(
    ("row", "kind"),
    [
        (queue(messages=1), "ttl"),
        (queue(messages=1), "redelivered"),
        (queue(arguments={"x-single-active-consumer": True}), "single_active_consumer"),
        (queue(arguments={"x-max-length": 5, "x-overflow": "reject-publish"}), "overflow"),
    ],
)
def test_a_difference_is_named_only_for_the_queues_that_have_it(row, kind):
    assert named(of_all(row, queue("other", {"x-max-length": 5})), kind) == ["q"]


def test_a_sentence_is_printed_once_for_a_hundred_queues():
    names = [f"queue-{number}" for number in range(100)]
    lines = of_all(*map(queue, names), queue("busy", messages=1)).lines()
    changes = "\n".join(lines[lines.index("What changes:") :])

    assert changes.count("if-empty") == 1
    assert changes.count("\n") < 30
    assert all(name in changes for name in names)
    assert "  v busy:\n    a waiting message's own expiration starts again" in changes


@pytest.mark.parametrize(
    ("source", "bound", "kind"),
    [
        (exchange("x", "x-local-random"), binding("x", "q"), "exchange_type"),
        (exchange("x", "topic"), binding("x", "q", is_valid=False), "binding"),
    ],
)
def test_a_binding_that_cannot_be_made_again_keeps_its_queue_classic(source, bound, kind):
    vhost = {"exchanges": [source], "bindings": [bound]}
    everything = of_all(queue(), queue("other"), vhost=vhost)

    assert kinds(everything.stays_classic) == kinds(of_named(queue(), vhost=vhost).refusals) == [("q", kind)]
    assert [converted.name for converted in everything.queues] == ["other"]


def test_an_unknown_exchange_type_is_named_for_the_queues_behind_it():
    exchanges = [exchange("odd", "x-odd"), exchange("next", "fanout", alternate="last"), exchange("last", "fanout")]
    bindings = [binding("odd", "a"), binding("odd", "next", "exchange"), binding("last", "b")]
    bindings += [binding("last", "odd", "exchange")]
    plan = of_all(*map(queue, "abc"), vhost={"exchanges": exchanges, "bindings": bindings})

    assert named(plan, "exchange_type") == ["a"]
    assert named(plan, "unfenced") == ["a", "b"]
    assert "x-odd exchange odd" in str(plan)


@pytest.mark.parametrize(
    "source",
    [
        exchange("amq.rabbitmq.event", "topic"),
        exchange("later", "x-delayed-message", arguments={"x-delayed-type": "direct"}),
    ],
)
def test_an_exchange_that_publishes_during_the_pause_is_named(source):
    plan = of_all(queue(), queue("other"), vhost={"exchanges": [source], "bindings": [binding(source["name"], "q")]})
    assert (named(plan, "unfenced"), named(plan, "exchange_type")) == (["q"], [])


@pytest.mark.parametrize(
    ("version", "has_khepri", "queues"),
    [("4.2.5", True, ["q", "sibling"]), ("4.2.5", None, ["q", "sibling"]), ("4.1.3", False, []), ("4.3.5", True, [])],
)
def test_a_modulus_hash_that_counts_in_order_of_binding_is_named_for_all_its_queues(version, has_khepri, queues):
    vhost = {"exchanges": [exchange("x", "x-modulus-hash")], "bindings": [binding("x", "q"), binding("x", "sibling")]}
    plan = of_named(queue(), queue("sibling"), vhost=vhost, version=version, has_khepri=has_khepri)
    assert named(plan, "routing") == queues


@pytest.mark.parametrize(("is_exclusive", "queues"), [(True, ["q"]), (False, [])])
def test_a_hash_ring_is_named_only_if_the_pause_deletes_one_of_its_queues(is_exclusive, queues):
    vhost = {"exchanges": [exchange("x", "x-consistent-hash")], "bindings": [binding("x", "q"), binding("x", "other")]}
    assert named(of_named(queue(), queue("other", exclusive=is_exclusive), vhost=vhost), "routing") == queues


def test_jms_selectors_are_named_only_where_they_share_a_key():
    bindings = [binding("x", "a"), binding("x", "a"), binding("x", "b"), binding("x", "b", key="other")]
    plan = of_all(*map(queue, "ab"), vhost={"exchanges": [exchange("x", "x-jms-topic")], "bindings": bindings})
    assert named(plan, "routing") == ["a"]


@pytest.mark.parametrize(
    ("plugins", "queues"), [(["rabbitmq_shovel"], []), (["rabbitmq_message_deduplication"], ["q"]), (None, ["q"])]
)
def test_a_plugin_that_rabbitmq_does_not_ship_is_named(plugins, queues):
    assert named(of_all(queue(), plugins=plugins), "plugin") == queues


def test_a_shard_stays_classic():
    assert kinds(of_all(queue(is_shard=True)).stays_classic) == [("q", "reserved")]


@pytest.mark.parametrize(("version", "stays"), [("3.13.7", [("q", "arguments")]), ("4.2.5", [])])
def test_a_consumer_argument_that_3_13_would_refuse_keeps_the_queue_classic(version, stays):
    assert kinds(of_all(queue(cancels_on_failover=True), version=version).stays_classic) == stays


@pytest.mark.parametrize(("most", "refusals"), [(0, 1), (3, 1), (4, 1), (5, 0)])
def test_each_helper_needs_room_below_the_queue_limits(most, refusals):
    rows = queue("a"), queue("b"), queue("mine", exclusive=True)
    members = [MemberFacts("a", "4.2.5", GIB), MemberFacts("b", "4.2.5", GIB, queue_limit=most + 10)]

    for plan in (of_all(*rows, vhost={"queue_limit": most}), of_all(*rows, members=members, queue_count=13)):
        assert kinds(plan.refusals) == [("", "queue_limit")] * refusals


def test_strict_declarations_are_refused():
    members = [MemberFacts("a", "4.2.5", GIB, is_strict=True)]
    assert kinds(of_all(queue(), members=members).refusals) == [("", "setting")]


@pytest.mark.parametrize(
    ("kind", "vhosts", "refused"), [("quorum", ["a"], 1), ("classic", ["a"], 0), ("classic", ["a", "a_b"], 2)]
)
def test_two_quorum_queues_cannot_have_one_name_in_raft(kind, vhosts, refused):
    first = queue("b_c", namesakes=[{"vhost": "a_b", "name": "c", "type": kind}])
    second = queue("c", type=kind, namesakes=[{"vhost": "a", "name": "b_c", "type": "classic"}])
    facts = ConversionFacts([MemberFacts("m", "4.2.5", GIB)], [VhostFacts("a", [first]), VhostFacts("a_b", [second])])
    assert [refusal.kind for refusal in decide(facts, all_in=vhosts).refusals] == ["clash"] * refused


def test_no_added_policy_has_a_pattern_that_4_3_would_refuse():
    names = [sha256(b"%d" % number).hexdigest() for number in range(60)]
    rows = [*map(queue, names[:30]), *(queue(name, QUORUM, type="quorum") for name in names[30:])]
    given = [policy("p", DLX, to="classic_queues")]
    added = of_all(*rows, policies=given, version="4.3.5").policies

    assert max(len(row["pattern"]) for row in added) <= 1024
    assert [for_quorum(name, given, added) for name in names] == [DLX] * 30 + [{}] * 30


def test_a_printed_command_takes_any_name_for_a_queue():
    [stays] = of_all(queue("--all; it's", {"x-max-priority": 5})).stays_classic
    assert shlex.split(stays.fix.partition(": ")[2])[-2:] == ["--", "--all; it's"]


class Counted(str):
    """Searching a list of names makes no call that a profile would show."""

    __slots__ = ()
    __hash__ = str.__hash__

    def __eq__(self, other):
        return str.__eq__(self, other)


def calls_to_plan(vhosts, queues):
    names = [f"q{number}" for number in range(queues)]
    rows = [*map(queue, names), queue("old", QUORUM, type="quorum")]
    policies = [policy(name, DLX | {"queue-mode": "lazy"}, f"^{name}$") | {"names": [name]} for name in names]
    routes = {"exchanges": [exchange("x", "x-modulus-hash")], "bindings": [binding("x", name) for name in names]}
    facts = [VhostFacts(Counted(f"v{number}"), rows, policies, [OURS], **routes) for number in range(vhosts)]
    with cProfile.Profile() as profile:
        str(decide(ConversionFacts([MemberFacts("m", "4.2.5", GIB)], facts), all_in=[vhost.name for vhost in facts]))
    return pstats.Stats(profile).total_calls


@pytest.mark.ci
def test_ten_times_the_vhosts_or_queues_take_ten_times_the_work():
    assert calls_to_plan(1000, 1) < 11 * calls_to_plan(100, 1)
    assert calls_to_plan(1, 500) < 11 * calls_to_plan(1, 50)
