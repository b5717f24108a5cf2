"""How `up` plans, starts and stops the demo's backup service. A stand-in runs in place of the service's command."""

import signal
import sys

import pytest

from rmqcluster.deploy.backups import sealing
from rmqcluster.deploy.backups.keys import find_keys
from rmqcluster.deploy.demo import acts, backups, change, proc, state
from rmqcluster.deploy.demo.change import DemoRequest
from rmqcluster.deploy.demo.state import DemoState, ServiceState
from rmqcluster.errors import ConfigurationError
from tests.support.common import PATIENCE_SECONDS, wait_until

ON = {"BACKUP": "1"}


@pytest.fixture
def demo(tmp_path, monkeypatch):
    program = tmp_path / "python"
    program.write_text('#!/bin/sh\necho "runs every $BACKUP_EVERY_SECONDS"\nexec sleep 3600\n')
    program.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(program))
    made = DemoState(tmp_path.name, tmp_path, 0, (), ServiceState(1), ServiceState(2))
    for name in ("rabbitmq.conf", "definitions.json", "enabled_plugins"):
        (tmp_path / name).write_text("")
    yield made
    backups.stop(made)


def starts(demo):
    return (demo.directory / "backup.log").read_text().splitlines()


@pytest.mark.parametrize(("environ", "is_planned"), [({}, True), ({"BACKUP": "0"}, False)])
def test_a_new_demo_has_the_service_unless_it_is_declined(environ, is_planned):
    plan = change.first_plan(DemoRequest(backup_settings=backups.requested(environ)))
    assert (plan.steps[-1].names == ("backup",)) is is_planned


@pytest.mark.parametrize(
    ("values", "is_offered", "is_deployed"),
    [({}, True, False), ({"BACKUP": "0"}, False, False), (ON, False, True), ({"BACKUP_TO": "/vault"}, False, True)],
)
def test_an_existing_demo_is_offered_the_service_and_not_given_it(demo, values, is_offered, is_deployed):
    assert (bool(backups.offers(values)), bool(backups.companions(demo, values))) == (is_offered, is_deployed)


@pytest.mark.parametrize("environ", [{"BACKUP_EVERY_SECONDS": "9"}, {"BACKUP": "x"}, {"BACKUP_TO": "s3://vault/a"}])
def test_a_setting_with_which_the_service_could_not_start_is_refused(environ):
    with pytest.raises(ConfigurationError, match="BACKUP"):
        backups.wanted(ON, backups.requested(environ))


@pytest.mark.ci
def test_the_service_is_restarted_when_it_dies_and_ends_with_the_demo(demo):
    values = ON | {"BACKUP_EVERY_SECONDS": "30"}
    backups.store(demo, values)
    demo = backups.start(demo)
    assert state.load(demo.directory) == demo
    assert backups.companions(demo, values) == []
    assert [companion.differences for companion in backups.companions(demo, ON)] == [("its settings have changed",)]

    wait_until(lambda: starts(demo), PATIENCE_SECONDS, "the service starts")
    proc.send(set(backups.processes(demo)) - {demo.backup.process}, signal.SIGKILL)
    wait_until(lambda: starts(demo).count("runs every 30") == 2, PATIENCE_SECONDS, "it starts again")

    acts.stop_everything(demo, print)
    assert [companion.differences for companion in backups.companions(demo, values)] == [("not running",)]
    assert backups.processes(demo) == []


def test_the_sealed_directory_follows_the_demos_files(demo):
    backups.store(demo, ON)
    demo = backups.start(demo)
    sealed = backups.directory(demo) / "directory.age"
    before = sealed.read_bytes()
    backups.refresh(demo)
    assert sealed.read_bytes() == before

    (demo.directory / "rabbitmq.conf").write_text("heartbeat = 5\n")
    backups.refresh(demo)
    files = sealing.unseal(sealed.read_bytes(), find_keys(demo.directory)).files
    assert files["rabbitmq.conf"].content == b"heartbeat = 5\n"
