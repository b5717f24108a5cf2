"""What `status` over ssh adds to the member's answer, and the commands that it advises."""

import pytest

from rmqcluster.base.commands import Here, ServiceCommand
from rmqcluster.base.process import programs
from rmqcluster.cli import main
from rmqcluster.cli.shell import choose_shell
from rmqcluster.deploy.hosts import layout, ssh
from rmqcluster.deploy.hosts.facts import UnitState
from rmqcluster.errors import ExitCode
from tests.deploy.hosts.mock_hosts import MockConnection


@pytest.fixture
def shells():
    """What each command on a host has learnt about the operator's shell."""
    return []


@pytest.fixture
def status(fresh, shells, monkeypatch, capsys):
    """Return a function that types `status`. The command on the host only takes its variables, and exits with 1."""

    def python(_host, _arguments, variables, **_):
        return variables

    def attach(variables, _environment):
        with monkeypatch.context() as on_host:
            for name, value in variables.items():
                on_host.setenv(name, value)
            choose_shell()
        shells.append(Here.shell)
        return ExitCode.DEGRADED

    def typed(*options):
        assert main.run(["status", *options]) == ExitCode.DEGRADED
        return capsys.readouterr().out

    fresh.set(MEMBER_HOSTS="mq1,deploy@alias,mq3")
    fresh.hosts["alias"] = fresh.hosts["mq2"]
    fresh.roll_out()
    fresh.close()
    monkeypatch.chdir(fresh.directory)
    monkeypatch.setattr(ssh, "SshHost", lambda destination, _: MockConnection(destination, fresh.hosts))
    monkeypatch.setattr(MockConnection, "python", python)
    monkeypatch.setattr(programs, "attach", attach)
    return typed


def test_failing_services_of_all_hosts_are_named_with_their_last_words(fresh, status):
    fresh.hosts["mq1"].units[layout.REDIS_UNIT] = UnitState("activating", restarts=7)
    fresh.hosts["mq2"].is_reachable = False
    fresh.hosts["mq3"].units[layout.UNIT] = UnitState("failed")

    assert status().strip().splitlines() == [
        "rmqcluster-redis.service on mq1 KEEPS EXITING, after 7 restarts. Its last words:",
        "  | the last words of rmqcluster-redis.service",
        "rmqcluster.service on mq3 has FAILED, and is not restarted. Its last words:",
        "  | the last words of rmqcluster.service",
    ]
    assert status("--json") == ""


def test_a_service_that_is_stopped_starts_or_has_recovered_is_not_named(fresh, status):
    fresh.hosts["mq1"].units[layout.UNIT] = UnitState()
    fresh.hosts["mq2"].units[layout.UNIT] = UnitState("activating")
    fresh.hosts["mq3"].units[layout.UNIT] = UnitState("active", restarts=7)

    assert status() == ""


def test_advice_names_the_ssh_alias_and_starts_a_member_with_up(status, shells):
    status()

    stop, start = (ServiceCommand(action, "rabbit@mq2").written_for(*shells) for action in ("stop", "start"))

    assert stop == "ssh -t deploy@alias sudo systemctl stop rmqcluster"
    assert start.endswith("rmqcluster up")
