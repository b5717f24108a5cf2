"""The judge's own logic: its programs, its shrinker, what it counts as lost, and what it allows."""

import asyncio
from collections import Counter
from pathlib import Path

import pytest

from tests.equivalence import examples
from tests.equivalence.allowed import ALLOWED, excuse
from tests.equivalence.generator import PARTS, generate
from tests.equivalence.observations import Aspect, Consumer, Delivery, Ledger, Observation, compare, lost_messages
from tests.equivalence.scene import Scene
from tests.equivalence.shrinking import shrink
from tests.equivalence.steps import Call, Consume, Declare, Get, Publish, Step, parse

SEEDS = range(1, 200)
FIRST, SECOND = Consumer("c1", "q1"), Consumer("c2", "q1")
LIMITED, PREFERRED = Consumer("c2", "q1", prefetch=1), Consumer("c2", "q1", priority=1)
SINGLE = Declare("a1", "q1", {"x-single-active-consumer": True})
AGAIN, REJECTED = {"redelivered": True}, {"header x-death": [{"reason": "rejected"}]}


def test_a_seed_always_gives_the_same_program_which_can_be_read_back():
    for seed in SEEDS:
        assert parse("\n".join(map(repr, generate(seed)))) == generate(seed)


def test_every_kind_of_step_is_generated_and_no_queue_names_a_type():
    steps = [step for seed in SEEDS for step in generate(seed)]

    assert {type(step) for step in steps} == set(Step.__subclasses__())
    assert "x-queue-type" not in repr(steps)


def test_a_part_can_be_left_out():
    def has_transactions(parts):
        return any("Tx.Select" in repr(generate(seed, parts)) for seed in SEEDS)

    assert has_transactions(PARTS.keys() - {"mistakes"})
    assert not has_transactions(PARTS.keys() - {"mistakes", "transactions"})


def test_the_shrinker_keeps_only_what_a_failure_needs():
    async def fails(program):
        is_limited = any(isinstance(step, Declare) and "x-max-length" in step.arguments for step in program)
        return is_limited and any(isinstance(step, Publish) and step.count >= 5 for step in program)

    declaration = Declare("a1", "q1", {"x-max-length": 3, "x-message-ttl": 0}, nowait=True)
    program = [Get("a1", "q1"), declaration, Call("a1", "Tx.Select"), Publish("a1", "m1", "q1", count=20, size=9)]

    assert asyncio.run(shrink(program, fails)) == [
        Declare("a1", "q1", {"x-max-length": 3}),
        Publish("a1", "m1", "q1", count=5),
    ]


@pytest.mark.parametrize(
    ("published", "alone", "ours", "lost"),
    [
        pytest.param(1, (1, 0), (0, 0), 1, id="dropped"),
        pytest.param(1, (0, 1), (0, 0), 1, id="dropped in place of refused"),
        pytest.param(1, (2, 0), (1, 0), 1, id="missing in one of two queues"),
        pytest.param(1, (2, 0), (0, 1), 0, id="refused"),
        pytest.param(1, (0, 1), (1, 0), 0, id="accepted"),
        pytest.param(1, (0, 0), (0, 0), 0, id="dropped by both"),
        pytest.param(150, (150, 0), (135, 5), 10, id="a crowd"),
        pytest.param(150, (10, 140), (11, 135), 4, id="a crowd at a limit"),
    ],
)
def test_a_message_is_lost_if_it_is_neither_taken_nor_refused(published, alone, ours, lost):
    ledgers = [Ledger(Counter(m=published), Counter(m=refused), Counter(m=taken)) for taken, refused in (alone, ours)]

    assert lost_messages(*ledgers).total() == lost


def seen(*deliveries, code=None, consumers=None, holders=0, held=0, ready=None):
    """Each delivery is a consumer, a message and optionally traits."""
    observation = Observation(holders=Counter(q1=holders), held=+Counter({FIRST: held}))
    for consumer, message, *traits in deliveries:
        count = len(observation.deliveries["q1"].get(consumer.name, ())) + 1
        observation.add_delivery(Delivery(message, consumer, {"redelivered": False} | dict(*traits), count))
    values = {(Aspect.CLOSED, "a1"): code and (code,), (Aspect.CONSUMERS, "q1"): consumers, (Aspect.READY, "q1"): ready}
    observation.values = {key: value for key, value in values.items() if value is not None}
    return observation


def global_qos(count):
    return Call("a1", "Basic.Qos", {"prefetch_count": count, "global_qos": True})


IN_TURNS = seen((FIRST, "a"), (SECOND, "b"))
IF_EMPTY = Call("a1", "Queue.Delete", {"queue": "q1", "if_empty": True})
RAISED = [global_qos(1), Consume("a1", "q1", "c1"), global_qos(2)]
# The row that allows it or None, the steps, and what RabbitMQ alone and our cluster show in the last of them.
CASES = [
    ("delivery_count", [], seen((FIRST, "a", AGAIN)), seen((FIRST, "a", AGAIN | {"header x-delivery-count": 1}))),
    (None, [], seen((FIRST, "a")), seen((FIRST, "a", {"header x-delivery-count": 1}))),
    (None, [], seen((FIRST, "a", {"priority": 1})), seen((FIRST, "a"))),
    (
        "requeue_order",
        [],
        seen((FIRST, "a", AGAIN), (FIRST, "b", AGAIN)),
        seen((FIRST, "b", AGAIN), (FIRST, "a", AGAIN)),
    ),
    (None, [], seen((FIRST, "a", AGAIN), (FIRST, "b")), seen((FIRST, "b"), (FIRST, "a", AGAIN))),
    (None, [], seen((FIRST, "a", AGAIN)), seen()),
    ("consumer_choice", [], IN_TURNS, seen((SECOND, "a"), (FIRST, "b"))),
    (None, [], IN_TURNS, seen((FIRST, "a"))),
    (None, [], seen((FIRST, "a"), (LIMITED, "b")), seen((LIMITED, "a"), (LIMITED, "b"))),
    (None, [], seen((PREFERRED, "a")), seen((FIRST, "a"))),
    (None, [SINGLE, None], seen((FIRST, "a")), seen((SECOND, "a"))),
    (None, [], seen((FIRST, "a"), (FIRST, "b")), seen((SECOND, "b"), (SECOND, "a"))),
    ("consumer_count", [], seen(consumers=1), seen(consumers=2, holders=1)),
    ("consumer_count", [SINGLE, None], seen(consumers=3), seen(consumers=1)),
    (None, [], seen(consumers=1), seen(consumers=2)),
    (None, [], seen(consumers=1), seen(consumers=0, holders=1)),
    ("quorum_arguments", [Declare("a1", "q1", {"x-delivery-limit": 1})], seen(code=406), seen()),
    (None, [Declare("a1", "q1", {"x-max-priority": 1})], seen(code=406), seen()),
    ("redelivered_dead_letter", [], seen((FIRST, "a", REJECTED)), seen((FIRST, "a", REJECTED | AGAIN))),
    (None, [], seen((FIRST, "a")), seen((FIRST, "a", AGAIN))),
    ("single_active_consumer", [SINGLE, Get("a1", "q1")], seen(), seen(code=405)),
    (None, [Declare("a1", "q1"), Get("a1", "q1")], seen(), seen(code=405)),
    ("conditional_delete", [IF_EMPTY], seen(held=1), seen(code=406)),
    (None, [IF_EMPTY], seen(), seen(code=406)),
    (None, [IF_EMPTY], seen(held=1), seen(code=540)),
    ("global_qos", RAISED, seen(held=1, ready=5), seen((FIRST, "b"), held=2, ready=4)),
    (None, RAISED, seen((FIRST, "b"), held=2, ready=4), seen(held=1, ready=5)),
    (None, RAISED, seen(held=1, ready=5), seen((FIRST, "b"), (FIRST, "c"), held=3, ready=3)),
    (None, RAISED[1:], seen(held=1, ready=5), seen((FIRST, "b"), held=2, ready=4)),
]


@pytest.mark.parametrize(("row", "steps", "alone", "ours"), CASES)
def test_a_row_allows_its_difference_and_no_similar_one(row, steps, alone, ours):
    scene = Scene(steps[:-1], steps[-1] if steps else None, alone, ours)

    assert {excuse(difference, scene) for difference in compare(alone, ours)} == {row}


def test_each_row_has_a_case():
    assert {case[0] for case in CASES + examples.CASES} == {None, *(row.name for row in ALLOWED)}


def test_each_row_stands_in_the_manual():
    lines = (Path(__file__).parents[2] / "docs/queues.md").read_text().splitlines()
    rows = [f"| {row.sentence} |" for row in ALLOWED]

    missing = [row for row in rows if not any(line.startswith(row) for line in lines)]

    assert not missing, "\n".join(["docs/queues.md lacks these rows:", *missing])
