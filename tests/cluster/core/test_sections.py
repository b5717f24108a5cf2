"""The sections of the rule tables: each row says for itself when it is its turn, whatever stands above it."""

import pytest

from rmqcluster.cluster.rules.engine import Condition, Rule
from rmqcluster.cluster.rules.founding import founding_boot
from rmqcluster.cluster.rules.joining import joining_boot
from rmqcluster.cluster.rules.leaving import stop_requested
from rmqcluster.cluster.rules.recovery import recovering
from rmqcluster.cluster.rules.shared import (
    broker_down,
    broker_ready,
    broker_starting,
    broker_up,
    lease_is_mine,
)
from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES

UP = (broker_ready, broker_starting, broker_up)
SECTIONS: dict[str, tuple[tuple[Rule, ...], range, set[int], tuple[Condition, ...]]] = {
    "nobody stops who was not asked to": (MEMBER_RULES, range(110, 141), set(), (stop_requested,)),
    "nobody goes on alone who was not asked to": (MEMBER_RULES, range(141, 149), set(), (recovering,)),
    "before a boot the broker is down": (MEMBER_RULES, range(210, 500), {232}, (broker_down,)),
    "a founding is given up only by its founder": (MEMBER_RULES, range(510, 561), {530}, (founding_boot,)),
    "a join is given up only by who joins": (MEMBER_RULES, range(570, 596), set(), (joining_boot,)),
    "of a member whose broker is up": (MEMBER_RULES, range(604, 651), set(), UP),
    "for the cluster acts one": (MONITOR_RULES, range(742, 888), {745, 760, 820}, (lease_is_mine,)),
}


@pytest.mark.parametrize(("rules", "numbers", "others", "wanted"), SECTIONS.values(), ids=SECTIONS)
def test_each_row_says_when_it_is_its_turn(
    rules: tuple[Rule, ...], numbers: range, others: set[int], wanted: tuple[Condition, ...]
) -> None:
    """A row that leans on those above it acts out of turn as soon as one of them is changed."""
    rows = [rule for rule in rules if rule.number in numbers and rule.number not in others]

    assert rows
    assert [rule.number for rule in rows if not any(condition in rule.when for condition in wanted)] == []
