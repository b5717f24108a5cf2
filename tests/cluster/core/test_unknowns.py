"""Rich observations in which one voice keeps a rule from destroying something: unheard, it is no consent."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.model import BrokerPhase, Lease, Observation, Purpose, View
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES
from tests.support.builders.rule_builder import (
    ALL,
    KNOWS_ALL,
    SILENT,
    A,
    B,
    C,
    broker,
    committed,
    member,
    observe,
    operation,
    recovering,
    serving,
)
from tests.support.builders.unknowns import ignorance

WITHOUT_ME = View(frozenset({B, C}), frozenset({B, C}))
D, E = "rabbit@d", "rabbit@e"
FIVE = ALL | {D, E}
HALF_BLIND = (member(n, FIVE, view=View(FIVE, frozenset({D, E}))) for n in (D, E))
DISAGREE = member(B, WITHOUT_ME.members, view=WITHOUT_ME), member(C)
BEATS = dict.fromkeys((A, B, D, E), 10.0)
MINE = {"lease": Lease(A, "instance of a", 1), "heartbeats": BEATS, "members": FIVE}

SCENES = {
    "one peer lists me, a serving member": (
        MEMBER_RULES,
        serving(disk=KNOWS_ALL, store=committed(*DISAGREE), peer_views={B: WITHOUT_ME, C: View(ALL, ALL)}),
    ),
    "one peer lists me, who boots": (
        MEMBER_RULES,
        observe(KNOWS_ALL, broker=broker(BrokerPhase.STARTING, Purpose.DATA), store=committed(*DISAGREE)),
    ),
    "one peer lists me, who was asked to rejoin": (
        MEMBER_RULES,
        observe(KNOWS_ALL, store=committed(*DISAGREE, operation=operation(OperationKind.REJOIN, ready=True))),
    ),
    "one broker sees who is silent": (
        MONITOR_RULES,
        serving(view=View(FIVE, FIVE - {C}), store=committed(member(B, FIVE), *HALF_BLIND, **MINE)),
    ),
}


@pytest.mark.parametrize(("rules", "o"), SCENES.values(), ids=SCENES)
def test_a_voice_that_is_not_heard_is_no_consent(rules: tuple[object, ...], o: Observation) -> None:
    """S14: whoever would object may only be silent."""
    assert ignorance(rules, o) == []  # type: ignore[arg-type]


def test_a_rash_rule_is_found() -> None:
    """Of a table that takes silence for loss it is said which rule destroys, and what it does not know."""
    rash = tuple(rule for rule in MEMBER_RULES if rule.number != 142)
    found = ignorance(rash, recovering(BrokerPhase.STARTING, silence=replace(SILENT, asked=frozenset({B}))))

    assert found
    assert found[0].startswith("rule 143, not knowing ")
