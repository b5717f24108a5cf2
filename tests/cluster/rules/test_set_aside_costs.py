"""The costs that any member has seen keep a member that limps in service."""

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.core import limping
from rmqcluster.cluster.core.links import Needs
from rmqcluster.cluster.rules.set_aside import yields
from rmqcluster.cluster.store import link_reports
from tests.support.builders.link_builder import BOTH_LINKS_OF_A, reports, with_links
from tests.support.builders.rule_builder import A, B, C

COOKIE = Secret("cookie")
UNNAMED_LINKS = {"needs": Needs(has_unnamed_links=True)}


def uses_mail_on(node):
    return {"needs": Needs(used_copies=((node, "/ mail"),))}


def limps(**changes):
    return with_links(reports(*BOTH_LINKS_OF_A, **changes))


@pytest.mark.parametrize(
    ("changes", "obstacle", "drain_overrules"),
    [
        ({"b": uses_mail_on(A)}, f"{A} has the only copy of the queue / mail", True),
        ({"a": UNNAMED_LINKS}, f"the federation links on {A} would lose messages", False),
    ],
)
def test_the_fault_is_only_named(changes, obstacle, drain_overrules):
    findings = limping.findings(limps(**changes))

    assert not yields(limps(**changes))
    assert obstacle in findings.obstacle
    assert (A in findings.drainable) is drain_overrules
    assert yields(limps(**changes, c={"drain_of": A})) is drain_overrules


@pytest.mark.parametrize("changes", [{"a": uses_mail_on(B)}, {"b": uses_mail_on(C)}, {"b": UNNAMED_LINKS}])
def test_what_stopping_another_member_would_cost_does_not_count(changes):
    assert yields(limps(**changes))


@pytest.mark.parametrize("changes", [{"c": uses_mail_on(B)}, {"b": UNNAMED_LINKS}])
def test_the_other_end_of_a_single_link_yields_instead(changes):
    assert limping.limping(with_links(reports({A, B}))) == B
    assert limping.limping(with_links(reports({A, B}, **changes))) == A


def test_the_costs_travel():
    needs = Needs(used_copies=((B, "/ mail"),), has_unnamed_links=True)
    signed = link_reports.encode([(reports(a={"needs": needs}).reports[A], 0.0)], "nonce", COOKIE)

    assert link_reports.decode(signed, "nonce", [COOKIE])[0][0].needs == needs
