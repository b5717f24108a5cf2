"""Which waiting messages a change of policies discards."""

import pytest

from rmqcluster.broker.admin import discards
from rmqcluster.broker.admin.discards import CountedMessages, QueueCounter
from rmqcluster.broker.definitions.comparison import Action, Cause, RowDifference
from rmqcluster.broker.definitions.live import Live
from rmqcluster.broker.definitions.rows import key
from rmqcluster.cluster.core.queues.delivery_limit import DELIVERY_LIMIT
from rmqcluster.errors import CommandFailed

FULL = CountedMessages(messages=300, limited=300, size_bytes=3000)
SHORT = {"max-length": 10}
LONG = {"max-length": 1000}
REFUSING = {**SHORT, "overflow": "reject-publish"}
AT_LEAST_ONCE = {"overflow": "reject-publish", "dead-letter-exchange": "x", "dead-letter-strategy": "at-least-once"}


def policy(definition, name="p", priority=0, pattern="^q"):
    return "policies", {"vhost": "/", "name": name, "pattern": pattern, "priority": priority, "definition": definition}


def imposed(definition, name="p", priority=0):
    value = {"pattern": "^q", "priority": priority, "definition": definition}
    return "parameters", {"vhost": "/", "component": "operator_policy", "name": name, "value": value}


def scene(present, imported, removed=(), kind="quorum", arguments=None, backlog=FULL, is_untyped=False):
    """A broker with one queue, the changes of its policies, and what counts its messages."""

    def evaluate(expression):
        if expression == discards.UNTYPED_QUEUES:
            return [["/", "q"]] if is_untyped else []
        return [] if expression == discards.EXCLUSIVE_QUEUES else [backlog and backlog._asdict()]

    definitions = {name: [row for section, row in present if section == name] for name in ("policies", "parameters")}
    definitions["queues"] = [{"vhost": "/", "name": "q", "type": kind, "arguments": arguments or []}]
    changes = discards.in_safe_order(
        RowDifference(action, Cause.EDIT, section, key(section, row), row)
        for action, rows in ((Action.REMOVE, removed), (Action.CHANGE, imported))
        for section, row in rows
    )
    return Live(definitions, "4.2.5"), changes, QueueCounter(evaluate)


def lost(*arguments, **options):
    """For each queue that would lose messages: how many, or None if that is unknown."""
    return [loss.messages for loss in discards.of_changes(*scene(*arguments, **options))]


@pytest.mark.parametrize(
    ("kind", "old", "new", "backlog", "expected"),
    [
        ("quorum", {}, SHORT, FULL, [290]),
        ("quorum", {}, SHORT, None, [None]),
        ("quorum", {}, {"max-length": 300}, FULL, []),
        ("quorum", SHORT, LONG, None, []),
        ("quorum", {}, {"max-length-bytes": 2999}, FULL, [300]),
        ("quorum", {}, {"max-length-bytes": 3000}, FULL, []),
        ("quorum", {}, REFUSING, FULL, []),
        ("quorum", REFUSING, SHORT, FULL, [290]),
        ("quorum", REFUSING, {**SHORT, "overflow": "reject-publish-dlx"}, FULL, [290]),
        ("classic", {}, REFUSING, FULL, [290]),
        ("classic", {"overflow": "reject-publish"}, REFUSING, FULL, [290]),
        ("classic", REFUSING, {**REFUSING, "dead-letter-exchange": "x"}, FULL, []),
        ("classic", REFUSING, SHORT, FULL, [290]),
        ("classic", {}, {"message-ttl": 1}, None, []),
        ("classic", {}, {"expires": 1}, FULL, [300]),
        ("classic", {}, {"expires": 1}, FULL._replace(consumers=1), []),
        ("classic", {}, {"expires": 1}, CountedMessages(), []),
        ("quorum", {}, {"delivery-limit": 2}, FULL, []),
        ("quorum", {}, {"delivery-limit": 2}, FULL._replace(delivered=3), [3]),
        ("quorum", {}, {"delivery-limit": 50}, FULL._replace(delivered=3), []),
        ("quorum", AT_LEAST_ONCE, {**AT_LEAST_ONCE, "overflow": "drop-head"}, FULL._replace(dead_letters=4), [4]),
        ("quorum", AT_LEAST_ONCE, {**AT_LEAST_ONCE, "dead-letter-exchange": "y"}, FULL._replace(dead_letters=4), []),
        ("stream", {}, {"max-length-bytes": 5}, FULL._replace(limited=200), [200]),
        ("stream", {}, {"max-length-bytes": 5}, FULL._replace(limited=0), []),
        ("stream", {}, {"max-age": "1m"}, FULL._replace(age_seconds=61), [300]),
        ("stream", {}, {"max-age": "1m"}, FULL._replace(age_seconds=59), []),
    ],
)
def test_a_changed_definition(kind, old, new, backlog, expected):
    assert lost([policy(old)], [policy(new)], kind=kind, backlog=backlog) == expected


SHIELD = policy(LONG, "shield", 1)


@pytest.mark.parametrize(
    ("present", "imported", "removed", "expected"),
    [
        ([], [imposed(SHORT)], [], [290]),
        ([policy(SHORT, pattern="^x")], [policy(SHORT)], [], [290]),
        ([policy(SHORT), SHIELD], [policy(SHORT, priority=2)], [], [290]),
        ([policy(SHORT), SHIELD], [policy(LONG, "shield", 1, "^x")], [], [290]),
        ([policy(SHORT), SHIELD], [], [SHIELD], [290]),
        ([policy(SHORT), SHIELD], [], [SHIELD, policy(SHORT)], []),
        ([policy(SHORT), SHIELD], [policy(LONG, "renamed", 1)], [SHIELD], []),
        ([], [policy(SHORT), SHIELD], [], []),
        ([], [policy(SHORT, pattern="^x")], [], []),
        # The operator policy is lifted only after the overflow has changed.
        ([policy({"overflow": "reject-publish"}), imposed(SHORT)], [imposed(LONG), policy({})], [], [290]),
    ],
)
def test_another_policy_comes_into_force(present, imported, removed, expected):
    assert lost(present, imported, removed) == expected


def test_an_operator_policy_that_shadows_ours_brings_back_the_default_delivery_limit():
    ours = imposed({"delivery-limit": DELIVERY_LIMIT}, "rmqcluster", -1)
    assert lost([ours], [imposed(LONG)], backlog=FULL._replace(delivered=2)) == [2]


def test_a_stream_goes_back_to_its_argument_without_its_policy():
    kept = policy({"max-length-bytes": 5000})
    assert lost([kept], [], [kept], "stream", {"x-max-length-bytes": 5}) == [300]


def test_many_queues_are_counted_in_batches_and_once():
    calls = []
    counter = QueueCounter(lambda expression: calls.append(expression) or [{"messages": 1}] * discards.COUNTED_AT_ONCE)
    names = [("/", str(number)) for number in range(2 * discards.COUNTED_AT_ONCE)]

    assert counter.backlogs(names) == counter.backlogs(names) == dict.fromkeys(names, CountedMessages(1))
    assert len(calls) == 2
    with pytest.raises(CommandFailed, match="unknown form"):
        counter.backlogs([("/", "another")])


@pytest.mark.parametrize(
    ("old", "new", "backlog", "expected"),
    [
        ({}, REFUSING, FULL, True),
        ({}, REFUSING, None, True),
        ({}, REFUSING, CountedMessages(messages=9, limited=9), False),
        (SHORT, REFUSING, CountedMessages(messages=10, limited=10), True),
        ({}, SHORT, FULL, False),
        (REFUSING, {**REFUSING, "message-ttl": 5}, FULL, False),
        (REFUSING, {**REFUSING, "max-length": 20}, FULL, False),
    ],
)
def test_an_edit_fills_a_queue_only_with_a_lower_limit_that_refuses_publishers(old, new, backlog, expected):
    assert discards.may_fill_queues(*scene([policy(old)], [policy(new)], backlog=backlog)) is expected


def test_removing_a_policy_fills_a_queue_through_the_one_that_it_shadowed():
    shield = policy(LONG, "shield", priority=1)
    assert discards.may_fill_queues(*scene([shield, policy(REFUSING)], [], [shield]))


@pytest.mark.parametrize(("is_untyped", "expected"), [(True, [290]), (False, [])])
def test_a_policy_that_quorum_queues_ignore_counts_for_one_whose_client_named_no_type(is_untyped, expected):
    assert lost([], [policy(SHORT | {"queue-mode": "lazy"})], is_untyped=is_untyped) == expected
    shadow = policy({"queue-mode": "lazy"}, "shadow", priority=1)
    assert lost([policy(SHORT), shadow], [], removed=[shadow], is_untyped=is_untyped) == expected
