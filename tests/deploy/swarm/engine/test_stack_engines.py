"""Which engine is asked, and which of its digests are believed."""

import hashlib
import json
from contextlib import closing
from pathlib import Path

import pytest

from rmqcluster.deploy.swarm.engine import endpoint
from rmqcluster.deploy.swarm.engine.client import CONTAINERD_STORE, Engine
from rmqcluster.deploy.swarm.images import names as images
from rmqcluster.errors import ConfigurationError
from tests.support.engine_server import INFO, EngineServer

PUSHED = "registry.example:5000/rmqcluster@sha256:1"


def make_context(directory: Path, name: str, host: str, *, tls: bool = False) -> dict[str, str]:
    """As `docker context create` and `docker context use` do."""
    key = hashlib.sha256(name.encode()).hexdigest()
    (directory / "contexts/meta" / key).mkdir(parents=True)
    (directory / "contexts/meta" / key / "meta.json").write_text(json.dumps({"Endpoints": {"docker": {"Host": host}}}))
    if tls:
        (directory / "contexts/tls" / key / "docker").mkdir(parents=True)
    (directory / "config.json").write_text(json.dumps({"currentContext": name}))
    return {"DOCKER_CONFIG": str(directory)}


def test_sdk_and_program_stay_with_the_context_of_the_start(server: EngineServer, tmp_path: Path) -> None:
    host = server.environment["DOCKER_HOST"]
    server.answers["GET /info"] = (200, {**INFO, "Name": "manager1"})
    with closing(Engine(make_context(tmp_path, "prod", host))) as engine:
        make_context(tmp_path, "test", f"unix://{tmp_path}/other.sock")

        assert engine.name == f"manager1 (context prod, {host})"
        assert engine.program_environment()["DOCKER_HOST"] == host


@pytest.mark.parametrize(
    ("given", "host"),
    [
        ({}, "unix:///current"),
        ({"DOCKER_HOST": "", "DOCKER_CONTEXT": "named"}, "unix:///named"),
        ({"DOCKER_HOST": "unix:///host", "DOCKER_CONTEXT": "named"}, "unix:///host"),
        ({"DOCKER_CONTEXT": "default"}, "unix:///var/run/docker.sock"),
    ],
)
def test_the_order_is_that_of_the_program(tmp_path: Path, given: dict[str, str], host: str) -> None:
    make_context(tmp_path, "named", "unix:///named")
    found = endpoint.find({**make_context(tmp_path, "current", "unix:///current"), **given}).environment

    assert (found["DOCKER_HOST"], found.get("DOCKER_CONTEXT")) == (host, None)


def test_a_context_brings_its_own_certificates(tmp_path: Path) -> None:
    stale = {"DOCKER_CERT_PATH": "/elsewhere", "DOCKER_TLS_VERIFY": "1"}
    plain = endpoint.find({**make_context(tmp_path, "plain", "unix:///a"), **stale}).environment
    secure = endpoint.find({**make_context(tmp_path, "tls", "tcp://127.0.0.1:2376", tls=True), **stale}).environment

    assert not stale.keys() & plain.keys()
    assert Path(secure["DOCKER_CERT_PATH"]).is_relative_to(tmp_path)
    assert secure["DOCKER_TLS_VERIFY"] == "1"


def test_no_engine_is_guessed(tmp_path: Path) -> None:
    given = make_context(tmp_path, "far", "ssh://me@manager1.example")
    for more, words in [
        ({}, "the Docker context far is an ssh:// address"),
        ({"DOCKER_HOST": "ssh://manager1.example"}, "DOCKER_HOST is an ssh:// address"),
        ({"DOCKER_CONTEXT": "typo"}, "no Docker context 'typo'"),
    ]:
        with pytest.raises(ConfigurationError, match=words):
            endpoint.find({**given, **more})
    (tmp_path / "config.json").write_text("{")
    with pytest.raises(ConfigurationError, match="json cannot be read"):
        endpoint.find(given)


@pytest.mark.parametrize(
    ("tags", "in_registry", "deployed", "reference"),
    [
        (["rmqcluster@sha256:1"], False, False, "sha256:1"),
        (["rmqcluster@sha256:1", PUSHED], True, False, PUSHED),
        (["rmqcluster@sha256:1", PUSHED], False, False, "sha256:1"),
        (["rmqcluster@sha256:1", PUSHED], False, True, PUSHED),
    ],
)
def test_the_containerd_store_deploys_no_unpushed_digest(
    server: EngineServer, engine: Engine, tags: list[str], in_registry: bool, deployed: bool, reference: str
) -> None:
    ours = {"Id": "sha256:1", "RepoDigests": tags, "Config": {"Labels": {"rmqcluster.base": "rabbitmq"}}}
    server.answers |= {
        "GET /info": (200, {**INFO, "DriverStatus": [CONTAINERD_STORE]}),
        "GET /images/rmqcluster:latest/json": (200, ours),
        "GET /images/redis:8-alpine/json": (200, {"Id": "sha256:2", "RepoDigests": ["redis@sha256:2"]}),
        f"GET /distribution/{PUSHED}/json": (200 if in_registry else 500, {"message": "no answer"}),
        "GET /services": (200, [{"Spec": {"TaskTemplate": {"ContainerSpec": {"Image": PUSHED}}}}] * deployed),
    }
    chosen, missing = images.choose({"REGISTRY": "registry.example:5000"}, engine.image, without=["POSTGRES_IMAGE"])

    assert [(one.reference, one.is_local) for one in chosen] == [
        (reference, "@" not in reference),
        ("redis@sha256:2", False),
    ]
    assert missing == []
