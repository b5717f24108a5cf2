"""A demo that runs a release before 0.19.0 is refused before anything changes."""

import json
from dataclasses import replace

import pytest

from rmqcluster.cli import main
from rmqcluster.deploy.demo import acts, state
from rmqcluster.errors import OperationRefused
from rmqcluster.operate.targets.local import DemoTarget
from tests.deploy.demo.platform_rig import rig  # noqa: F401 - a fixture


@pytest.mark.parametrize("release", ["0.18.2", ""])
def test_an_old_demo_is_refused_only_while_it_runs(rig, capsys, release):  # noqa: F811
    for member in rig.demo.nodes:
        state.save(rig.demo.with_node(replace(member, release=release)))
    before = json.dumps(rig.demo, default=str)

    for command in (
        "up",
        "scale 5 --yes",
        "restart --yes",
        "rotate --all --yes",
        "start 1",
        "purge --all --yes",
        "pause",
    ):
        assert main.run(["--demo", *command.split()]) == OperationRefused.exit_code, command
        assert "Update to 0.19.0 first" in capsys.readouterr().err, command

    assert json.dumps(rig.demo, default=str) == before
    acts.stop_everything(rig.demo, print)
    assert DemoTarget().running_releases() == {}
