"""The proxy, in the rendered stack and on the in-memory Swarm."""

from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.cli.swarm.changes import _say_addresses
from rmqcluster.deploy.swarm.deploy import changes, report
from rmqcluster.deploy.swarm.engine.service_progress import await_running
from rmqcluster.deploy.swarm.facts import PROXY, PROXY_ROLE, ROLE_LABEL
from rmqcluster.deploy.swarm.project import wanted
from rmqcluster.deploy.swarm.project.proxy_wiring import CERTIFIED_NAMES, CONFIGURATION
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.errors import ConfigurationError, NotRunning
from tests.deploy.swarm.deploy.tls_rig import BROKERS, NEEDED, operator, own  # noqa: F401
from tests.deploy.swarm.deploy.up_rig import swarm  # noqa: F401
from tests.deploy.swarm.stack_fakes import FakeEngine, node, task
from tests.deploy.swarm.stack_places import GIVEN, add, assert_docker_takes, edit, made

DEPLOY = f"deploy {PROXY}"


@pytest.fixture
def with_addresses(operator, monkeypatch):  # noqa: F811
    monkeypatch.setattr("rmqcluster.cli.swarm.changes._say_addresses", _say_addresses)


def rendered(place, **variables):
    return Project(place, GIVEN | {"PROXY": "1"} | variables).render()


@pytest.mark.parametrize("released", [False, True])
def test_the_setting_adds_one_service_and_changes_no_other(tmp_path, released):
    place = made(tmp_path, released=released)
    stack = rendered(place)
    assert stack["services"].pop(PROXY)["ports"] == []
    assert stack == Project(place, GIVEN).render()
    assert_docker_takes(rendered(place), place)


@pytest.mark.parametrize(
    ("variables", "ports"),
    [
        ({"PUBLISH": "1"}, {5672: 5682}),
        ({"PUBLISH": "1", "TLS": "1", "PROXY_AMQPS_PORT": "443"}, {5671: 443}),
        ({"PUBLISH_PROTOCOLS": "1", "TLS": "both"}, {1883: 1893, 8883: 8893}),
    ],
)
def test_it_publishes_what_is_asked_for(tmp_path, variables, ports):
    edit(made(tmp_path) / "enabled_plugins", "[", "[rabbitmq_mqtt,")
    service = rendered(tmp_path, **variables)["services"][PROXY]
    assert {port["target"]: port["published"] for port in service["ports"]} == ports


def test_its_checks_follow_the_members(tmp_path):
    (made(tmp_path) / "rabbitmq.conf").write_text("management.ssl.port = 15999\n")
    setup = Project(tmp_path, GIVEN).proxy_setup()
    assert (setup.members[0].management_port, setup.is_management_tls) == (15999, True)


def test_a_service_of_that_name_is_not_replaced(tmp_path):
    add(made(tmp_path), services=f"{PROXY}: {{image: mine}}")
    with pytest.raises(ConfigurationError, match="Rename that service"):
        rendered(tmp_path)


@pytest.mark.parametrize("line", ["", "PROXY=1"])
def test_neither_an_update_nor_a_web_proxy_switches_it(run, line):
    Path(".env").write_text(f"{line}\n")
    assert run("init", ".", "--overwrite")[0] == 0
    assert wanted.find(Path.cwd(), {"PROXY": "http://web.example:3128"}).has_proxy == bool(line)


def test_only_ready_hosts_are_counted_and_waited_for():
    engine = FakeEngine(hosts=(node("manager1"), node("b"), node("c", state="down"), node("d", takes_tasks=False)))
    rejected = [task(host, node_id=f"id-{host}", state="rejected") for host in "bcd"]
    engine.start(PROXY, task("a"), *rejected, labels={ROLE_LABEL: PROXY_ROLE})
    assert report.proxy_count(engine, "fog") == (1, 2)
    with pytest.raises(NotRunning, match="rejected on b"):
        await_running(engine, "fog", [PROXY], 0, print)

    engine.running[PROXY].insert(0, task("b2", node_id="id-b"))
    await_running(engine, "fog", [PROXY], 0, print)
    assert report.services_text(engine, "fog").count(f"{PROXY} running on") == 2


def test_a_paused_update_is_explained_by_the_task_that_failed():
    engine = FakeEngine()
    failed = task("b", wanted="shutdown", state="failed", words="unable to find user haproxy")
    engine.start(PROXY, task("c", state="ready"), failed, task("a"), labels={ROLE_LABEL: PROXY_ROLE}, update="paused")
    with pytest.raises(NotRunning, match="unable to find user haproxy"):
        await_running(engine, "fog", [PROXY], 0, print)


@pytest.mark.ci
def test_it_restarts_only_when_the_plan_says_so(operator, with_addresses):  # noqa: F811
    assert "@{{.Node.ID}}.rabbitmq-proxy.internal:5672/" in operator.up(PROXY="1")
    assert operator.run("haproxy")[1] == operator.descriptions()[PROXY]["environment"][CONFIGURATION]
    assert changes.PROXY_RESTARTS not in operator.up(RMQCLUSTER_LOG="json")
    assert DEPLOY not in operator.swarm.changes

    operator.swarm.there[PROXY] = replace(operator.swarm.there[PROXY], update="paused")
    assert changes.PROXY_RESTARTS in operator.up()
    assert operator.swarm.changes == [DEPLOY]

    assert changes.PROXY_RESTARTS in operator.up(RMQCLUSTER_SIZE="5")
    assert operator.swarm.changes[0] == DEPLOY
    assert "rabbitmq5:5672" in operator.descriptions()[PROXY]["environment"][CONFIGURATION]

    assert changes.PROXY_REMOVED in operator.up(PROXY="0")
    assert operator.swarm.changes == [f"remove {PROXY}"]


@pytest.mark.ci
def test_members_get_its_names_before_it_starts(operator):  # noqa: F811
    operator.up(TLS="1")
    operator.up(PROXY="1")
    *members, last = (change for change in operator.swarm.changes if change.startswith("deploy"))
    assert (sorted(members), last) == ([f"deploy {name}" for name in BROKERS], DEPLOY)


@pytest.mark.ci
def test_a_given_certificate_needs_its_names(operator, with_addresses):  # noqa: F811
    refusal = operator.refused(TLS="1", PROXY="1", **own("first"))
    assert "not valid for rabbitmq-proxy, *.rabbitmq-proxy.internal" in refusal
    assert "PROXY=0" in refusal
    assert "@rabbitmq-proxy:5671/" in operator.up(**own("second", (*NEEDED, *CERTIFIED_NAMES)))


def test_another_grace_period_does_not_restart_it(tmp_path):
    made(tmp_path)
    patient = Project(tmp_path, GIVEN | {"RMQCLUSTER_PEER_TIMEOUT_SECONDS": "35"})
    assert patient.proxy_setup() == Project(tmp_path, GIVEN).proxy_setup()
