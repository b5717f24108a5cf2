"""Any size from the files of any release, edited or not."""

from pathlib import Path

import pytest

from rmqcluster.deploy.swarm.facts import MEMBERS
from rmqcluster.deploy.swarm.project.wanted import Project, brokers
from rmqcluster.errors import ConfigurationError
from tests.deploy.swarm.stack_places import GIVEN, assert_docker_takes, edit, made

TOP = Path(__file__).parents[4]


@pytest.fixture(params=[False, True], ids=["today", "released"])
def place(tmp_path, request):
    return made(tmp_path, released=request.param)


def ports(stack, target):
    services = (stack["services"][name] for name in brokers(stack))
    return [port["published"] for one in services for port in one["ports"] if port["target"] == target]


@pytest.mark.ci
@pytest.mark.parametrize("size", [1, 3, 5, 7])
def test_everything_of_a_member_follows_its_number(place, size):
    stack = Project(place, GIVEN | {"RMQCLUSTER_SIZE": str(size), "PUBLISH": "1", "TASKS": "1"}).render()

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
    assert_docker_takes(stack, place)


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


@pytest.mark.ci
@pytest.mark.parametrize(("third", "fourth"), [("mq-3", "mq-4"), ("third", "third_rabbitmq4")])
def test_a_further_member_never_shares_a_volume(place, third, fourth):
    edit(place / "compose.yml", "rabbitmq3_data", third)
    stack = Project(place, {}).render(4)
    assert stack["services"]["rabbitmq4"]["volumes"][0]["source"] == fourth
    assert fourth in stack["volumes"]

    edit(place / "compose.yml", f"  {third}:\n", f"  {third}: {{name: storage}}\n")
    with pytest.raises(ConfigurationError, match=f"rabbitmq4 needs {fourth} in volumes.* its own name"):
        Project(place, {}).render(4)


def test_ports_and_files_of_the_user_reach_further_members(place):
    for n in (1, 2, 3):
        own = f"configs: [{{source: cert{n}, target: /tls.pem}}]\n    ports:\n      - '{1882 + n}:1883'"
        edit(place / "compose.yml", f"hostname: rabbitmq{n}\n    ports:", f"hostname: rabbitmq{n}\n    {own}")
        edit(place / "compose.yml", "\nconfigs:\n", f"\nconfigs:\n  cert{n}: {{file: rabbitmq{n}.pem}}\n")
        (place / f"rabbitmq{n}.pem").write_text(f"certificate {n}")
    with pytest.raises(ConfigurationError, match=r"rabbitmq4\.pem, which compose\.yml names, cannot be read"):
        Project(place, {}).render(4)

    (place / "rabbitmq4.pem").write_text("certificate 4")
    stack = Project(place, {}).render(4)
    fourth = stack["services"]["rabbitmq4"]
    assert ports(stack, 1883) == [1883, 1884, 1885, 1886]
    assert {port["mode"] for port in fourth["ports"]} == {"host"}
    assert stack["configs"][fourth["configs"][0]["source"]]["file"] == "rabbitmq4.pem"
    assert_docker_takes(stack, place)


def test_a_placement_written_into_the_file_is_not_copied(place):
    edit(place / "compose.yml", "${RABBITMQ3_PLACEMENT:-node.labels.manager-rep2 == true}", "node.hostname == c")
    fourth = Project(place, {}).render(4)["services"]["rabbitmq4"]
    assert fourth["deploy"]["placement"]["constraints"] == ["node.labels.manager-rep3 == true"]


def test_members_added_by_hand_are_not_scaled_away(place):
    more = "".join(f"  rabbitmq{n}: {{<<: *broker, deploy: *deploy-broker}}\n" for n in (4, 5))
    edit(place / "compose.yml", "\nservices:\n", f"\nservices:\n{more}")
    assert len(brokers(Project(place, {}).render())) == Project(place, {}).size == 5


@pytest.mark.parametrize("size", [1, 3, 7])
def test_haproxy_has_a_server_for_each_member(run, size):
    code, out, _ = run("haproxy", RMQCLUSTER_SIZE=str(size))
    servers = [line.split() for line in out.splitlines() if " track members/" in line]

    assert code == 0
    assert servers == [["server", name, f"{name}:5672", "track", f"members/{name}"] for name in MEMBERS[:size]]


def test_a_short_port_in_the_file_of_published_ones(place):
    for n in (1, 2, 3):
        start = f"  rabbitmq{n}:\n    ports:\n"
        edit(place / "compose.publish.yml", start, f"{start}      - ${{RABBITMQ{n}_MQTT_PORT:-{1882 + n}}}:1883\n")
    stack = Project(place, {"PUBLISH": "1", "RABBITMQ5_MQTT_PORT": "2000"}).render(5)

    assert ports(stack, 1883) == [1883, 1884, 1885, 1886, 2000]
    assert {port["mode"] for port in stack["services"]["rabbitmq5"]["ports"]} == {"host"}
