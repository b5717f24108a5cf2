"""The command `up` on an existing demo whose supervisors do nothing, and whose cluster is always whole."""

import io
import json
import os
import signal
from dataclasses import asdict
from types import SimpleNamespace

import pytest

from rmqcluster.backups import destination_check
from rmqcluster.backups.storing.points.writer import PointWriter
from rmqcluster.base.commands import PLAIN
from rmqcluster.base.config.load import load
from rmqcluster.base.process.programs import Completed
from rmqcluster.broker.node.files import DataVolume
from rmqcluster.cli.demo import changes as demo_rollout
from rmqcluster.cli.demo import deployment
from rmqcluster.cli.main import run
from rmqcluster.cluster.core.model import Marker, Stage
from rmqcluster.deploy.backups.keys import BackupKey
from rmqcluster.deploy.demo import backups, change, node, platform, rabbitmq
from rmqcluster.deploy.demo.platform import DemoPlatform
from rmqcluster.deploy.rollout import loop
from rmqcluster.deploy.rollout.survey import Survey, SurveyedMember
from rmqcluster.destinations.directory_storage import DirectoryStorage
from rmqcluster.errors import ExitCode
from tests.deploy.demo.platform_rig import rig  # noqa: F401 - a fixture
from tests.support.builders.flags_by_series import FLAGS
from tests.support.points import add_point
from tests.support.printed_lines import closing

HEALTHY = SimpleNamespace(exit_code=0, headline="HEALTHY  3 of 3 members serve", workload=None, operator_shell=PLAIN)
FEATURES = {"enabled": sorted(FLAGS["4.1"]), "pending": [], "deprecated": []}


@pytest.fixture
def demo(rig, monkeypatch):  # noqa: F811
    """`notes` are the options of each survey."""
    rig.notes, rig.transient = [], []

    def survey(arguments):
        if any(argument.startswith("--transient=") for argument in arguments):
            counts = {argument.partition("=")[2]: rig.transient for argument in arguments if "=" in argument}
            return Completed(0, json.dumps({"transient_by_node": counts}).encode())
        rig.notes.append(tuple(arguments))
        members = {f"rmq{one.number}@localhost": SurveyedMember(one.is_up, one.is_up) for one in rig.demo.nodes}
        return Completed(0, json.dumps(asdict(Survey(members, tuple(members)))).encode())

    for where, name, value in (
        (demo_rollout, "_survey", survey),
        (platform, "run", lambda *_: Completed(0, json.dumps(FEATURES).encode())),
        (change, "_validated", lambda *_: ([], [])),
        (change, "made_whole", lambda demo, *_: demo),
        (rabbitmq, "choose", lambda *_: rig.rabbitmq("4.2.5")),
        (DemoPlatform, "_companions", lambda *_: ()),
        (deployment, "_settle", lambda _: None),
        (demo_rollout, "read_status", lambda: HEALTHY),
        (loop, "POLL_SECONDS", 0.05),
        (loop, "WAIT_SECONDS", 30),
    ):
        monkeypatch.setattr(where, name, value)
    monkeypatch.setattr("sys.stdin", io.StringIO())
    monkeypatch.setenv("RABBITMQ", "auto")
    return rig


@pytest.mark.ci
@pytest.mark.parametrize("killed", [(), (1, 2, 3)])
def test_an_exported_series_upgrades_the_demo_only_with_consent(demo, monkeypatch, capsys, killed):
    monkeypatch.setenv("RABBITMQ", "4.2")
    for number in killed:
        node.kill(demo.demo, number)
    before = demo.demo

    assert run(["--demo", "up"]) == 1
    assert "needs your consent (cannot be undone" in capsys.readouterr().err
    assert demo.demo == before

    assert run(["--demo", "up", "--yes"]) == 0
    assert [demo.runs_on(number)[2] for number in (1, 2, 3)] == ["4.2.5"] * 3


def test_an_upgrade_that_drops_transient_messages_names_both_reasons(demo, monkeypatch, capsys):
    monkeypatch.setenv("RABBITMQ", "4.2")
    demo.transient = [{"vhost": "/", "queue": "cache", "messages": 1}]

    assert run(["--demo", "up"]) == 1
    assert "needs your consent (cannot be undone; discards messages" in capsys.readouterr().err


def test_a_closed_standard_input_is_no_consent(demo, monkeypatch, capsys):
    monkeypatch.setenv("RABBITMQ", "4.2")
    monkeypatch.setattr("sys.stdin", None)

    assert run(["--demo", "up"]) == 1
    assert "confirm with --yes" in capsys.readouterr().err


def test_an_upgrade_that_was_agreed_to_continues_unasked(demo):
    demo.platform(version="4.2.5").deploy(["rmq1"])

    assert run(["--demo", "up"]) == 0
    assert demo.runs_on(3)[2] == "4.2.5"


def test_a_stopped_member_gets_an_older_patch_release_only_with_consent(demo, capsys):
    node.kill(demo.demo, 1)
    disk = DataVolume(load(node.environment(demo.demo, demo.demo.node(1)), None))
    disk.state_dir.mkdir(parents=True, exist_ok=True)
    disk.write_marker(Marker("cluster", Stage.MEMBER, 1, version="4.1.8"))

    assert run(["--demo", "up"]) == 1
    assert "needs your consent (a downgrade" in capsys.readouterr().err


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_ends_the_note_and_says_how_to_continue(demo, monkeypatch, capsys, request, number):
    before = signal.signal(number, signal.SIG_DFL)  # nohup leaves SIGHUP ignored
    request.addfinalizer(lambda: signal.signal(number, before))

    def deploy(*_):
        assert signal.getsignal(number) is not signal.SIG_DFL, "the signal would end the command at once"
        os.kill(os.getpid(), number)

    monkeypatch.setattr(DemoPlatform, "deploy", deploy)
    demo.edit("heartbeat = 30")

    assert run(["--demo", "up"]) == 128 + number
    assert (demo.notes[-2][0], demo.notes[-1]) == ("--note", ("--end-note",))
    assert "To continue it, type: " in capsys.readouterr().out


@pytest.mark.parametrize(("outcome", "code", "result"), [("delivered", 0, "was confirmed"), ("refused", 1, "failed")])
def test_each_member_of_a_new_demo_gets_a_test_message(demo, monkeypatch, capsys, outcome, code, result):
    survey = demo_rollout._survey
    answer = Completed(0, json.dumps({"message": {"outcome": outcome, "detail": ""}}).encode())
    monkeypatch.setattr(demo_rollout, "_survey", lambda options: answer if "--message" in options else survey(options))
    monkeypatch.setattr(deployment.acts, "is_there", lambda _: False)
    monkeypatch.setattr(deployment.acts, "up", lambda *_, **__: None)

    assert run(["--demo", "up"]) == code
    assert f"rmq1, rmq2, rmq3: a test message {result}" in capsys.readouterr().out


def test_up_of_a_healthy_demo_ends_with_the_verdict_and_how_to_connect(demo, capsys):
    assert run(["--demo", "up"]) == 0

    verdict, first, *_ = closing(capsys.readouterr().out)
    assert verdict == HEALTHY.headline
    assert first.startswith("Live status page")


def test_down_keeps_the_data_of_the_demo(demo):
    messages = demo.demo.node_directory(1) / "mnesia" / "messages"
    messages.parent.mkdir(exist_ok=True)
    messages.write_text("kept")

    assert run(["--demo", "down", "--yes"]) == 0
    assert not any(member.is_up for member in demo.demo.nodes)
    assert messages.read_text() == "kept"


@pytest.mark.parametrize("command", [["restart"], ["rotate", "cookie"]], ids=" ".join)
def test_the_verdict_after_a_change_awaits_the_monitors_repairs(demo, monkeypatch, command):
    status = SimpleNamespace(exit_code=int(ExitCode.DEGRADED))
    monkeypatch.setattr(demo_rollout, command[0], lambda *_, **__: 0)
    monkeypatch.setattr(deployment, "_settle", lambda _: setattr(status, "exit_code", 0))
    monkeypatch.setattr(deployment, "_status", lambda: status.exit_code)

    assert run(["--demo", *command, "--yes"]) == 0


@pytest.mark.parametrize("is_new", [False, True])
def test_up_refuses_a_destination_with_another_keys_points(demo, monkeypatch, capsys, tmp_path, is_new):
    (vault := tmp_path / "vault").mkdir()
    add_point(PointWriter(DirectoryStorage(vault), BackupKey.generate()), {"orders": {1: b"one"}})
    monkeypatch.delenv("BACKUP", raising=False)
    monkeypatch.setenv("BACKUP_TO", str(vault))
    if is_new:
        monkeypatch.setenv("DEMO_DIR", str(tmp_path / "new"))

    assert run(["--demo", "up", "--yes"]) == 1

    assert "restore points cannot go to BACKUP_TO" in capsys.readouterr().err
    assert not (tmp_path / "new").exists()
    assert backups.stored(demo.demo) == {}


def test_up_does_not_try_a_destination_that_the_demo_has_already(demo, monkeypatch, tmp_path):
    settings = {"BACKUP_TO": str(tmp_path / "vault")}
    backups.store(demo.demo, settings)
    monkeypatch.setattr(destination_check, "try_out", lambda *_, **__: pytest.fail("an outage would hold up `up`"))
    monkeypatch.delenv("BACKUP", raising=False)
    monkeypatch.setenv("BACKUP_TO", settings["BACKUP_TO"])

    assert run(["--demo", "up", "--plan"]) == 0
