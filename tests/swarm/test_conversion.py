"""`convert --all` on a lived-in stack, while the command and a member are killed."""

import pytest

from tests.support import conversion_rig as rig
from tests.support import lived_in
from tests.support.swarm.stack import Stack
from tests.swarm.swarm_site import SwarmSite

pytestmark = [pytest.mark.slow, pytest.mark.timeout(2400)]


def test_killed_at_each_step_and_a_member_once(single, tmp_path_factory):
    stack = Stack(single, tmp_path_factory.mktemp("stack"))
    stack.init(tmp_path_factory.mktemp("place"), lived_in.PLUGIN)
    stack.succeeds("up", "--yes")
    with stack.driver() as driver:
        site = SwarmSite(stack, driver)
        site.await_healthy()
        site.home.move_in()

        rig.survives_kills(site)

        site.home.assert_intact()
