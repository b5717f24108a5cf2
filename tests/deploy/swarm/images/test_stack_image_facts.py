"""Changes of images that are refused, through an engine that answers; and the guard in PostgreSQL's container."""

import json
import subprocess
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import Service
from rmqcluster.deploy.swarm.images import image_changes, image_facts
from rmqcluster.deploy.swarm.project.wanted import Project
from tests.deploy.swarm.stack_fakes import service
from tests.support.common import PATIENCE_SECONDS
from tests.support.engine_server import EngineServer, frame

HOME = "/var/lib/postgresql"
STANDIN = {"rmqcluster.made-from": "1"}
BY_DEFAULT = {"rmqcluster.base": "a-base", "rmqcluster.base-was-named": "no"}
IMAGES = {  # what the probe prints, and the image's configuration
    "4.1": ("uid=100\nrabbitmq=4.1.8", {"Labels": {**BY_DEFAULT, "rmqcluster.base": "rabbitmq:4.1"}}),
    "4.2": ("uid=100\nrabbitmq=4.2.5", {"Labels": BY_DEFAULT}),
    "4.2-named": ("uid=100\nrabbitmq=4.2.5", {"Labels": {"rmqcluster.base-was-named": "yes"}}),
    "4.1-debian": ("uid=999\nrabbitmq=4.1.8", {}),
    "4.1-standin": ("uid=999\nrabbitmq=4.1.3", {"Labels": STANDIN}),
    "pg17": ("uid=70\npostgres=17", {"Env": [f"PGDATA={HOME}/data"], "Volumes": {f"{HOME}/data": {}}}),
    "pg18": ("uid=70\npostgres=18", {"Env": [f"PGDATA={HOME}/18/docker"], "Volumes": {HOME: {}}}),
    "pg18.1": ("uid=70\npostgres=18", {"Env": [f"PGDATA={HOME}/18/docker"], "Volumes": {HOME: {}}}),
    "pg19": ("uid=70\npostgres=19", {"Env": [f"PGDATA={HOME}/19/docker"], "Volumes": {HOME: {}}}),
    "pg18-standin": ("uid=999\npostgres=18", {"Env": [f"PGDATA={HOME}/docker"], "Labels": STANDIN}),
}


@dataclass
class Manager:
    """It has every image above as `sha256:NAME`."""

    server: EngineServer
    engine: Engine
    in_volume: str = ""
    services: dict[str, Service] = field(default_factory=dict)

    def __post_init__(self) -> None:
        for name, (_, config) in IMAGES.items():
            self.server.answers[f"GET /images/sha256:{name}/json"] = (200, {"Id": f"sha256:{name}", "Config": config})
        self.server.answers |= {
            "POST /containers/create": (201, {"Id": "p"}),
            "GET /containers/p/json": (200, {"Id": "p", "Config": {"Tty": False}}),
            "POST /containers/p/start": (200, {}),
            "POST /containers/p/wait": (200, {"StatusCode": 0}),
            "GET /containers/p/logs": self._printed,
            "DELETE /containers/p": (200, {}),
            "GET /nodes": (200, [{"ID": "id-manager1", "Spec": {"Role": "manager"}}]),
        }

    def _printed(self) -> tuple[int, bytes]:
        made = [body for body in self.server.bodies if body and "Image" in body][-1]
        is_of_volume = made["HostConfig"].get("Mounts")
        return 200, frame(self.in_volume if is_of_volume else IMAGES[made["Image"].removeprefix("sha256:")][0])

    def runs(self, image: str, *, state: str = "running", labelled: bool = False) -> None:
        stack = stack_of(image)
        (name,) = stack["services"]
        template = json.dumps([{"ContainerSpec": {"Mounts": [{"Source": "fog_data", "Target": HOME}]}}, []])
        labels = image_facts.service_labels(self.engine, stack)[name] if labelled else {}
        self.services[name] = service(name, image=f"sha256:{image}", template=template, labels=labels)
        self.server.answers["GET /tasks"] = (200, [{"ID": "t", "DesiredState": "running", "Status": {"State": state}}])

    def forget(self, image: str) -> None:
        del self.server.answers[f"GET /images/sha256:{image}/json"]

    def has_volume(self, printed: str) -> None:
        self.server.answers["GET /volumes/fog_data"] = (200, {})
        self.in_volume = printed

    def refusal(self, image: str, variables: dict[str, str] | None = None, **more: Any) -> str:
        project = Project(Path(), variables or {})
        return "\n".join(image_facts.refusals(self.engine, project, stack_of(image, **more), self.services))


def stack_of(image: str, **more: Any) -> dict[str, Any]:
    is_postgres = image.startswith("pg")
    name, role, target = ("postgres", "postgres", HOME) if is_postgres else ("rabbitmq1", "broker", "/var/lib/rabbitmq")
    volumes = [{"type": "volume", "source": "data", "target": target}]
    one = {"image": f"sha256:{image}", "volumes": volumes, "deploy": {"labels": {"rmqcluster.role": role}}, **more}
    return {"services": {name: one}, "volumes": {"data": None}}


@pytest.fixture
def manager(server: EngineServer, engine: Engine) -> Manager:
    return Manager(server, engine)


def test_an_image_is_probed_once_and_leaves_no_container(manager: Manager) -> None:
    for _ in range(2):
        facts = image_facts.inspect(manager.engine, "sha256:4.1-standin")

    assert facts == image_facts.ImageFacts(rabbitmq_version="4.1.3", uid=999, is_standin=True)
    assert manager.server.changes.count("POST /containers/create") == 1
    assert manager.server.changes[-1] == "DELETE /containers/p"
    assert image_facts.inspect(manager.engine, "sha256:absent") is None


@pytest.mark.ci
@pytest.mark.parametrize("from_label", [False, True])
@pytest.mark.parametrize(
    ("old", "new", "variables", "words"),
    [
        ("4.1", "4.2", {"RABBITMQ_SERIES": "4.2"}, ""),
        ("4.1", "4.2", {"RABBITMQ_BASE": "a-base"}, ""),
        ("4.1", "4.2-named", {}, ""),
        ("4.1", "4.2", {}, "names no series, which means 4.1"),
        ("4.1", "4.2", {"RABBITMQ_SERIES": "4.1"}, "asks for 4.1"),
        ("4.1", "4.1-debian", {}, "belongs to uid 100, and the new image runs as uid 999"),
        ("4.1", "4.1-debian", {"RABBITMQ_VARIANT": "ubuntu"}, "To stay, set RABBITMQ_VARIANT=alpine"),
        ("4.1-debian", "4.1", {}, "To stay, set RABBITMQ_VARIANT=ubuntu"),
        ("4.1", "4.1-debian", {"RABBITMQ_BASE": "a-base"}, "Set RABBITMQ_BASE to an image of the same variant"),
        ("4.1", "4.1-standin", {}, "Set RABBITMQ_BASE=rabbitmq:4.1 to stay"),
        ("4.1", "4.1-standin", {"RABBITMQ_BASE": "a-base"}, "belongs to uid 100"),
        ("4.1-standin", "4.1-debian", {}, "an official image would replace a stand-in"),
        ("4.1-standin", "4.1-debian", {"RABBITMQ_BASE": "a-base"}, ""),
        ("pg18", "pg18.1", {}, ""),
        ("pg18", "pg19", {}, "data of PostgreSQL 18, which PostgreSQL 19 cannot open"),
        ("pg19", "pg18", {}, "pg_dumpall"),
        ("pg18", "pg18-standin", {"POSTGRES_IMAGE": "x"}, f"would start empty in {HOME}/docker"),
        ("pg17", "pg18", {}, "loses it with its next restart"),
    ],
)
def test_a_change_of_a_running_service(
    manager: Manager, old: str, new: str, variables: dict[str, str], words: str, from_label: bool
) -> None:
    """A manager without the old image decides the same, by the service's label."""
    manager.runs(old, labelled=from_label)
    if from_label:
        manager.forget(old)
    said = manager.refusal(new, variables)

    assert words in said if words else said == ""


def test_an_old_image_that_is_unknown_is_not_taken_for_harmless(manager: Manager) -> None:
    manager.runs("pg18")
    manager.forget("pg18")

    assert "pull or load sha256:pg18 here" in manager.refusal("pg19")


def test_a_label_of_another_image_is_not_believed(manager: Manager) -> None:
    manager.runs("pg18", labelled=True)
    by_hand = service("postgres", image="sha256:pg19", labels=manager.services["postgres"].labels)

    assert image_facts.deployed(manager.engine, "fog", by_hand).postgres_major == 19


def test_data_below_an_anonymous_volume_is_refused_until_it_is_moved(manager: Manager) -> None:
    assert f"PGDATA: {HOME}/17/docker" in manager.refusal("pg17")
    assert manager.refusal("pg17", environment={"PGDATA": f"{HOME}/17/docker/"}) == ""
    assert manager.refusal("pg17", volumes=[{"type": "volume", "source": "data", "target": f"{HOME}/data"}]) == ""


def test_a_stack_that_is_down_is_judged_by_its_volume(manager: Manager) -> None:
    manager.has_volume("uid=70\n./18/docker=18\n")

    assert "data of PostgreSQL 18" in manager.refusal("pg19")
    assert "belongs to uid 70" in manager.refusal("4.1")
    assert manager.refusal("pg18") == ""
    elsewhere = {"labels": {"rmqcluster.role": "postgres"}, "placement": {"constraints": ["node.role == worker"]}}
    assert manager.refusal("pg19", deploy=elsewhere) == ""


def test_an_image_that_never_ran_can_be_taken_back(manager: Manager) -> None:
    manager.runs("pg19", state="failed")

    assert manager.refusal("pg18") == ""


@pytest.mark.parametrize(
    ("there", "starts"),
    [
        ([], True),
        (["19/docker"], True),
        (["18/docker", "19/docker"], True),
        (["docker.new"], True),
        (["18/docker.rmqcluster-first-start"], True),
        (["18/docker"], False),
        (["docker"], False),
        (["."], False),
    ],
)
def test_postgres_never_starts_empty_beside_a_database(tmp_path: Path, there: list[str], starts: bool) -> None:
    (tmp_path / "docker-entrypoint.sh").write_text('#!/bin/sh\necho started "$@"\n')
    (tmp_path / "docker-entrypoint.sh").chmod(0o755)
    volume = tmp_path / "volume"
    for directory in there:
        (volume / directory).mkdir(parents=True)
        (volume / directory / "PG_VERSION").write_text("18\n")
    environment = {"PATH": f"{tmp_path}:/usr/bin:/bin", "POSTGRES_VOLUME": volume, "PGDATA": volume / "19/docker"}
    script = Path(__file__).parents[4] / "image/postgres-start.sh"
    done = subprocess.run(
        ["sh", script, "postgres"], env=environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS
    )

    assert (done.returncode, done.stdout) == ((0, "started postgres\n") if starts else (78, ""))
    assert starts or "holds a database of PostgreSQL 18" in done.stderr


@pytest.mark.parametrize(
    ("version", "variables", "is_said"),
    [
        ("4.2.5", {"RABBITMQ_SERIES": "4.3"}, True),
        ("4.3.6", {"RABBITMQ_SERIES": "4.3"}, False),
        ("4.2.5", {"RABBITMQ_SERIES": "4.3", "RABBITMQ_BASE": "mine"}, False),
        ("4.2.5", {}, False),
        (None, {"RABBITMQ_SERIES": "4.3"}, False),
    ],
)
def test_a_series_that_was_raised_and_not_built(version: str | None, variables: dict[str, str], is_said: bool) -> None:
    assert any("rmqcluster build" in line for line in image_changes.other_series(version, variables)) is is_said


@pytest.mark.parametrize(
    ("base", "variables", "words"),
    [
        ("rabbitmq:4.3-management-alpine", {"RABBITMQ_VARIANT": "ubuntu"}, "asks for ubuntu"),
        ("rabbitmq:4.3-management", {}, "Set RABBITMQ_VARIANT=ubuntu"),
        ("rabbitmq:4.3-management", {"RABBITMQ_VARIANT": "ubuntu"}, ""),
        ("rabbitmq:4.3-management-alpine", {}, ""),
        ("rmqcluster/standin-rabbitmq:sid", {"RABBITMQ_VARIANT": "alpine"}, ""),
    ],
)
def test_a_variant_that_was_changed_and_not_built(base: str, variables: dict[str, str], words: str) -> None:
    said = "".join(image_changes.unbuilt(image_facts.ImageFacts(name=base, base_was_named=False), variables))

    assert words in said if words else said == ""
