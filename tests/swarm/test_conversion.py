"""`convert --all` on a lived-in stack, while the command and a member are killed."""

import conversion_rig as rig
import lived_in
import pytest
from stack import Stack
from swarm_site import SwarmSite, swarm

pytestmark = [pytest.mark.slow, pytest.mark.timeout(2400)]


def test_killed_at_each_step_and_a_member_once(single, tmp_path_factory):
    stack, place = Stack(single, tmp_path_factory.mktemp("stack")), tmp_path_factory.mktemp("place")
    swarm(stack, place, "init", ".")
    (place / "enabled_plugins").write_text(f"[rabbitmq_management,{lived_in.PLUGIN}].\n")
    swarm(stack, place, "up", "--yes")
    with stack.target() as target:
        site = SwarmSite(stack, place, target)
        site.await_healthy()
        site.home.move_in()

        rig.survives_kills(site)

        site.home.assert_intact()
