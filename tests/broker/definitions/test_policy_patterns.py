"""Users' regular expressions are matched as RabbitMQ matches them, and none makes a command hang."""

import random
import re
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from rmqcluster.broker.definitions.patterns import pattern_matches
from rmqcluster.broker.definitions.traits import drop_limits

NESTED = r"^([a-z]+\.?)+$"
NAME = "notifications.emails.transactional.eu1"  # a backtracking engine needs hours to find that NESTED fails
ATOMS = ("a", "b", "ab", r"\.", ".", "[ab]", "[^a]", r"\d", r"\w", "1", "A", "[]a-]", r"\x61")
REPEATS = ("", "", "", "*", "+", "?", "*?", "{2}", "{1,2}", "{2,}")


def generated(chance: random.Random, depth: int = 0) -> str:
    def part() -> str:
        kind = chance.random()
        if kind < 0.15:
            return chance.choice(("^", "$", r"\b", r"\B", "(?<=a)", "(?<!ab)"))
        if kind < 0.25 and depth < 2:
            return f"{chance.choice(('(?=', '(?!'))}{generated(chance, depth + 1)})"
        if kind < 0.45 and depth < 2:
            return f"{chance.choice(('(', '(?:', '(?i:'))}{generated(chance, depth + 1)}){chance.choice(REPEATS)}"
        return chance.choice(ATOMS) + chance.choice(REPEATS)

    return "|".join("".join(part() for _ in range(chance.randint(1, 4))) for _ in range(chance.choice((1, 1, 2))))


def test_nested_repeats_are_decided_in_any_thread():
    with ThreadPoolExecutor(1) as pool:
        assert pattern_matches(NESTED, NAME) is False
        assert pool.submit(pattern_matches, NESTED, NAME).result() is False
        assert pool.submit(pattern_matches, NESTED, NAME[:-1]).result() is True
    assert pattern_matches(NESTED, "a." * 127 + "1") is False


def test_the_limits_of_a_queue_are_found_beside_such_a_policy():
    policy = {"vhost": "/", "pattern": NESTED, "priority": 0, "definition": {"max-length": 5}}
    queue = {"vhost": "/", "type": "classic"}

    assert drop_limits(queue | {"name": NAME}, [[policy]], "4.2.5").messages > 5
    assert drop_limits(queue | {"name": NAME[:-1]}, [[policy]], "4.2.5").messages == 5


@pytest.mark.ci
@pytest.mark.parametrize(
    "pattern",
    [NESTED, "(a|a)*b", ".*" * 30 + "!", "(((a{1,99}){1,99}){1,99})+b", "(?=(?=(.(?=.*a))*!).)", "|" * 60000],
    ids=lambda pattern: pattern[:20],
)
def test_a_thousand_long_names_take_seconds_at_most(pattern):
    """Python runs some ten million lines a second. Only the first name pays for reading the pattern."""
    pattern_matches(pattern, "first")
    lines = 0

    def count_line(*_):
        nonlocal lines
        lines += 1
        assert lines < 100_000
        return count_line

    tracer = sys.gettrace()
    sys.settrace(count_line)
    try:
        pattern_matches(pattern, f"{'a' * 250}999")
    finally:
        sys.settrace(tracer)


def test_a_list_of_a_thousand_names_is_decided():
    pattern = f"^(?:{'|'.join(re.escape(f'orders.eu.{number}') for number in range(1000))})(?![\\s\\S])"

    assert pattern_matches(pattern, "orders.eu.999") is True
    assert pattern_matches(pattern, "orders.eu.1000") is False


def test_generated_patterns_match_as_a_backtracking_engine_does():
    chance = random.Random(1)
    for _ in range(1500):
        pattern = generated(chance)
        for _ in range(5):
            name = "".join(chance.choices("aab.1A\n", k=chance.randint(1, 7)))

            assert pattern_matches(pattern, name) is bool(re.search(pattern, name)), (pattern, name)


@pytest.mark.parametrize(
    ("pattern", "name", "matches"),
    [
        ("", "any", True),
        ("^.$", "é", False),  # two bytes
        ("^é", "été", True),
        (r"a\Z", "a\n", True),
        (r"a\z", "a\n", False),
        ("^(?i)orders", "ORDERS", True),
        ("^(?<kind>a|b)[[&&]$", "a&", True),
        ("^{id}$", "{id}", True),
        (r"^\w+$", "é", None),
        *((pattern, "aa", None) for pattern in (r"(a)\1", "a++a", "(?>a)", "[[:alpha:]]", r"\Qa\E", "a{,2}", r"\h")),
        *((pattern, "aa", None) for pattern in ("(", "a)", "[a", "[z-a]", "*", "a\\", "(" * 5000 + ")" * 5000)),
        ("a" * 70000, "a", None),
        ("a", "\ud800", None),
    ],
    ids=lambda value: ascii(value)[:20],
)
def test_what_only_erlang_can_decide_is_unknown(pattern, name, matches):
    assert pattern_matches(pattern, name) is matches
