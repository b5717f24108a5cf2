"""An operator who rolls out changes on a Swarm in memory."""

from itertools import count
from pathlib import Path

import pytest

from rmqcluster.deploy.rollout import text
from rmqcluster.deploy.rollout.loop import Rollout, Timer
from rmqcluster.deploy.swarm.deploy import credentials, deployment, up, validation
from rmqcluster.deploy.swarm.deploy.platform import Probe, SwarmPlatform
from rmqcluster.deploy.swarm.engine import service_progress, specs
from rmqcluster.deploy.swarm.images import image_facts
from rmqcluster.deploy.swarm.images.image_facts import ImageFacts
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.errors import OperationRefused
from tests.deploy.swarm.stack_fakes import STACK
from tests.deploy.swarm.stack_places import GIVEN, made
from tests.deploy.swarm.stack_swarm import FakeSwarm, deploy_quickly

MASTER_LAST = ["rabbitmq2", "rabbitmq3", "rabbitmq1"]
ROLLED = [one for name in MASTER_LAST for one in (f"drain rabbit@{name}", f"deploy {name}")]
VERSION = "4.4.2"


class Operator:
    def __init__(self, swarm: FakeSwarm, place: Path) -> None:
        self.swarm, self.place, self.said = swarm, place, []

    def up(self, *, abandons_database: bool = False, **variables: str) -> list[str]:
        """What it changed."""
        project = Project(self.place, GIVEN | variables)
        prepared = up.Prepared(project, project, (), project.render(), VERSION, member_image=ImageFacts(VERSION))
        platform = self.platform(prepared)
        plan = deployment.plan(prepared, platform, self.swarm, abandons_database=abandons_database)
        self.said += text.plan_text(plan).splitlines()
        if plan.refusals:
            raise OperationRefused(text.refusal_text(plan))
        self.follow(platform, plan)
        deployment.finish(prepared, platform, self.swarm)
        return self.swarm.changes

    def platform(self, prepared=None) -> SwarmPlatform:
        self.swarm.changes.clear()
        self.said.clear()
        return SwarmPlatform(self.swarm, STACK, prepared, self.said.append)

    def follow(self, platform, plan) -> None:
        Rollout(platform, plan, "make up", self.said.append, Timer(lambda seconds: None, count().__next__)).run()


@pytest.fixture
def swarm(monkeypatch: pytest.MonkeyPatch) -> FakeSwarm:
    deploy_quickly(monkeypatch)
    found = FakeSwarm()
    monkeypatch.setattr(service_progress, "POLL_SECONDS", 0.001)
    monkeypatch.setattr(Probe, "invoke", found.invoke)
    monkeypatch.setattr(credentials, "add_to_redis", lambda *_: found.changes.append("teach redis"))
    monkeypatch.setattr(credentials, "set_in_postgres", lambda *_: found.changes.append("teach postgres"))
    monkeypatch.setattr(specs, "_update", FakeSwarm.post)
    monkeypatch.setattr(image_facts, "deployed", lambda *_: ImageFacts(VERSION))
    monkeypatch.setattr(image_facts, "refusals", lambda *_: [])
    monkeypatch.setattr(validation, "validate", lambda *_: validation.Validated())
    return found


@pytest.fixture
def operator(swarm: FakeSwarm, tmp_path: Path) -> Operator:
    """Of a stack that runs as it is described."""
    found = Operator(swarm, made(tmp_path))
    found.up()
    return found
