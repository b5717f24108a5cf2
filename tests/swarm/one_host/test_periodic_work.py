"""What a stack does by itself once a minute. These tests follow others of their group, and so seldom have to wait."""

import json

import pytest

from tests.support.common import wait_until
from tests.support.swarm.images import OFFICIAL, Images
from tests.support.swarm.stack import COMES_BACK_SECONDS, Stack

pytestmark = [pytest.mark.timeout(900), pytest.mark.xdist_group("one-host")]


@pytest.mark.smoke
def test_it_makes_restore_points_unasked(stack: Stack, images: Images) -> None:
    if images.suite not in ("sid", OFFICIAL):
        pytest.skip("messages are saved from RabbitMQ 4.2 on")

    def is_complete() -> bool:
        return (stack.status().get("backups") or {}).get("complete_point_age_seconds") is not None

    def newest_with_tasks() -> dict[str, object] | None:
        """The first point may precede the scheduler's first start, when there are no tables of tasks to save."""
        newest = json.loads(stack.succeeds("backup", "list", "--json"))["points"][-1]
        return None if newest["tasks"] is None else newest

    wait_until(is_complete, COMES_BACK_SECONDS, "the status has a point that lacks nothing")
    newest = wait_until(newest_with_tasks, COMES_BACK_SECONDS, "the newest point has the task database")

    assert (newest["place"], newest["directory_included"]) == ("the volume on manager1", True)


@pytest.mark.smoke
def test_the_workload_is_checked(stack: Stack, images: Images) -> None:
    """The meters read RabbitMQ's internals, so each new version has to be tried."""
    if images.suite == "bookworm":
        pytest.skip("warnings need RabbitMQ 3.13")
    wait_until(lambda: stack.status().get("unchecked") == [], COMES_BACK_SECONDS, "every kind of warning is checked")
