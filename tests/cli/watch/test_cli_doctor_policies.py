"""Which queues `doctor` names as losing messages to a policy, or as dead-lettering at most once."""

import pytest

from rmqcluster.operate.doctor_policies import (
    ARGUMENT_FIX,
    AT_LEAST_ONCE_FIX,
    BINDINGS,
    DROP_HEAD_FIX,
    POLICIES,
    dead_letter_strategies,
    queue_policies,
)
from rmqcluster.operate.doctor_queues import EXCHANGES, OVERVIEW, QUEUES

DLX = {"dead-letter-exchange": "dlx"}
REJECT = {"x-overflow": "reject-publish"}
MIRRORED = {"vhost": "/", "name": "ha", "pattern": ".*", "apply-to": "all", "definition": {"ha-mode": "all", **DLX}}


def findings(effective, name="q", policies=(), answers=(), check=queue_policies, **more):
    queue = {"vhost": "/", "name": name, "type": "quorum", "effective_policy_definition": effective, **more}
    bound = {"vhost": "/", "destination_type": "queue", "routing_key": "k"}
    broker = {
        QUEUES: [queue, {"vhost": "/", "name": "kept", "type": "quorum", "effective_policy_definition": []}],
        EXCHANGES: [
            *({"vhost": "/", "name": name, "type": "direct"} for name in ("", "dlx", "unbound", "loop")),
            {"vhost": "/", "name": "spare", "type": "direct", "arguments": {"alternate-exchange": "dlx"}},
        ],
        BINDINGS: [{**bound, "source": "dlx", "destination": "kept"}, {**bound, "source": "loop", "destination": name}],
        POLICIES: list(policies),
        OVERVIEW: {"rabbitmq_version": "4.2.5"},
    }
    return check((broker | dict(answers)).get)


@pytest.mark.parametrize(
    ("policy", "queue"),
    [
        ({}, {"arguments": {"x-message-ttl": 5, "x-max-length": 5, "x-expires": 5}}),
        ({"max-length": 9}, {"arguments": {"x-max-length": 5}}),
        ({"message-ttl": 5, "max-length": 5, **DLX}, {}),
        ({"max-length": 5}, {"arguments": REJECT}),
        ({"max-length": 5, "overflow": "drop-head"}, {"arguments": REJECT, "type": "classic"}),
        ({"message-ttl": 5}, {"type": "classic", "exclusive": True}),
        ({"max-length-bytes": 5}, {"type": "stream"}),
        ({"dead-letter-exchange": "", "dead-letter-routing-key": "kept"}, {}),
        ({"dead-letter-exchange": "spare"}, {}),
        ({"dead-letter-exchange": "loop"}, {"name": "dlq"}),
        ({"dead-letter-strategy": "at-least-once", **DLX}, {"arguments": REJECT}),
        ({}, {"policies": [{**MIRRORED, "pattern": "^other"}]}),
        ({}, {"policies": [{**MIRRORED, "apply-to": "classic_queues"}]}),
        ({}, {"policies": [{**MIRRORED, "definition": {"ha-mode": "all"}}]}),
        (DLX, {"policies": [{**MIRRORED, "pattern": "^q"}]}),
    ],
)
def test_a_queue_that_keeps_its_messages_or_chose_its_limits_is_not_named(policy, queue):
    assert [finding.level for finding in findings(policy, **queue)] == ["ok"]


@pytest.mark.parametrize(
    ("policy", "queue", "words"),
    [
        ({"message-ttl": 0}, {}, "removed after 0 ms"),
        ({"expires": 500, **DLX}, {}, "deleted with its messages when unused for 500 ms"),
        ({"max-length": 5}, {"type": "classic"}, "removed above 5 messages"),
        ({"max-length-bytes": 5, "overflow": "reject-publish-dlx"}, {}, "removed above 5 bytes"),
        ({"overflow": "drop-head"}, {"arguments": {"x-max-length": 7, **REJECT}}, "removed above 7 messages"),
        ({"dead-letter-exchange": "typo"}, {}, "are dropped, because the exchange typo does not exist"),
        ({"dead-letter-exchange": "unbound"}, {}, "has no binding"),
        ({"dead-letter-routing-key": "other", **DLX}, {}, "has no binding"),
        ({"dead-letter-exchange": "loop"}, {}, "only back to it"),
        ({"dead-letter-exchange": "", "dead-letter-routing-key": "gone"}, {}, "gone names no other queue"),
        ({"dead-letter-strategy": "at-least-once", **DLX}, {}, "at-least-once has no effect"),
        ({"dead-letter-strategy": "at-least-once", "dead-letter-exchange": "typo"}, {"arguments": REJECT}, "pile up"),
        ({}, {"policies": [{**MIRRORED, "pattern": "^q"}]}, "ha is ignored, with its dead-letter-exchange"),
        ({}, {"policies": [{**MIRRORED, "definition": {"delivery-limit": 5, **DLX}}], "type": "classic"}, "ignored"),
    ],
)
def test_a_queue_that_would_lose_messages_is_named(policy, queue, words):
    [finding] = findings(policy, **queue)
    assert (finding.level, finding.found[:5]) == ("warn", "/ q: ")
    assert words in finding.found
    assert finding.fix


@pytest.mark.parametrize("name", ["app1.orders.dead-letters", "app1.orders.slices.dead", "scheduler.inbox", "dlq"])
def test_a_dead_letter_exchange_does_not_help_our_own_queues(name):
    [finding] = findings({"message-ttl": 5, **DLX}, name)
    assert finding.found == f"/ {name}: a message is removed after 5 ms"
    assert "narrow the policy's pattern" in finding.fix


@pytest.mark.parametrize(("version", "level"), [("3.13.7", "warn"), ("4.0.0", "ok")])
def test_a_leader_locator_voids_the_policy_of_a_classic_queue_only_before_4(version, level):
    policy = {**MIRRORED, "definition": {"queue-leader-locator": "balanced", **DLX}}
    [finding] = findings({}, policies=[policy], answers={OVERVIEW: {"rabbitmq_version": version}}, type="classic")
    assert finding.level == level


def test_names_are_a_strangers_text():
    [finding] = findings({"dead-letter-exchange": "x\x1b"}, "q\n")
    assert finding.found.isprintable()


@pytest.mark.parametrize("check", [queue_policies, dead_letter_strategies])
@pytest.mark.parametrize("path", [QUEUES, EXCHANGES, BINDINGS, POLICIES, OVERVIEW, None])
def test_a_missing_answer_is_unknown(path, check):
    assert [finding.level for finding in findings({} if path else None, answers={path: 1}, check=check)] == ["unknown"]


def test_the_all_clear_says_what_was_checked_and_what_was_not():
    [finding] = findings({}, name="results.all", arguments={"x-message-ttl": 5})
    assert finding.level == "ok"
    assert finding.found == (
        "no policy discards messages of classic or quorum queues in virtual host /. Not checked: limits in a queue's "
        "own arguments, exclusive queues, and unprovisioned virtual hosts"
    )


@pytest.mark.parametrize(
    ("pattern", "is_routed"),
    [("#", True), ("a.*", True), ("a.#.b", True), ("#.b.#", True), ("*", False), ("a.b.*", False), ("b.#", False)],
)
def test_a_dead_letter_routing_key_has_to_match_a_topic_binding(pattern, is_routed):
    answers = {
        EXCHANGES: [{"vhost": "/", "name": "dlx", "type": "topic"}],
        BINDINGS: [{"vhost": "/", "source": "dlx", "destination": "kept", "routing_key": pattern}],
    }
    [finding] = findings({"dead-letter-routing-key": "a.b", **DLX}, answers=answers)
    assert ("has no binding for them" not in finding.found) == is_routed


SAFE = {"dead-letter-strategy": "at-least-once", "overflow": "reject-publish"}
SAFE_ARGUMENTS = {f"x-{key}": value for key, value in (SAFE | DLX).items()}


@pytest.mark.parametrize(
    ("policy", "arguments", "fix"),
    [
        (DLX, {}, AT_LEAST_ONCE_FIX),
        ({}, {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "kept"}, AT_LEAST_ONCE_FIX),
        ({"max-length": 5, **DLX}, REJECT, AT_LEAST_ONCE_FIX),
        (DLX, {"x-max-length": 0}, DROP_HEAD_FIX),
        ({"max-length-bytes": 5, "overflow": "drop-head", **DLX}, REJECT, DROP_HEAD_FIX),
        (SAFE | DLX, {"x-dead-letter-strategy": "at-most-once"}, ARGUMENT_FIX),
    ],
)
def test_a_queue_that_dead_letters_at_most_once_gets_the_remedy_that_works_for_it(policy, arguments, fix):
    [finding] = findings(policy, arguments=arguments, check=dead_letter_strategies)
    assert (finding.level, finding.fix) == ("warn", fix)
    assert finding.found.startswith("those of 1 quorum queue are sent at most once")
    assert finding.found.endswith(": / q")


@pytest.mark.parametrize(
    ("policy", "queue"),
    [
        ({}, {}),
        (SAFE | DLX, {}),
        (SAFE, {"arguments": {"x-dead-letter-exchange": "dlx", "x-overflow": "drop-head"}}),
        ({"dead-letter-strategy": "at-most-once"}, {"arguments": SAFE_ARGUMENTS}),
        (DLX, {"type": "classic"}),
        (DLX, {"name": "dlq"}),
    ],
)
def test_other_queues_are_not_counted(policy, queue):
    assert [finding.level for finding in findings(policy, check=dead_letter_strategies, **queue)] == ["ok"]


@pytest.mark.parametrize(
    ("policy", "arguments"), [({"dead-letter-exchange": "typo"}, {}), ({"overflow": "drop-head"}, SAFE_ARGUMENTS)]
)
def test_lost_dead_letters_are_reported_once(policy, arguments):
    checks = (queue_policies, dead_letter_strategies)
    levels = [finding.level for check in checks for finding in findings(policy, arguments=arguments, check=check)]
    assert levels == ["warn", "ok"]


def test_the_count_covers_the_queues_that_are_not_named_and_a_new_queue_hides_none():
    row = {"vhost": "/", "type": "quorum", "effective_policy_definition": DLX}
    rows = [*(row | {"name": f"q{number}"} for number in range(30)), {"vhost": "/", "name": "new", "type": "quorum"}]
    counted, unknown = findings({}, answers={QUEUES: rows}, check=dead_letter_strategies)
    assert ("of 30 quorum queues" in counted.found, unknown.level) == (True, "unknown")
