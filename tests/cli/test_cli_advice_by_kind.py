"""Each command that the status advises is one that the real command line takes on that kind of cluster."""

import os
import re
import shlex
import socket
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.access.session import Session
from rmqcluster.base.commands import Advice, Command, Here, ServiceCommand, Shell
from rmqcluster.base.config import container_setup
from rmqcluster.base.hosting import Hosting
from rmqcluster.base.steps import LineKind, split_steps
from rmqcluster.cli import main, shell
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.cluster.core.queues.notes import in_words
from rmqcluster.cluster.core.remarks import QueueNote
from rmqcluster.cluster.core.repairs import REPAIRS
from rmqcluster.deploy.demo import state
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.operate.targets.choice import Endpoint, Named, chosen
from rmqcluster.operate.targets.opening import open_target
from tests.support.builders.failure_cases import ALL, CASES, M1, M2, M3, POLICY, reading, said, status

CONTAINER = "0123456789ab"
# How the commands of other programs may begin on each kind of cluster.
OTHER_PROGRAMS = {
    "demo": (),
    "swarm": ("docker service scale ", "df "),
    "hosts": ("ssh -t rabbitmq", "sudo journalctl "),
    "compose": ("docker compose -p shop ", "df "),
    "stack": ("docker service ", "docker stack ", "df "),
    "unnamed container": ("docker logs ", "docker ps ", "df "),
}


class ClusterReached(BaseException):
    """The command line has accepted a command, and now turns to the cluster."""


def reach(*_arguments, **_options):
    raise ClusterReached


@pytest.fixture(params=OTHER_PROGRAMS)
def kind(request, monkeypatch, tmp_path):
    """Put this process where an operator of that kind of cluster asks for the status."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("DEMO_DIR", raising=False)
    monkeypatch.setattr(Here, "shell", Shell())
    monkeypatch.setattr(shell, "_program", lambda: "rmqcluster")
    if request.param == "swarm":
        assert main.run(["init", "."]) == 0
    if request.param == "unnamed container":
        monkeypatch.setattr(container_setup, "is_in_image", lambda: True)
    if request.param in ("compose", "stack"):
        mounts = tmp_path / "mountinfo"
        mounts.write_text(f"9 8 8:1 /var/lib/docker/containers/{CONTAINER:0<64}/hostname /etc/hostname rw\n")
        monkeypatch.setattr(container_setup, "MOUNTS", mounts)
        monkeypatch.setattr(os, "getppid", lambda: 0)
        monkeypatch.setenv("RMQCLUSTER_SETUP", request.param)
        monkeypatch.setenv("COMPOSE_PROJECT_NAME", "shop")
        monkeypatch.setenv("HOSTNAME", "rabbitmq3")
    choose(request.param)
    return request.param


def choose(kind):
    shell.choose_shell(open_target(chosen(Named(demo=kind == "demo"), Endpoint.REDIS, Path.cwd(), os.environ)))


def statuses():
    """The manual's failures, each manual repair, drift, and every mismatch of members and size."""
    yield from (case() for case in CASES.values())
    notes = [QueueNote("STUCK", repair.by_hand(M2, "-a vhost", "it's")) for repair in REPAIRS]
    notes += [repair.last_resort(M2) for repair in REPAIRS if repair.last_resort]
    notes += [QueueNote("DOWN", Advice("see: ", Command("logs")))]
    notes += in_words(QueueReport((), ALL, ALL, drift=("a policy",), other_leftovers=("an exchange",)))
    yield status(reading(said(M1, notes=notes), said(M2), said(M3)))
    for count in range(1, 9):
        nodes = frozenset(f"rabbit@rabbitmq{number}" for number in range(1, count + 1))
        for size in (1, 3, 7):
            yield status(reading(*(said(node, nodes, nodes) for node in sorted(nodes))), replace(POLICY, size=size))


def advised(line_kind):
    to_do = [step for shown in statuses() for step in split_steps(shown.to_do[0])]
    return sorted({line.text for step in to_do for line in step if line.kind is line_kind})


@pytest.mark.ci
def test_every_advised_command_is_for_this_kind_of_cluster(kind, monkeypatch, capsys):
    program = f"{Here.shell.program} "
    commands = advised(LineKind.COMMAND)
    ours = [command.removeprefix(program) for command in commands if command.startswith(program)]
    monkeypatch.setattr(Session, "settings", property(reach))
    monkeypatch.setattr("rmqcluster.cli.demo.deployment.requested", reach)
    for target in ("local.DemoTarget", "stack.StackTarget"):  # this comes before the checks of each command
        monkeypatch.setattr(f"rmqcluster.operate.targets.{target}.running_releases", lambda _: {})
    for owner, name in ((Engine, "__init__"), (state, "load"), (subprocess.Popen, "__init__"), (socket, "getaddrinfo")):
        monkeypatch.setattr(owner, name, reach)

    def refusal(words):
        if kind == "demo":
            words = re.sub(r"rabbit@rabbitmq(\d)", r"rmq\1@localhost", words)
        try:
            code = main.run(shlex.split(words))
        except ClusterReached:
            return ""
        return f"exit code {code}: {capsys.readouterr().err}"

    assert len(ours) > 20
    assert [command for command in commands if not command.startswith((program, *OTHER_PROGRAMS[kind]))] == []
    assert {words: reason for words in ours if (reason := refusal(words))} == {}
    assert refusal(f"{'--demo' * (kind == 'demo')} scale 4")


def test_the_prose_hides_no_command_and_offers_no_unsupported_size():
    prose = "\n".join(advised(LineKind.PROSE))

    assert re.findall(r": +(?:rmqcluster|rabbitmqctl|rabbitmq-\w+|docker) .*|\(1\).*", prose) == []
    assert set(re.findall(r"RMQCLUSTER_SIZE=(\d+)", prose)) == set("1357")


@pytest.mark.parametrize(
    ("kind", "variables", "way_in"),
    [
        ("compose", {}, "docker compose -p shop exec rabbitmq3"),
        ("compose", {"HOSTNAME": CONTAINER}, "docker compose -p shop exec rabbitmq1"),
        ("compose", {"COMPOSE_PROJECT_NAME": ""}, f"docker exec -it {CONTAINER}"),
        ("stack", {}, f"docker exec -it {CONTAINER}"),
    ],
    indirect=["kind"],
)
def test_a_command_leads_into_the_container_unless_it_is_read_in_there(kind, variables, way_in, monkeypatch):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    choose(kind)
    assert str(Command("revive 2")) == f"{way_in} rmqcluster revive 2"

    monkeypatch.setattr(os, "getppid", lambda: 41)
    choose(kind)
    assert str(Command("revive 2")) == "rmqcluster revive 2"


@pytest.mark.parametrize("kind", ["swarm"], indirect=True)
def test_a_screen_leads_with_what_helps(kind, monkeypatch):
    monkeypatch.setenv(shell.STACK_VARIABLE, "fog")  # `status` is forwarded into a container, with this variable
    choose(kind)

    def to_do(case):
        return [" ".join(line.text for line in step) for step in split_steps(CASES[case]().to_do[0])]

    def commands(case):
        return [step.rpartition(": rmqcluster ")[2] for step in to_do(case)]

    assert "move it back to the host manager2" in to_do("blank disk, other host")[0]
    assert commands("start failed") == ["check", "up"]
    assert re.search(r"host manager2.*: df -h", to_do("disk full")[0])
    assert commands("memory alarm") == ["top", "up"]
    assert "BROKER_MEMORY" in to_do("memory alarm")[1]
    assert to_do("one too many")[0].endswith("docker service scale fog_rabbitmq4=0")
    assert commands("minority")[0] == "status"
    assert commands("another name")[1:] == [f"forget {M2}", "rejoin rabbit@4e1b22d07c5f"]


@pytest.mark.parametrize("hosting", Hosting)
@pytest.mark.parametrize("action", ["start", "stop", "logs", "all logs"])
def test_no_command_has_a_placeholder_or_a_gap_where_the_project_is_unknown(hosting, action):
    command = ServiceCommand(action, M2).written_for(Shell(hosting=hosting))

    assert not re.search(r"[A-Z]{4}|  | _", command)
