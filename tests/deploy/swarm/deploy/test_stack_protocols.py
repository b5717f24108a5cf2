"""The ports of MQTT, STOMP, streams and WebSockets, in the rendered stack and on the in-memory Swarm."""

from pathlib import Path

import pytest

from rmqcluster.deploy.swarm.deploy import report, tls
from rmqcluster.deploy.swarm.project import wanted
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.errors import ConfigurationError
from tests.deploy.swarm.deploy.tls_rig import here, operator  # noqa: F401
from tests.deploy.swarm.deploy.up_rig import swarm  # noqa: F401
from tests.deploy.swarm.stack_places import GIVEN, assert_docker_takes, edit, made

ALL = "rabbitmq_mqtt,rabbitmq_stomp,rabbitmq_stream,rabbitmq_web_mqtt,rabbitmq_web_stomp"
# Of the second member, with its console.
PLAIN = {15672: 15673, 1883: 1884, 61613: 61614, 5552: 5553, 15675: 15702, 15674: 15722}
ENCRYPTED = {15671: 15670, 8883: 8884, 61614: 61624, 5551: 5563, 15676: 15712, 15673: 15732}


def enable(place, plugins=ALL):
    edit(place / "enabled_plugins", "[", f"[{plugins},")
    return place


def ports(services):
    return {port["target"]: port["published"] for port in services["rabbitmq2"]["ports"]}


def rendered_ports(place, **variables):
    return ports(Project(place, GIVEN | variables).render()["services"])


@pytest.mark.parametrize("released", [False, True])
def test_only_the_setting_opens_new_ports(tmp_path, released):
    place = made(tmp_path, released=released)
    before = rendered_ports(place, PUBLISH="1")
    enable(place)
    assert rendered_ports(place) == {15672: 15673}
    assert rendered_ports(place, PUBLISH="1") == before | {5552: 5553}
    assert rendered_ports(place, PUBLISH_PROTOCOLS="1") == PLAIN


def test_a_port_can_be_chosen_and_a_dependency_stays_inside(tmp_path):
    place = enable(made(tmp_path), "rabbitmq_web_mqtt")
    assert rendered_ports(place, PUBLISH_PROTOCOLS="1", RABBITMQ2_WEB_MQTT_PORT="80") == {15672: 15673, 15675: 80}
    with pytest.raises(ConfigurationError, match="RABBITMQ2_WEB_MQTT_PORT"):
        rendered_ports(place, PUBLISH_PROTOCOLS="1", RABBITMQ2_WEB_MQTT_PORT="web")


@pytest.mark.parametrize(
    ("plugin", "lines", "unused"),
    [
        ("shovel", "PUBLISH_PROTOCOLS=1", ["PUBLISH_PROTOCOLS"]),
        ("mqtt", "RABBITMQ2_MQTT_PORT=7", ["RABBITMQ2_MQTT_PORT"]),
        ("mqtt", "PUBLISH_PROTOCOLS=1\nRABBITMQ2_MQTT_PORT=7\nRABBITMQ2_MQTT_TLS_PORT=8", ["RABBITMQ2_MQTT_TLS_PORT"]),
        ("mqtt", "PUBLISH_PROTOCOLS=1\nTLS=1\nRABBITMQ2_MQTT_TLS_PORT=8", []),
    ],
)
def test_a_variable_without_effect_is_named(tmp_path, plugin, lines, unused):
    place = enable(made(tmp_path), f"rabbitmq_{plugin}")
    (place / ".env").touch(0o600)
    (place / ".env").write_text(lines)
    assert [line.partition(": not used")[0] for line in wanted.find(place, {}).warnings] == unused


@pytest.mark.ci
def test_the_ports_follow_tls(operator):  # noqa: F811
    enable(Path.cwd())
    operator.up(PUBLISH_PROTOCOLS="1")
    assert ports(operator.descriptions()) == PLAIN

    operator.up(TLS="1")
    assert ports(operator.descriptions()) == PLAIN | ENCRYPTED
    environment = operator.descriptions()["rabbitmq2"]["environment"]
    assert [environment[f"RMQCLUSTER_ADVERTISED_STREAM_{name}"] for name in ("PORT", "TLS_PORT")] == ["5553", "5563"]

    operator.up()
    assert ports(operator.descriptions()) == ENCRYPTED

    operator.swarm.publish("rabbitmq1", 8883)  # this Swarm does not derive a service's ports from its description
    assert report.protocols(operator.swarm, "fog") == ["MQTT with TLS:  10.0.0.1:8883"]


@pytest.mark.ci
def test_seven_members_fit_on_one_host(swarm):  # noqa: F811
    enable(Path.cwd())
    stack = tls.settled(here(TLS="both", PUBLISH="1", PUBLISH_PROTOCOLS="1", RMQCLUSTER_SIZE="7"), swarm).render()
    numbers = [port["published"] for service in stack["services"].values() for port in service.get("ports", ())]
    assert len(set(numbers)) == len(numbers) == 7 * 15 + 3
    assert_docker_takes(stack, Path.cwd())


@pytest.mark.ci
def test_a_port_in_the_files_is_published_while_something_listens_there(operator):  # noqa: F811
    def of_mqtt(**variables):
        stack = tls.settled(here(PUBLISH="1", **variables), operator.swarm).render()
        return {target: number for target, number in ports(stack["services"]).items() if target in (1883, 8883)}

    enable(Path.cwd())
    edit(Path("compose.publish.yml"), "  rabbitmq3:", '      - "2000:1883"\n  rabbitmq3:')
    assert of_mqtt(TLS="both") == {1883: 2000}
    assert of_mqtt(TLS="both", PUBLISH_PROTOCOLS="1") == {1883: 2000, 8883: 8884}
    assert of_mqtt() == {}
    assert "TLS=1 closes port 1883 of MQTT" in operator.up(TLS="1", PUBLISH="1")

    Path("rabbitmq.conf").write_text("mqtt.listeners.ssl.default = 1883\n")
    assert of_mqtt() == {1883: 2000}


@pytest.mark.ci
def test_a_plan_says_when_transient_queues_stay_denied(operator):  # noqa: F811
    assert "stays denied" not in operator.up(RMQCLUSTER_TRANSIENT_QUEUES="false")
    assert "stays denied" in operator.up(RMQCLUSTER_TRANSIENT_QUEUES="true")
    assert "stays denied" not in operator.up(RMQCLUSTER_TRANSIENT_QUEUES="")
