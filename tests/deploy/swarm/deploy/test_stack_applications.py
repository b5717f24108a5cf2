"""The applications' accounts on Swarm: when they restart no member, and what the cluster is handed."""

import json
from dataclasses import asdict
from pathlib import Path

import pytest

from rmqcluster.base.config.applications import received
from rmqcluster.base.process.programs import Completed
from rmqcluster.deploy.rollout.applications import OPTION
from rmqcluster.deploy.rollout.model import DefinitionsPlan
from rmqcluster.deploy.swarm.deploy.platform import Probe, SwarmPlatform
from tests.deploy.swarm.deploy.rotation_rig import ENV, killed, stack  # noqa: F401 - fixtures
from tests.deploy.swarm.deploy.up_rig import running, swarm  # noqa: F401 - fixtures
from tests.deploy.swarm.stack_places import GIVEN, edit

pytestmark = pytest.mark.ci

# ruff: noqa: F811
ROW = {"action": "change", "cause": "edit", "section": "users", "name": "app1", "text": "change account app1"}
BLOG = "MQ_APP2_USER=blog\nMQ_APP2_VHOST=blog\nMQ_APP2_PASS=canary-of-the-blog\n"
FIRST = GIVEN["MQ_APP1_PASS"]


@pytest.fixture
def passwords(stack, monkeypatch):
    """Those that the brokers have, by account."""
    applied = {"app1": FIRST}

    def follow(_probe, _source, words, content, _say):
        wanted = dict(applied)
        if OPTION in words:
            wanted = {account.name: account.password.value for account in received(content)[0]}
        if "--plan" in words:
            plan = DefinitionsPlan() if wanted == applied else DefinitionsPlan((ROW,), is_due=True)
            return Completed(0, json.dumps({"definitions": asdict(plan)}).encode())
        stack.changes.append("provision")
        applied.update(wanted)
        return Completed(0, b"{}")

    stack.takes_definitions = True
    monkeypatch.setattr(Probe, "follow", follow)
    return applied


def changes(stack, run, *words):
    stack.changes.clear()
    code, out, err = run(*words)
    assert code == 0, err
    assert "canary" not in out + err
    return [change for change in stack.changes if change.startswith(("deploy", "provision"))]


def test_a_new_application_restarts_no_member(stack, passwords, run):
    ENV.write_text(ENV.read_text() + BLOG)
    assert changes(stack, run, "up") == ["provision"]
    assert passwords == {"app1": FIRST, "blog": "canary-of-the-blog"}
    assert changes(stack, run, "up") == []


def test_members_that_take_no_definitions_restart_for_it(stack, passwords, run):
    stack.takes_definitions = False
    ENV.write_text(ENV.read_text() + BLOG)
    assert sorted(changes(stack, run, "up")) == [f"deploy rabbitmq{number}" for number in (1, 2, 3)]


def test_a_service_with_that_password_gets_it_after_the_brokers(stack, passwords, run):
    service = "services:\n  shop:\n    image: shop\n    secrets: [mq_app1_pass]\n\n"
    edit(Path("compose.yml"), "\nservices:\n", f"\n{service}")
    changes(stack, run, "up")
    assert changes(stack, run, "rotate", "MQ_APP1_PASS") == ["provision", "deploy shop"]


def test_a_killed_rotation_continues_with_the_same_password(stack, passwords, run, killed):
    killed(SwarmPlatform, "note_schedulers", "rotate", "MQ_APP1_PASS")
    new = dict(passwords)
    assert changes(stack, run, "rotate", "MQ_APP1_PASS") == []
    assert passwords == new != {"app1": FIRST}


def test_an_outdated_file_brings_back_no_password_whether_or_not_a_member_had_it(stack, passwords, run):
    outdated = []
    for _ in range(2):
        outdated.append(ENV.read_text())
        assert changes(stack, run, "rotate", "MQ_APP1_PASS") == ["provision"]
    for text in outdated:
        ENV.write_text(text)
        assert "rotated out (MQ_APP1_PASS)" in run("up", "--yes")[2]


def test_going_back_on_purpose_is_asked_only_once(stack, passwords, run):
    first = ENV.read_text()
    changes(stack, run, "rotate", "MQ_APP1_PASS")
    setting = "RMQCLUSTER_SETTLE_SECONDS=5\n"  # the members restart, and get the second password
    ENV.write_text(ENV.read_text() + setting)
    changes(stack, run, "up")

    ENV.write_text(first + setting)
    assert changes(stack, run, "up", "--reuse-secrets") == ["provision"]
    assert changes(stack, run, "up", "--yes") == []
