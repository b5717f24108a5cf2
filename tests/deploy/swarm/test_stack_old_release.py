"""How a stack's releases are found out, and which commands an old one refuses."""

import re

import pytest

from rmqcluster.cli import main
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.facts import EngineUnavailable
from rmqcluster.deploy.swarm.images import image_facts
from rmqcluster.deploy.swarm.images.image_facts import ImageFacts
from rmqcluster.errors import OperationRefused
from tests.support.builders.container_builder import SPEC, node_of, service_of, task_of
from tests.support.engine_server import HERE, frame

IMAGE = SPEC["ContainerSpec"]["Image"]


def deploy(server, engine, *, node=None, image=IMAGE, state="running", host_state="ready", recorded=None):
    """One member, by default on this host. `recorded` is the release in its service's label."""
    task = task_of("t1", state, node=node or engine.my_node()) | {"Spec": {"ContainerSpec": {"Image": image}}}
    task["Status"]["ContainerStatus"]["ContainerID"] = HERE
    labels = image_facts.labels(ImageFacts(release=recorded), IMAGE)
    server.answers |= {
        "GET /services": (200, [service_of("rabbitmq1", Labels=labels), service_of("redis")]),
        "GET /tasks": (200, [task]),
        "GET /nodes": (200, [node_of(host_state, key="far")]),
    }


@pytest.mark.parametrize(
    ("situation", "expected"),
    [
        ({"recorded": "0.19.0"}, {"rabbitmq1": "0.19.0"}),
        ({"recorded": "0.19.0", "image": "sha256:former"}, {"rabbitmq1": "from its container"}),
        ({}, {"rabbitmq1": "from its container"}),
        ({"node": "far"}, {"rabbitmq1": "from a job"}),
        ({"node": "far", "image": "rmqcluster:latest"}, {"rabbitmq1": None}),
        ({"node": "far", "host_state": "down"}, {"rabbitmq1": None}),
        ({"state": "failed"}, {}),
    ],
)
def test_the_release_is_that_of_the_running_container(deployed, engine, monkeypatch, situation, expected):
    deploy(deployed, engine, **situation)
    deployed.commands.append(frame("from its container\n"))
    monkeypatch.setattr(containers, "last_line_of_job", lambda *_: "from a job")

    assert image_facts.running_releases(engine, "fog") == expected


def test_a_job_that_fails_leaves_the_release_unknown(deployed, engine, monkeypatch):
    def fail(*_):
        raise EngineUnavailable("no answer")

    deploy(deployed, engine, node="far")
    monkeypatch.setattr(containers, "last_line_of_job", fail)

    assert image_facts.running_releases(engine, "fog") == {"rabbitmq1": None}


@pytest.mark.usefixtures("run")
@pytest.mark.parametrize("command", ["up", "restart --yes", "purge --all --yes", "backup b.zip", "pause", "status"])
def test_an_old_stack_only_shows_its_status(deployed, engine, monkeypatch, capsys, command):
    deploy(deployed, engine, recorded="0.18.2")
    deployed.commands.append(frame("HEALTHY\n"))
    monkeypatch.setenv("DOCKER_HOST", deployed.environment["DOCKER_HOST"])

    code = main.run(["--stack", "fog", *command.split()])

    out, err = capsys.readouterr()
    if command == "status":
        assert (code, out.split()[0]) == (0, "HEALTHY")
    else:
        assert (code, deployed.changes) == (OperationRefused.exit_code, [])
        assert "rabbitmq1 (0.18.2)" in err
        assert re.search(r"git checkout 6e3c367a\), and type: .* build && .* up$", err, re.MULTILINE)
