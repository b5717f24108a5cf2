"""How `up`, `down` and `restart` end on hosts over ssh."""

import io

import pytest

from rmqcluster.cli import rollout
from rmqcluster.cli.main import run
from rmqcluster.deploy.hosts import change, layout
from rmqcluster.deploy.rollout.model import RolloutPlan
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.rollout.survey import Survey
from rmqcluster.errors import BrokerUnavailable, ExitCode
from rmqcluster.operate.targets.over_ssh import SshTarget
from tests.deploy.hosts.mock_hosts import THREE, serving
from tests.support.printed_lines import closing


@pytest.fixture
def in_directory(site, monkeypatch):
    site.close()
    monkeypatch.chdir(site.directory)
    monkeypatch.setattr(SshTarget, "fleet", lambda _: site.new_fleet())
    monkeypatch.setattr(Observer, "survey", lambda *_: serving(*THREE))
    return site


def test_up_ends_with_its_verdict_and_how_to_connect(in_directory, monkeypatch, capsys):
    monkeypatch.setattr(change.HostsChange, "plan", lambda *_, **__: RolloutPlan())
    monkeypatch.setattr(rollout, "follow", lambda _, plan, *__, **___: plan)

    assert run(["up"]) == ExitCode.OK

    verdict, first, *_ = closing(capsys.readouterr().out)
    assert "is up" in verdict
    assert first.startswith("Connect any AMQP client")


def test_down_stops_and_keeps_the_data_although_transient_messages_cannot_be_counted(in_directory, monkeypatch, capsys):
    def fail(_):
        raise BrokerUnavailable("no broker answers")

    monkeypatch.setattr(Observer, "stop_losses", fail)
    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    host, messages = in_directory.hosts["mq1"], "/var/lib/rabbitmq/mnesia/rabbit@mq1/messages"
    host.write(messages, "kept")
    running = host.states(layout.UNIT)

    assert run(["down"]) == ExitCode.OK
    assert "Transient messages could not be counted" in capsys.readouterr().out
    assert host.states(layout.UNIT) != running
    assert host.path(messages).read_text() == "kept"


@pytest.mark.parametrize("trouble", ["", "a disk alarm"])
def test_a_restart_succeeds_only_if_the_cluster_is_healthy_afterwards(in_directory, monkeypatch, capsys, trouble):
    def stop_waiting(*_, **__):
        monkeypatch.setattr(Observer, "survey", lambda _: Survey(unsettled=trouble))

    monkeypatch.setattr(change, "SETTLE_SECONDS", 0)
    monkeypatch.setattr(Observer, "restart_plan", lambda _: RolloutPlan())
    monkeypatch.setattr(rollout, "follow", stop_waiting)

    assert bool(run(["restart", "--yes"])) is bool(trouble)
    assert ("have restarted, but the cluster is not healthy: a disk" in capsys.readouterr().err) is bool(trouble)
