"""A manager with the images that a test gives it."""

import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import Service
from rmqcluster.deploy.swarm.images import image_facts
from rmqcluster.deploy.swarm.project.wanted import Project
from tests.deploy.swarm.stack_fakes import service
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
