"""Which queues `doctor` names as dropping messages."""

import pytest

from rmqcluster.operate.doctor_queues import EXCHANGES, OVERVIEW, QUEUES, delivery_limits

LIFTED = {"delivery-limit": 10**9}


def finding(version="4.2.5", arguments=None, policy=LIFTED, answers=(), **more):
    queue = {"vhost": "/fog", "name": "q", "type": "quorum", "arguments": arguments}
    broker = {
        OVERVIEW: {"rabbitmq_version": version},
        EXCHANGES: [{"vhost": "/fog", "name": name} for name in ("", "dlx")],
        QUEUES: [{**queue, "effective_policy_definition": policy, **more}],
    }
    [found] = delivery_limits((broker | dict(answers)).get)
    return found


@pytest.mark.parametrize(
    "queue",
    [
        {},
        {"policy": {}, "type": "classic"},
        {"policy": [], "version": "3.10.8"},
        {"policy": {}, "arguments": {"x-delivery-limit": -1}},
        {"arguments": {"x-delivery-limit": 10**6}},
        {"arguments": {"x-delivery-limit": 3, "x-dead-letter-exchange": ""}},
        {"policy": {"delivery-limit": 3, "dead-letter-exchange": "dlx"}},
    ],
)
def test_a_queue_that_keeps_its_messages_is_not_named(queue):
    """It has no limit, or somewhere to put them."""
    assert finding(**queue).level == "ok"


@pytest.mark.parametrize(
    ("queue", "limit", "fix"),
    [
        ({"policy": {}}, 20, "set_operator_policy -p /fog"),
        ({"policy": {"max-length": 5}, "operator_policy": "caps"}, 20, "the operator policy caps a priority"),
        ({"arguments": {"x-delivery-limit": 3}}, 3, "set a dead-letter-exchange"),
        ({"arguments": {"x-delivery-limit": -1}, "policy": {"delivery-limit": 5}}, 5, "set a dead-letter-exchange"),
        ({"arguments": {"x-delivery-limit": -1}, "version": "3.13.7"}, 0, "remove its delivery limit"),
        ({"arguments": {"x-delivery-limit": 3, "x-dead-letter-exchange": "typo"}}, 3, "dead-letter exchange typo"),
    ],
)
def test_a_queue_that_would_drop_is_named_with_its_fix(queue, limit, fix):
    """The fix depends on where the limit comes from."""
    found = finding(**queue)
    assert found.level == "warn"
    assert found.found == f"/fog q: a message that is returned more than {limit} times is dropped"
    assert fix in found.fix


def test_a_limit_on_dead_letters_is_named_despite_a_dead_letter_exchange():
    found = finding(name="q.dead-letters", policy={"delivery-limit": 5, "dead-letter-exchange": "dlx"})
    assert found.found.startswith("/fog q.dead-letters: a message that is returned more than 5 times")
    assert "narrow the policy's pattern" in found.fix


def test_a_queue_that_dead_letters_at_the_default_limit_is_named():
    found = finding(policy={"dead-letter-exchange": "dlx"})
    assert (found.level, found.found) == (
        "ok",
        "/fog q: a message is dead-lettered at RabbitMQ's default of 20 returns",
    )


@pytest.mark.parametrize("broker", [{"policy": None}, *({"answers": {x: 1}} for x in (OVERVIEW, QUEUES))])
def test_a_missing_answer_is_unknown(broker):
    """Neither safe nor dropping."""
    assert finding(**broker).level == "unknown"


@pytest.mark.parametrize(("vhost", "typed"), [("-x", "--vhost=-x"), ("a\tb", r"-p $'a\011b'"), ("v" * 250, "v" * 250)])
def test_the_fix_names_the_very_vhost(vhost, typed):
    answers = {EXCHANGES: [{"vhost": vhost, "name": ""}]}
    assert f"{typed} --apply-to" in finding(policy={}, vhost=vhost, answers=answers).fix
