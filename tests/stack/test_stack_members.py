"""Any size from the files of any release, edited or not."""

from pathlib import Path

import pytest

from rmqcluster.errors import ConfigurationError
from rmqcluster.swarm import directory
from rmqcluster.swarm.project import Project, brokers

TOP = Path(__file__).parent.parent.parent


@pytest.fixture
def place(tmp_path):
    directory.copy(directory.names(), tmp_path)
    return tmp_path


def edit(path, old, new):
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def ports(stack, target):
    services = (stack["services"][name] for name in brokers(stack))
    return [port["published"] for one in services for port in one["ports"] if port["target"] == target]


@pytest.mark.parametrize("size", [1, 3, 5, 7])
def test_everything_of_a_member_follows_its_number(size):
    stack = Project(TOP, {"RMQCLUSTER_SIZE": str(size), "PUBLISH": "1"}).render()

    assert brokers(stack) == [f"rabbitmq{n + 1}" for n in range(size)]
    for target, first in ((15672, 15672), (5672, 5672), (15681, 15680)):
        assert ports(stack, target) == list(range(first, first + size))
    for n, name in enumerate(brokers(stack)):
        one = stack["services"][name]
        label = f"manager-rep{n}" if n else "manager-master"
        assert one["deploy"]["placement"]["constraints"] == [f"node.labels.{label} == true"]
        assert (one["hostname"], one["volumes"][0]["source"]) == (name, f"{name}_data")
        assert f"{name}_data" in stack["volumes"]
        assert one["environment"]["RMQCLUSTER_SIZE"] == str(size)


@pytest.mark.parametrize("size", ["0", "2", "4", "9", "five", "-1", "3.0"])
def test_other_sizes_are_refused(size):
    with pytest.raises(ConfigurationError, match=r"RMQCLUSTER_SIZE: .* give 1, 3, 5 or 7"):
        Project(TOP, {"RMQCLUSTER_SIZE": size}).render()


def test_a_member_is_the_same_however_many_are_described():
    mine = Project(TOP, {"PUBLISH": "1"})
    most = mine.render(7)["services"]
    for count in range(1, 8):
        stack = mine.render(count)
        assert len(brokers(stack)) == count
        assert all(one == most[name] for name, one in stack["services"].items())
    assert most["rabbitmq7"]["environment"]["RMQCLUSTER_SIZE"] == "3"


def test_variables_of_further_members():
    given = {"RABBITMQ3_PLACEMENT": "node.hostname == c", "RABBITMQ5_PLACEMENT": "node.hostname == e"}
    given |= {"RABBITMQ3_CONSOLE_PORT": "25674", "RABBITMQ5_CONSOLE_PORT": "80", "SINGLE_HOST": "1"}
    stack = Project(TOP, given).render(6)

    assert ports(stack, 15672) == [15672, 15673, 25674, 25675, 80, 25677]
    placed = [stack["services"][f"rabbitmq{n}"]["deploy"]["placement"]["constraints"] for n in (4, 5)]
    assert placed == [["node.role == manager"], ["node.hostname == e"]]


def test_one_port_for_all_members_stays_one():
    stack = Project(TOP, {f"RABBITMQ{n}_CONSOLE_PORT": "15672" for n in (1, 2, 3)}).render(5)
    assert ports(stack, 15672) == [15672] * 5


@pytest.mark.parametrize(("third", "fourth"), [("mq-3", "mq-4"), ("third", "third_rabbitmq4")])
def test_a_further_member_never_shares_a_volume(place, third, fourth):
    edit(place / "compose.yml", "rabbitmq3_data", third)
    stack = Project(place, {}).render(4)
    assert stack["services"]["rabbitmq4"]["volumes"][0]["source"] == fourth
    assert fourth in stack["volumes"]

    edit(place / "compose.yml", f"  {third}:\n", f"  {third}: {{name: storage}}\n")
    with pytest.raises(ConfigurationError, match=f"rabbitmq4 needs {fourth} in volumes.* its own name"):
        Project(place, {}).render(4)
