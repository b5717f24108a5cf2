"""Hosts that run a release before 0.19.0 are refused before anything changes."""

import re
from pathlib import Path

import pytest

from rmqcluster import __version__
from rmqcluster.cli import main
from rmqcluster.deploy.hosts import layout, ssh
from rmqcluster.errors import OperationRefused
from rmqcluster.operate.targets.over_ssh import SshTarget
from tests.deploy.hosts.mock_hosts import MockConnection, MockSite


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
        (("0.18.2",) * 3, ("up --yes", "restart --yes", "purge --all --yes", "pause"), ["mq1", "mq2", "mq3"]),
        (("0.19.0", "0.19.0", "0.18.2"), ("up --yes", "scale 1 --yes"), ["mq3"]),
    ],
)
def test_old_hosts_are_refused(site, monkeypatch, capsys, versions, commands, named):
    install(site, **dict(zip(("mq1", "mq2", "mq3"), versions, strict=True)))
    monkeypatch.chdir(site.directory)
    before = Path(".env").read_text()

    for command in commands:
        assert main.run(command.split()) == OperationRefused.exit_code, command
        assert re.findall(r"(mq\d) \(0.18.2\)", capsys.readouterr().err) == named, command

    assert Path(".env").read_text() == before


@pytest.mark.ci
def test_stopped_hosts_and_those_installed_by_hand_are_not_old(site):
    install(site, mq2="0.18.2", mq3="0.18.2")
    site.hosts["mq1"].write(str(layout.MEMBER_FILES[layout.LAUNCHER].path), "#!/opt/venv/bin/python")
    for name in ("mq2", "mq3"):
        site.hosts[name].stop(layout.UNIT)

    site.change()

    assert site.fleet.releases == {"mq1": None}
    with SshTarget(site.directory) as target:
        assert target.running_releases() == {"mq1": None}
