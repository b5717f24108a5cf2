"""Which problems of the members' files are only doubts, since the check lacks their mounts."""

import json

import pytest

from rmqcluster.base.config import table
from rmqcluster.deploy.swarm.deploy import validation

CURABLE, CERTAIN = "enabled_plugins line 1: xyzzy", "rabbitmq.conf line 2: a plugin's name is no number"
MOUNT = {"volumes": [{"target": "/opt/more"}]}


@pytest.mark.parametrize(
    ("service", "answer", "problems"),
    [
        (MOUNT, {"problems": [CURABLE, CERTAIN], "of_plugins": [CURABLE]}, (CERTAIN,)),
        (MOUNT, {"problems": ["xyzzy", "frobnicate"], "of_plugins": ["xyzzy"]}, ("frobnicate",)),
        ({}, {"problems": [CURABLE], "of_plugins": [CURABLE]}, (CURABLE,)),
    ],
    ids=["by the code", "whatever the words", "no mounts"],
)
def test_a_mount_may_bring_a_plugin(monkeypatch, tmp_path, service, answer, problems):
    monkeypatch.setattr(validation, "_run", lambda *_: (78, json.dumps({"warnings": [], **answer}), ""))
    validated = validation._of_member(None, {"services": {"a": service}}, "a", tmp_path)

    assert validated.problems == problems
    assert len(validated.warnings) == len(answer["problems"]) - len(problems)


@pytest.mark.parametrize("setting", [row for row in table.SETTINGS if row.secret], ids=lambda row: row.name)
def test_a_member_accepts_the_stand_in_for_each_secret(setting, tmp_path):
    service = {"environment": {f"{setting.name}_FILE": "/run/secrets/key"}, "secrets": ["key"]}
    [(_, content)] = validation._files(None, {"secrets": {"key": {}}}, service, tmp_path)
    stand_in = (content or validation.STAND_IN).decode()
    assert setting.parse(stand_in) == stand_in
