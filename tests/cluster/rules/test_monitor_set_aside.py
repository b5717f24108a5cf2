"""What the monitor does, and leaves undone, while a link is bad."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core import upkeep
from rmqcluster.cluster.core.links import Link, Needs
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MONITOR_RULES
from tests.support.builders.link_builder import BOTH_LINKS_OF_A, ON_KHEPRI, PORT, reports
from tests.support.builders.monitor_builder import LEANING, holder, under_way
from tests.support.builders.rule_builder import A, B, C

IS_ASIDE = {"is_aside": True, "yields": True, "is_up": False}


def unbalanced(links):
    return holder().but(disk=ON_KHEPRI, links=links, queues=LEANING)


def draining_c(age_seconds, **changes):
    o = under_way(OperationKind.DRAIN, C, disk=ON_KHEPRI, links=reports({B, C}, **changes))
    return decide(MONITOR_RULES, o.but(store=replace(o.store, operation_age_seconds=age_seconds)))


@pytest.mark.parametrize(
    ("links", "rule"),
    [
        (reports(), 880),
        (reports({B, C}), 873),
        (reports({A, B}, b=None), 873),
        (reports(b={"links": (Link(C, PORT, is_sound=False, loss_percent=30),)}), 873),
        (reports(b={"links": (Link(C, PORT, is_sound=False, loss_percent=100),)}), 880),
        (reports({B, C}, c=IS_ASIDE), 880),
    ],
    ids=["sound", "bad", "to an earlier release", "suspect", "closed to probes", "of a member that is set aside"],
)
def test_873_no_leader_moves_on_a_view_across_a_bad_link(links, rule) -> None:
    assert decide(MONITOR_RULES, unbalanced(links)).rule == rule


def test_a_limping_member_gives_up_the_lease_and_gets_no_leaders() -> None:
    o = unbalanced(reports(*BOTH_LINKS_OF_A))
    decision = decide(MONITOR_RULES, o)

    assert decision.rule == 710
    assert not decision.actions[0].minority
    assert upkeep.usable(o) == {B, C}


def test_706_a_drain_is_done_when_its_member_is_set_aside() -> None:
    decision = draining_c(5.0, c=IS_ASIDE)

    assert (decision.rule, decision.actions[0].outcome) == (706, "done")
    assert not draining_c(5.0, c={**IS_ASIDE, "is_up": True}).actions


def test_707_a_drain_that_a_queue_forbids_is_refused() -> None:
    needs_c = {"needs": Needs(voters=((C, "/ pair"),))}
    decision = draining_c(40.0, b=needs_c)

    assert (decision.rule, decision.actions[0].outcome) == (707, "refused")
    assert "/ pair" in decision.reason
    assert not draining_c(39.0, b=needs_c).actions
    assert not draining_c(40.0, c={"is_draining": True}).actions
    assert not draining_c(40.0, c={"yields": True}).actions
