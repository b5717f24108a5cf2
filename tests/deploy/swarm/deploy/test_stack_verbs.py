"""The verbs that set up, change and remove a cluster, on the in-memory Swarm and where they are refused."""

import io
import json
import subprocess
import sys
from pathlib import Path

import pytest

from rmqcluster.cli import main
from tests.deploy.swarm.deploy.up_rig import running, swarm  # noqa: F401 - fixtures


@pytest.fixture
def typed(run, capsys):
    def call(*words):
        code = main.run(words)
        return code, *capsys.readouterr()

    return call


def test_a_stack_is_deployed_from_another_directory(swarm, typed, monkeypatch, tmp_path):  # noqa: F811
    monkeypatch.chdir(tmp_path)
    code, _, err = typed("--stack", "./project", "up")

    assert code == 0, err
    assert "rabbitmq3" in swarm.there
    assert not (tmp_path / ".gitignore").exists()


def test_the_plan_of_a_restart_orders_none(running, typed):  # noqa: F811
    code, out, _ = typed("restart", "--plan", "--json")

    assert (code, running.changes) == (0, [])
    assert all(f"rabbitmq{number}" in str(json.loads(out)["steps"]) for number in (1, 2, 3))
    assert "up to date" in typed("up", "--plan")[1]


@pytest.mark.parametrize("option", ["--nodes=3", "--no-tasks", "--rabbitmq=4.2", "--tls", "--quorum-vhosts=all"])
def test_a_stack_refuses_the_options_of_the_demo(swarm, typed, option):  # noqa: F811
    code, _, err = typed("up", option)

    assert (code, swarm.changes) == (64, [])
    assert "is not for a stack" in err


@pytest.mark.parametrize("words", ["down", "clean --yes", "clean --name other", "down --plan", "clean --plan"])
def test_nothing_is_removed_without_its_confirmation(deployed, typed, monkeypatch, words):
    monkeypatch.setenv("DOCKER_HOST", deployed.environment["DOCKER_HOST"])
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))

    assert typed("--stack", "fog", *words.split())[0] == (0 if "--plan" in words else 1)
    assert deployed.changes == []


@pytest.mark.parametrize("words", ["up", "scale 3", "restart", "rotate cookie", "app a", "down", "clean", "kill 1"])
def test_plain_hosts_are_told_what_to_do_instead(typed, words):
    code, _, err = typed(*words.split())

    assert code == 64
    assert "On plain hosts, " in err


def test_init_takes_the_name_that_the_new_stack_gets(typed):
    assert typed("--stack", "other", "init")[0] == 64
    assert not Path(".env").exists()
    assert typed("--stack", "fog", "init")[0] == 0
    assert Path(".env").exists()


def test_members_that_are_unknown_are_not_left_out(typed):
    assert typed("haproxy")[:2] == (78, "")


@pytest.mark.ci
def test_the_verbs_are_imported_without_the_sdk_of_docker():
    modules = "import sys; sys.modules['docker'] = None; from rmqcluster.cli.lifecycle import "
    subprocess.run([sys.executable, "-c", modules + "changes, parts, setup"], check=True, timeout=60)
