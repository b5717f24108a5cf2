"""What the tests of the stack share: an engine that answers, and the command line against it."""

import gc
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from rmqcluster import assets
from rmqcluster.cli.main import run as run_command
from rmqcluster.deploy.swarm.deploy import up
from rmqcluster.deploy.swarm.engine.client import Engine
from tests.support.engine_server import HERE, TEMPLATE, EngineServer, Run, engine_server


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Docker's SDK leaves its sockets to the garbage collector, which is reported as a warning."""
    for item in items:
        if item.path.is_relative_to(Path(__file__).parent):
            item.add_marker(pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"))


@pytest.fixture(scope="module", autouse=True)
def tidy() -> Iterator[None]:
    """What the SDK left is collected here, and not in somebody else's test."""
    yield
    gc.collect()


@pytest.fixture
def server(tmp_path: Path) -> Iterator[EngineServer]:
    with engine_server(tmp_path) as running:
        yield running


@pytest.fixture
def deployed(server: EngineServer) -> EngineServer:
    """A stack with all its services, each with a container on this host."""
    names = ("rabbitmq1", "rabbitmq2", "rabbitmq3", "redis", "postgres")
    services = [
        {"ID": f"id-{n}", "Version": {"Index": 1}, "Spec": {"Name": f"fog_{n}", "TaskTemplate": TEMPLATE, "Labels": {}}}
        for n in names
    ]
    server.answers |= {
        "GET /services": (200, services),
        "GET /containers/json": (200, [{"Id": HERE}]),
        f"GET /containers/{HERE}/json": (200, {"State": {"Running": True}, "Image": "sha256:1"}),
        f"POST /containers/{HERE}/exec": (201, {"Id": "x1"}),
        "GET /exec/x1/json": (200, {"Running": False, "ExitCode": 0}),
        "GET /images/rmqcluster:latest/json": (200, {"Id": "sha256:1", "RepoDigests": []}),
    }
    return server


@pytest.fixture
def engine(server: EngineServer) -> Iterator[Engine]:
    made = Engine(server.environment)
    yield made
    made.close()


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    """Runs a command line in a stack's directory, with the variables that are given and no engine unless one is."""
    for name in list(os.environ):
        if name.startswith(("RMQCLUSTER_", "REDIS_", "RABBITMQ_", "MQ_", "POSTGRES_", "DOCKER_", "STACK", "SINGLE_")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/nobody.sock")
    monkeypatch.setattr(up, "answers", lambda host, port: False)  # whatever else this machine serves
    here = tmp_path / "project"
    here.mkdir()
    monkeypatch.chdir(here)

    def call(*arguments: str, **variables: str) -> tuple[int, str, str]:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        if arguments[0] != "init" and not Path("compose.yml").exists():
            shutil.copy(assets.ROOT / "compose.yml", here)
        code = run_command(arguments)
        said = capsys.readouterr()
        return code, said.out, said.err

    return call
