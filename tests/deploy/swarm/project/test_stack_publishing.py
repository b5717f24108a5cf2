"""Which ports the hosts publish for a new `.env`, and for one from before the consoles and servers had switches."""

import pytest

from rmqcluster.deploy.swarm.project import environment, publishing, wanted
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.errors import ConfigurationError
from tests.deploy.swarm.stack_places import GIVEN, assert_docker_takes, made

CONSOLE, AMQP, PAGE, REDIS, POSTGRES = 15672, 5672, 15681, 6379, 5432


def published(project):
    return {port["target"] for service in project.render()["services"].values() for port in service.get("ports", ())}


def new_project(place, **variables):
    environment.write(place / ".env.example", place / ".env", variables)
    return wanted.find(place, {})


def earlier_dotenv(place, **variables):
    (made(place) / ".env").write_text("".join(f"{name}={value}\n" for name, value in (GIVEN | variables).items()))
    return place / ".env"


@pytest.mark.parametrize(
    ("switch", "ports"),
    [
        ("SINGLE_HOST", set()),
        ("PUBLISH", {AMQP, PAGE}),
        ("PUBLISH_CONSOLES", {CONSOLE}),
        ("PUBLISH_REDIS", {REDIS}),
        ("PUBLISH_POSTGRES", {POSTGRES}),
    ],
)
def test_a_new_stack_publishes_only_what_is_asked_for(tmp_path, switch, ports):
    project = new_project(made(tmp_path), TLS="0", **{switch: "1"})

    assert (published(project), project.warnings) == (ports, ())


def test_docker_takes_members_without_ports(tmp_path):
    assert_docker_takes(new_project(made(tmp_path)).render(), tmp_path)


def test_the_switches_work_with_the_files_of_a_release_and_for_further_members(tmp_path):
    variables = dict.fromkeys(publishing.SWITCHES, "no") | {"PUBLISH": "1", "RMQCLUSTER_SIZE": "5"}

    assert published(Project(made(tmp_path, released=True), GIVEN | variables)) == {AMQP, PAGE}


@pytest.mark.parametrize(
    ("port", "switch"),
    [
        ("RABBITMQ2_CONSOLE_PORT", "PUBLISH_CONSOLES=1"),
        ("RABBITMQ2_TLS_CONSOLE_PORT", "PUBLISH_CONSOLES "),
        ("REDIS_PUBLISHED_PORT", "PUBLISH_REDIS=1"),
        ("POSTGRES_PUBLISHED_PORT", "PUBLISH_POSTGRES=1"),
    ],
)
def test_a_port_that_is_closed_names_its_switch(tmp_path, port, switch):
    [warning] = new_project(made(tmp_path), PUBLISH="1", TLS="1", **{port: "7000"}).warnings

    assert warning.startswith(f"{port}: not used")
    assert switch in warning


@pytest.mark.parametrize("switch", publishing.SWITCHES)
def test_a_wrong_value_opens_nothing(tmp_path, switch):
    with pytest.raises(ConfigurationError, match=switch):
        new_project(made(tmp_path), PUBLISH="1", **{switch: "closed"}).render()


@pytest.mark.parametrize(
    ("variables", "ports"), [({}, {CONSOLE}), ({"PUBLISH": "1"}, {CONSOLE, AMQP, PAGE, REDIS, POSTGRES})]
)
def test_what_an_earlier_stack_has_open_stays_open_and_is_recorded_once(tmp_path, variables, ports):
    dotenv, said = earlier_dotenv(tmp_path, **variables), []
    before = wanted.find(tmp_path, {})
    for _ in range(2):
        publishing.record(dotenv, wanted.find(tmp_path, {}).variables, said.append)

    assert published(before) == ports
    assert wanted.find(tmp_path, {}).render() == before.render()
    assert environment.read(dotenv, {}).keys() >= set(publishing.SWITCHES)
    assert [("PUBLISH_CONSOLES=1" in line, "PUBLISH_REDIS=1" in line) for line in said] == [(True, REDIS in ports)]


def test_once_recorded_a_later_publish_opens_no_server(tmp_path):
    publishing.record(earlier_dotenv(tmp_path), GIVEN, print)

    assert published(wanted.find(tmp_path, {"PUBLISH": "1"})) == {CONSOLE, AMQP, PAGE}


def test_what_the_environment_decides_is_not_recorded(tmp_path):
    dotenv = earlier_dotenv(tmp_path)
    publishing.record(dotenv, GIVEN | {"PUBLISH": "1", "PUBLISH_CONSOLES": "no"}, print)

    assert "PUBLISH" not in dotenv.read_text()
