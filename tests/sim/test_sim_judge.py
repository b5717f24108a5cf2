"""The judge accepts a hold only if the world justifies it, and its advice ends in HEALTHY."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.remarks import HoldKind
from rmqcluster.cluster.rules.shared import holding
from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES
from tests.sim.plants import Plant, without
from tests.sim.scenes import Scene, run_scene

pytestmark = pytest.mark.ci


def holding_blank_disks(advice):
    """A blank disk under a known name is always held, by the rule that may hold it."""

    def hold(_):
        return holding("BLANK DISK", advice, HoldKind.BLANK_DISK)

    rules = tuple(replace(rule, then=hold) if rule.number == 250 else rule for rule in MEMBER_RULES)
    return Plant("always held", rules, without(MONITOR_RULES, 876))


@pytest.mark.parametrize(
    ("disk", "verdict"), [("blank", "does not see ['rabbit@n3']"), ("moved", "the advice leads nowhere")]
)
def test_a_needless_hold_and_useless_advice_both_fail(disk, verdict):
    scene = Scene(("running", "running", disk), "none", "kept")

    assert verdict in str(run_scene(scene, holding_blank_disks("wait")).failure)
