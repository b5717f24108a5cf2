"""A package manager replaces RabbitMQ under a running supervisor."""

import shutil
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.process.programs import Completed
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.broker.version import find_scripts
from rmqcluster.supervisor.run.installation import SEARCH_SECONDS, InstallationWatch
from tests.support.builders.status_builder import A, B, C, said, status, store


class UpgradedMember:
    def __init__(self, directory):
        self.directory = directory
        self.install("4.2.5")
        find = partial(find_scripts, {}, directory)
        self.broker = SimpleNamespace(pid=100, scripts=find())
        self.runner = Mock(run=Mock(return_value=Completed(0)))
        self.ctl = Ctl(Settings(A, Secret("cookie")), self.runner, find(), {})
        self.now = 0.0
        self.follow = InstallationWatch(find, find(), self.broker, self.ctl, Mock(), lambda: self.now).follow

    def install(self, version):
        shutil.rmtree(self.directory, ignore_errors=True)
        self.add(version)

    def add(self, version):
        scripts = self.directory / f"rabbitmq_server-{version}/sbin"
        scripts.mkdir(parents=True)
        for name in ("rabbitmq-server", "rabbitmq-env"):
            (scripts / name).touch()
        (self.directory / "rabbitmq-server").unlink(missing_ok=True)
        (self.directory / "rabbitmq-server").symlink_to(scripts / "rabbitmq-server")


@pytest.fixture
def member(tmp_path):
    return UpgradedMember(tmp_path / "rabbitmq")


def test_the_tools_follow_at_once_and_the_broker_when_it_is_down(member):
    assert member.follow() is None
    member.install("4.2.6")

    assert (member.follow(), member.broker.scripts.version) == ("4.2.6", "4.2.5")
    member.ctl.run("rabbitmqctl", deadline_seconds=1)
    assert member.runner.run.call_args.args[0] == [f"{member.directory}/rabbitmq_server-4.2.6/sbin/rabbitmqctl"]

    member.broker.pid = None
    assert (member.follow(), member.broker.scripts.version) == (None, "4.2.6")


def test_a_version_beside_the_running_one_is_found_later_but_before_any_boot(member):
    member.follow()
    member.add("4.2.6")
    assert member.follow() is None

    member.now += SEARCH_SECONDS
    assert member.follow() == "4.2.6"

    member.add("4.2.7")
    member.broker.pid = None
    assert (member.follow(), member.broker.scripts.version) == (None, "4.2.7")


def test_another_series_also_needs_a_new_supervisor(member):
    member.broker.pid = None
    member.install("4.3.0")
    assert (member.follow(), member.broker.scripts.version) == ("4.3.0", "4.3.0")

    member.install("4.2.5")
    assert (member.follow(), member.broker.scripts.version) == (None, "4.2.5")


def test_half_an_installation_changes_nothing(member):
    member.broker.pid = None
    shutil.rmtree(member.directory)

    assert (member.follow(), member.broker.scripts.version) == (None, "4.2.5")


def test_the_status_warns_of_the_pending_restart():
    [(warning, advice)] = status(store({A: said(A), B: said(B), C: said(C, pending_version="3.10.9")})).warning_notes

    assert "RESTART PENDING" in warning
    assert "3.10.9" in warning
    assert f"restart {C}" in advice
