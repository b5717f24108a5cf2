"""What `status` and `up` say about the lines of `.env` that place the services of a lost host."""

# ruff: noqa: F811 - fixtures

from dataclasses import replace

import pytest

from rmqcluster.deploy.swarm.deploy import report
from tests.deploy.swarm.deploy.up_rig import swarm  # noqa: F401 - fixtures
from tests.deploy.swarm.stack_fakes import STACK, node

LINES = "RABBITMQ2_PLACEMENT, WORKER_SMALL_PLACEMENT"


@pytest.fixture
def moved(swarm, run):
    """A stack whose second member and small workers are placed by their host's name."""
    swarm.hosts += (node("second", is_manager=False),)
    code, _, err = run("up", TASKS="1", **dict.fromkeys(LINES.split(", "), "node.hostname == second"))
    assert code == 0, err
    return swarm


@pytest.mark.parametrize("is_removed", [False, True])
def test_status_and_up_name_the_lines_to_set(moved, run, is_removed):
    first, second = moved.hosts
    moved.hosts = (first,) if is_removed else (first, replace(second, state="down"))

    assert f"set {LINES} in .env to node.hostname == NEW" in report.services_text(moved, STACK)
    assert LINES in run("up")[2]


def test_a_host_that_is_only_drained_is_not_called_lost(moved):
    first, second = moved.hosts
    moved.hosts = (first, replace(second, takes_tasks=False))

    assert "PLACEMENT" not in report.services_text(moved, STACK)
