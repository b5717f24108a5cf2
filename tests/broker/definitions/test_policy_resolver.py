"""Which policy applies to a queue. The expected values are those of RabbitMQ's own modules, 3.13 to 4.3."""

import math

import pytest

from rmqcluster.broker.admin.policy_effects import lower_limits
from rmqcluster.broker.definitions.policy_resolver import merged, policy_rule, possible_policies
from rmqcluster.broker.definitions.traits import drop_limits
from rmqcluster.broker.definitions.translation_policies import PolicyTranslation, QueuePolicy

OLD, NEW = "3.13.7", "4.2.5"
ONLY_ERLANG_READS = r"^\Qq\E"


def policy(name, definition=None, priority=0, pattern="^q$", scope="all"):
    scoped = {"pattern": pattern, "apply-to": scope, "priority": priority}
    return {"vhost": "/", "name": name, **scoped, "definition": definition or {"max-length-bytes": 5}}


def possible(*rows, kind="classic", version=NEW):
    return [rule and rule.name for rule in possible_policies(map(policy_rule, rows), "q", kind, version)]


def queue(kind):
    return {"vhost": "/", "name": "q", "type": kind}


def test_the_highest_priority_wins_and_equal_ones_may_each():
    assert possible() == possible(policy("other", pattern="^other")) == [None]
    assert possible(policy("low", priority=-2), policy("high", priority=-1)) == ["high"]
    assert possible(policy("a"), policy("b"), policy("low", priority=-1)) == ["a", "b"]


def test_a_pattern_that_cannot_be_judged_leaves_both_answers_open():
    unknown = policy("unknown", priority=1, pattern=ONLY_ERLANG_READS)

    assert possible(unknown) == ["unknown", None]
    assert possible(unknown, policy("low")) == ["unknown", "low"]
    assert possible(unknown, policy("high", priority=2)) == ["high"]


@pytest.mark.parametrize(
    ("kind", "own"),
    [("classic", ["classic_queues"]), ("quorum", ["quorum_queues"]), ("stream", ["streams"]), ("of_a_plugin", [])],
)
def test_a_policy_applies_to_the_types_that_it_names(kind, own):
    scopes = ("all", "queues", "exchanges", "classic_queues", "quorum_queues", "streams")
    assert possible(*(policy(scope, scope=scope) for scope in scopes), kind=kind) == ["all", "queues", *own]


@pytest.mark.parametrize(
    ("kind", "key", "version", "winner"),
    [
        ("classic", "queue-leader-locator", OLD, "low"),
        ("classic", "queue-leader-locator", NEW, "high"),
        ("classic", "queue-leader-locator", "unknown", "high"),
        ("classic", "delivery-limit", NEW, "low"),
        ("quorum", "queue-leader-locator", OLD, "high"),
        ("quorum", "ha-mode", OLD, "low"),
        ("quorum", "max-age", NEW, "low"),
        ("stream", "max-age", NEW, "high"),
        ("stream", "message-ttl", NEW, "low"),
        ("stream", "dead-letter-exchange", OLD, "low"),
    ],
)
def test_one_unsupported_key_voids_a_whole_policy(kind, key, version, winner):
    rows = policy("high", {key: 1}, 1), policy("low")
    translation = PolicyTranslation([QueuePolicy.of(row, ["q"]) for row in rows], version)

    assert possible(*rows, kind=kind, version=version) == [winner]
    assert [rule.name for rule in translation.winners("q", kind)] == [winner]


@pytest.mark.parametrize(("version", "messages"), [(OLD, 5), (NEW, math.inf)])
def test_a_transfer_sees_the_limit_behind_a_policy_that_this_version_ignores(version, messages):
    rows = [policy("balanced", {"queue-leader-locator": "balanced"}, 1), policy("short", {"max-length": 5})]
    assert drop_limits(queue("classic"), [rows, []], version).messages == messages


def test_an_import_shortens_a_stream_only_by_a_policy_that_streams_support():
    def lowered(present, imported):
        limits = lower_limits([queue("stream")], {"policies": present}, {"policies": imported}, NEW)
        return [(limit.key, limit.policies) for limit in limits]

    for_queues, for_streams = policy("ttl", {"message-ttl": 5}, 1), policy("age", {"max-age": "1h"})

    assert lowered([for_queues], [for_streams]) == [("max-age", {("policies", "/", "age")})]
    assert lowered([], [policy("both", {"max-length-bytes": 5, "overflow": "drop-head"})]) == []


@pytest.mark.parametrize(("own", "imposed", "limit"), [(3, 5, 3), (5, 0, 0), (-1, 5, 5), (5, -1, 5), (-1, -1, -1)])
def test_a_negative_delivery_limit_yields_to_the_other_one(own, imposed, limit):
    rows = [policy("p", {"delivery-limit": value}) for value in (own, imposed)]

    assert merged(*map(policy_rule, rows)) == {"delivery-limit": limit}
    assert drop_limits(queue("quorum"), [[row] for row in rows], NEW).deliveries == (math.inf if limit < 0 else limit)


def test_the_operator_decides_a_text_and_other_keys_are_kept():
    own = policy("own", {"overflow": "drop-head", "expires": 9})
    imposed = policy("imposed", {"overflow": "reject-publish"})
    assert merged(policy_rule(own), policy_rule(imposed)) == {"overflow": "reject-publish", "expires": 9}
