"""A Swarm in memory with everything that `up` asks for."""

from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from rmqcluster.cli.swarm import changes as swarm_changes
from rmqcluster.deploy.rollout import loop
from rmqcluster.deploy.swarm.deploy import deployment, health, validation
from rmqcluster.deploy.swarm.deploy.platform import Probe
from rmqcluster.deploy.swarm.engine import service_progress, specs
from rmqcluster.deploy.swarm.facts import Image
from rmqcluster.deploy.swarm.images import image_facts
from rmqcluster.deploy.swarm.images.image_facts import ImageFacts
from rmqcluster.deploy.swarm.project import settings
from tests.deploy.swarm.stack_fakes import STACK, node
from tests.deploy.swarm.stack_places import GIVEN, made
from tests.deploy.swarm.stack_swarm import Api, FakeSwarm, deploy_quickly


class ApiWithSecrets(Api):
    def secrets(self, filters):
        return [{"Spec": {"Name": name}} for name in self.swarm.known_secrets if name.startswith(filters["name"])]


@dataclass
class WholeSwarm(FakeSwarm):
    """With all that the command asks before it plans."""

    hosts: tuple = (node("manager1"),)
    other_networks: set = field(default_factory=set)
    version: str = "4.4.5"  # in the members' image
    stack, name = STACK, "manager1"

    @property
    def api(self):
        return ApiWithSecrets(self)

    def close(self):
        pass

    def answering_within(self, seconds):
        return nullcontext()

    def swarm_trouble(self):
        return ""

    def image(self, name):
        return Image(f"sha256:{self.version if name.startswith('rmqcluster:') else 1}")

    def network_owners(self, name):
        return [""] if name in self.other_networks else []

    def secrets(self, stack):
        return {name: name for name in self.known_secrets if name.startswith(stack)}

    def configs(self, stack):
        return {name: name for name in self.stored if name.startswith(stack)}

    def publish(self, name, port):
        self.there[name] = replace(self.there[name], ports={port: port})


@pytest.fixture
def swarm(run, monkeypatch):
    deploy_quickly(monkeypatch)
    found = WholeSwarm()
    (made(Path.cwd()) / ".env").write_text("".join(f"{name}={value}\n" for name, value in GIVEN.items()))
    for name, value in (("SINGLE_HOST", "1"), ("BROKER_NOFILE", "1024")):
        monkeypatch.setenv(name, value)
    for where, name, value in (
        (swarm_changes, "place", lambda _: nullcontext(found)),
        (deployment, "alone", lambda *_: nullcontext(lambda: None)),
        (health, "health_report", lambda *_: (0, "")),
        (swarm_changes, "_say_addresses", lambda *_: None),
        (Probe, "invoke", found.invoke),
        (Probe, "take_over", lambda _: None),
        (specs, "_update", FakeSwarm.post),
        (image_facts, "inspect", lambda _, image: ImageFacts(image.removeprefix("sha256:"))),
        (image_facts, "refusals", lambda *_: []),
        (validation, "validate", lambda *_: validation.Validated()),
        (settings, "objection", lambda *_: ""),
        (loop, "POLL_SECONDS", 0.001),
        (service_progress, "POLL_SECONDS", 0.001),
    ):
        monkeypatch.setattr(where, name, value)
    return found


@pytest.fixture
def running(swarm, run):
    code, _, err = run("up")
    assert code == 0, err
    swarm.changes.clear()
    return swarm
