"""`env` gives an application the same settings as shell commands and as JSON, and never a password."""

import json
import subprocess
from pathlib import Path

import pytest

from rmqcluster.cli import main
from rmqcluster.deploy.demo import state
from rmqcluster.deploy.demo.state import DemoState, NodeState, ServiceState
from tests.support.engine_server import EngineServer


@pytest.fixture
def stack(run, server: EngineServer, monkeypatch):
    monkeypatch.setenv("DOCKER_HOST", server.environment["DOCKER_HOST"])
    assert main.run(["init"]) == 0
    return [], {"RMQCLUSTER_PASSWORD"}


@pytest.fixture
def demo(run, monkeypatch):
    monkeypatch.delenv("DEMO_DIR", raising=False)
    Path(".demo/secrets").mkdir(parents=True)
    parts = (NodeState(1, 1, 2, 3, 4),), ServiceState(5), ServiceState(6)
    made = DemoState("id", Path(".demo").absolute(), 1, *parts, state.OWN_VHOST, {"postgres": ServiceState(7)})
    for name in state.SECRETS:
        made.secret_file(name).write_text(f"secret-of-{name}")
    state.save(made)
    return ["--demo"], {"RMQCLUSTER_DATABASE_URL"}


@pytest.fixture
def hosts(run, monkeypatch, tmp_path):
    settings = {"RMQCLUSTER_SIZE": "1", "RABBITMQ_NODENAME": "rabbit@one", "RABBITMQ_MNESIA_BASE": str(tmp_path)}
    for name, value in settings.items():
        monkeypatch.setenv(name, value)
    return [], set()


@pytest.mark.ci
@pytest.mark.parametrize("kind", ["stack", "demo", "hosts"])
def test_json_has_what_a_shell_gets_except_for_passwords(kind, request, capsys):
    options, with_password = request.getfixturevalue(kind)
    capsys.readouterr()
    assert main.run([*options, "env"]) == 0
    script = capsys.readouterr().out + "env"
    lines = subprocess.run(["sh", "-c", script], env={}, capture_output=True, text=True, check=True).stdout.splitlines()
    exported = dict(line.split("=", 1) for line in lines if line.startswith("RMQCLUSTER_"))

    assert main.run([*options, "env", "--json"]) == 0
    out, err = capsys.readouterr()

    assert {"RMQCLUSTER_SERVERS", *with_password} <= exported.keys()
    assert json.loads(out) == {name: value for name, value in exported.items() if name not in with_password}
    assert all(f"{name} is left out" in err for name in with_password)
