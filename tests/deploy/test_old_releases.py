"""A cluster older than 0.18.2 is refused before anything changes, with the way to update it."""

import json
import re
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster import __version__
from rmqcluster.base.hosting import Hosting
from rmqcluster.cli import jobs, main, session
from rmqcluster.deploy import releases
from rmqcluster.deploy.demo import acts, state
from rmqcluster.deploy.hosts import layout, ssh
from rmqcluster.errors import OperationRefused
from rmqcluster.operate.targets.local import DemoTarget
from rmqcluster.operate.targets.over_ssh import SshTarget
from tests.deploy.demo.platform_rig import rig  # noqa: F401 - a fixture
from tests.deploy.hosts.mock_hosts import MockConnection, MockSite
from tests.support.releases import PREVIOUS, PREVIOUS_VERSION

STEP_BETWEEN = "Update to 0.18.2 first"


@pytest.mark.parametrize(
    ("running", "is_refused"),
    [
        ([], False),
        ([None], False),
        (["no version"], False),
        (["0.18.2", "0.18.10", __version__], False),
        (["0.18.1"], True),
        (["0.9.0", None], True),
        ([releases.UNRECORDED], True),
        (["0.17.0", "0.18.2"], True),
        (["0.17.0", "no version"], True),
        (["0.17.0", __version__], False),
    ],
)
def test_only_a_member_that_is_known_to_be_too_old_is_refused(running, is_refused):
    members = {f"m{number}": release for number, release in enumerate(running)}
    if is_refused:
        with pytest.raises(OperationRefused, match=STEP_BETWEEN):
            releases.refuse_old(members, Hosting.SSH)
    else:
        releases.refuse_old(members, Hosting.SSH)


def test_the_step_between_is_the_release_that_the_update_tests_start_from():
    assert (releases.OLDEST, releases.OLDEST_COMMIT) == (PREVIOUS_VERSION, PREVIOUS)


def test_the_commands_for_any_release_exist():
    assert jobs.MODULES.keys() >= session.FOR_ANY_RELEASE


@pytest.mark.parametrize("release", ["0.17.0", ""])
def test_an_old_demo_is_refused_only_while_it_runs(rig, capsys, release):  # noqa: F811
    for member in rig.demo.nodes:
        state.save(rig.demo.with_node(replace(member, release=release)))
    before = json.dumps(rig.demo, default=str)

    for command in ("up", "scale 5 --yes", "restart --yes", "rotate --all --yes", "start 1", "purge --yes", "pause"):
        assert main.run(["--demo", *command.split()]) == OperationRefused.exit_code, command
        assert STEP_BETWEEN in capsys.readouterr().err, command

    assert json.dumps(rig.demo, default=str) == before
    acts.stop_everything(rig.demo, print)
    assert DemoTarget().running_releases() == {}


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr("os.fsync", lambda _: None)
    with MockSite(tmp_path) as site:
        site.roll_out()
        site.close()
        monkeypatch.setattr(ssh, "SshHost", lambda destination, _: MockConnection(destination, site.hosts))
        yield site


def install(site, **versions):
    for name, version in versions.items():
        launcher = site.hosts[name].path(str(layout.MEMBER_FILES[layout.LAUNCHER].path))
        launcher.write_text(launcher.read_text().replace(f"/{__version__}-", f"/{version}-"))


@pytest.mark.ci
@pytest.mark.parametrize(
    ("versions", "commands", "named"),
    [
        (("0.17.0",) * 3, ("up --yes", "restart --yes", "purge --yes", "pause"), ["mq1", "mq2", "mq3"]),
        (("0.18.2", "0.18.2", "0.17.0"), ("up --yes", "scale 1 --yes"), ["mq3"]),
    ],
)
def test_old_hosts_are_refused(site, monkeypatch, capsys, versions, commands, named):
    install(site, **dict(zip(("mq1", "mq2", "mq3"), versions, strict=True)))
    monkeypatch.chdir(site.directory)
    before = Path(".env").read_text()

    for command in commands:
        assert main.run(command.split()) == OperationRefused.exit_code, command
        assert re.findall(r"(mq\d) \(0.17.0\)", capsys.readouterr().err) == named, command

    assert Path(".env").read_text() == before


@pytest.mark.ci
def test_stopped_hosts_and_those_installed_by_hand_are_not_old(site):
    install(site, mq2="0.17.0", mq3="0.17.0")
    site.hosts["mq1"].write(str(layout.MEMBER_FILES[layout.LAUNCHER].path), "#!/opt/venv/bin/python")
    for name in ("mq2", "mq3"):
        site.hosts[name].stop(layout.UNIT)

    site.change()

    assert site.fleet.releases == {"mq1": None}
    with SshTarget(site.directory) as target:
        assert target.running_releases() == {"mq1": None}
