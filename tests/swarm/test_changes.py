"""Changes on three hosts that are killed, under load. The tests follow each other, as a stack's life does."""

import json

import pytest

from rmqcluster.deploy.swarm.facts import MEMBERS, ONE_SHOT_LABEL
from tests.support.drivers.traffic import goes_on
from tests.support.swarm.images import Images
from tests.support.swarm.stack import BROKERS, NAME, Stack
from tests.support.swarm.swarms import Swarm

pytestmark = [pytest.mark.timeout(2400), pytest.mark.alone]


@pytest.fixture(scope="module")
def stack(upgrade_images: Images, three: Swarm, tmp_path_factory: pytest.TempPathFactory) -> Stack:
    """On RabbitMQ 4.2. The fourth and fifth member will share the hosts of the first two."""
    for host, label in zip(three.hosts, ("manager-rep3", "manager-rep4"), strict=False):
        three.manager.docker("node", "update", "--label-add", f"{label}=true", host.name)
    found = Stack(three, tmp_path_factory.mktemp("stack"))
    found.choose_series("4.2")
    print(found.make("up"))
    return found


def test_killed_changes_continue_from_another_manager(stack: Stack) -> None:
    """4.2 -> 4.3, then 3 -> 5 -> 3 members, under one ledger."""
    one, two, three = stack.swarm.hosts
    with stack.under_load(one, restarts=BROKERS) as ledger:
        stack.choose_series("4.3")
        print(stack.killed("up", host=two, at=": restarted", after=15))
        print(stack.make("up", host=three))
        assert [row["version"][:3] for row in stack.status()["members"]] == ["4.3"] * 3
        goes_on(ledger)

        print(stack.killed("scale", "5", host=three, at=": add rabbitmq5", after=10))
        stack.make("redis-flush")
        print(stack.make("up", host=one))
        assert _members(stack) == list(MEMBERS[:5])
        assert _replicas(stack) == set(MEMBERS[:5])
        goes_on(ledger)

        print(stack.killed("scale", "3", host=one, at=": move all replicas off", after=10))
        print(stack.make("up", host=two))
        assert _members(stack) == list(BROKERS)
        assert _replicas(stack) == set(BROKERS)

    assert set(stack.brokers()) == set(BROKERS)
    assert f"{NAME}_rabbitmq4_data" in one.docker("volume", "ls", "--quiet")
    assert "the running stack is up to date" in stack.make("up")
    assert not [name for name in one.docker("config", "ls", "--format", "{{.Name}}").split() if name.count("_") == 1]
    assert one.docker("service", "ls", "--quiet", "--filter", f"label={ONE_SHOT_LABEL}") == ""


def test_a_stack_grows_again_over_old_volumes(stack: Stack) -> None:
    print(stack.succeeds("scale", "5", "--yes"))

    assert _members(stack) == list(MEMBERS[:5])
    assert "HEALTHY  5 of 5 members serve" in stack.make("status")


def _members(stack: Stack) -> list[str]:
    return [row["node"].partition("@")[2] for row in stack.status()["members"] if row["mutual"]]


def _replicas(stack: Stack) -> set[str]:
    """The members that hold a replica of any queue."""
    host = stack.swarm.manager
    command = ["rabbitmqctl", "list_queues", "--vhost", "/fog", "--formatter", "json", "name", "members"]
    rows = json.loads(host.docker("exec", stack.container("rabbitmq1", host), *command))
    return {node.partition("@")[2] for row in rows for node in row["members"]}
