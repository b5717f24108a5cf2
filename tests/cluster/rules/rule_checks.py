"""What the test of each row asks of a decision, and which rows have one."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path

from rmqcluster.cluster.core.actions import Leave
from rmqcluster.cluster.core.model import Decision, Observation
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.rules.engine import Rule, decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES
from rmqcluster.cluster.status.causes import fix_of
from tests.support.builders.remark_builder import garbled, without_words
from tests.support.builders.unknowns import ignorance

MAY_LAST = {  # rows that only wait, without a limit, and why
    221: "no broker can run without its disk, or should while it limps; the status says what to repair",
    239: "as 240",
    638: "stopping the broker could cost the majority; the status says which disk to repair",
    240: "the lease holder replaces it as soon as that loses nothing, and announces what it waits for",
    250: "as 240",
    255: "as 240",
    365: "no disk is emptied because an answer is missing; after a minute, the status says whose",
    640: "this is no wait: the member serves",
    646: "a broker that serves data which is not ours is left alone; the sentence says what adopts it",
    650: "an unknown answer never ends a broker that serves",
    690: "a member of a minority serves again when the others return; nothing done here would bring them",
    720: "this is no wait: nothing is its to do",
    730: "as 720",
    735: "the next reading of Redis has an older roll call",
    760: "a pause ends at the time that it names, in Redis",
    815: "the operator converts the members; all brokers serve meanwhile",
    820: "nothing is done to anybody, and all brokers serve; the next heartbeat ends it",
    855: "only the operator may agree; all brokers serve meanwhile",
    873: "the status names the link to repair; nothing that is seen across it can be trusted",
    885: "the sentence says what the operator has to make alike; nothing that runs misses it",
    990: "as 720",
}


def fires(number: int, o: Observation, *actions: type) -> Decision:
    """The decision, when it comes from this row and asks for these kinds of actions; a wait has an end (S10)."""
    rules = MONITOR_RULES if any(rule.number == number for rule in MONITOR_RULES) else MEMBER_RULES
    decision = decide(rules, o)

    assert decision.rule == number, f"rule {decision.rule}: {decision.reason}"
    asked = tuple(type(a) for a in decision.actions)
    assert asked == actions, f"asked for {asked}"
    found = ignorance(rules, o)
    assert found == [], f"destroyed on an unknown answer: {found}"
    assert decision.reason
    assert decision.code is not Code.FIXABLE or fix_of(decision.reason), "the status has no advice for it"
    assert without_words(decide(rules, garbled(o))) == without_words(decision), "it goes by wording"
    assert number in MAY_LAST or has_an_end(rules, o), "a wait without an end"
    return decision


def has_an_end(rules: Sequence[Rule], o: Observation) -> bool:
    """Does this row act, or hold with a command, or give way to another one when nothing but time passes?

    An hour is more than any limit; by then the operation under way has met its deadline, and so has a long act.
    """
    decision, then = decide(rules, o), o.now + 3600.0
    store = replace(o.store, at=then, operation=None) if o.store is not None else None
    later = decide(rules, replace(o, now=then, store=store, busy=None))
    acts = any(not isinstance(action, Leave) for action in decision.actions)
    return acts or decision.held is not None or later.rule != decision.rule or later.held is not None


def rows_tested(files: Iterable[Path]) -> set[int]:
    """The numbers of the rows that the tests in these files are named after."""
    return {int(row) for file in files for row in re.findall(r"^def test_(\d+)_", file.read_text(), re.MULTILINE)}
