"""What `up` does about the backup service, on the in-memory Swarm."""

from contextlib import nullcontext
from pathlib import Path

import pytest

from rmqcluster.backups import destination_check
from rmqcluster.backups.reading.brokers import BackupRequest
from rmqcluster.base.process.programs import Completed
from rmqcluster.cluster.core.points import PASSWORDS_PARAMETER, SERVICE_REMOVED
from rmqcluster.deploy.backups.keys import KEY_FILE
from rmqcluster.deploy.swarm.facts import BACKUP
from rmqcluster.deploy.swarm.project import environment
from rmqcluster.destinations.directory_storage import DirectoryStorage
from rmqcluster.operate.targets.stack import StackTarget
from tests.deploy.swarm.deploy.up_rig import running, swarm  # noqa: F401

ON_S3 = {"BACKUP_TO": "s3://vault/shop", "BACKUP_S3_KEY_ID": "id", "BACKUP_S3_SECRET": "secret"}


def set_values(**values):
    environment.set_values(Path(".env"), values)


@pytest.fixture
def vault(tmp_path, monkeypatch):
    """The directory that stands for any destination."""
    monkeypatch.setattr(destination_check, "open_storage", lambda *_, **__: DirectoryStorage(tmp_path / "vault"))
    return tmp_path / "vault"


@pytest.mark.ci
def test_a_running_stack_is_offered_it_and_gets_it_without_a_restart(running, run):  # noqa: F811
    assert "BACKUP=1: a restore point every minute" in run("up", "--plan")[1]
    assert (run("up")[0], running.changes) == (0, [])
    set_values(BACKUP="1")
    assert f"deploy {BACKUP}" in run("up", "--plan")[1]
    assert not Path(KEY_FILE).exists()

    assert (run("up")[0], run("up")[0], running.changes) == (0, 0, [f"deploy {BACKUP}"])
    assert f"/{KEY_FILE}" in Path(".gitignore").read_text().split()
    assert Path(KEY_FILE).stat().st_mode & 0o777 == 0o600


@pytest.mark.ci
def test_a_rotation_reaches_it_at_once_and_leaves_no_old_directory(swarm, run, monkeypatch):  # noqa: F811
    monkeypatch.setattr("rmqcluster.cli.swarm.rotate.place", lambda _: nullcontext(swarm))
    set_values(BACKUP="1")
    run("up")
    swarm.changes.clear()

    def ask(_, request):
        if isinstance(request, BackupRequest):
            swarm.changes.extend(row["name"] for row in request.argument["global_parameters"])

    monkeypatch.setattr(StackTarget, "ask", ask)
    code, out, _ = run("rotate", "MQ_APP1_PASS", "--yes")

    assert swarm.changes[0] == PASSWORDS_PARAMETER
    assert (code, swarm.changes[-1]) == (0, f"deploy {BACKUP}")
    assert f"{BACKUP}: gets this directory as it is now" in out
    assert len([name for name in swarm.known_secrets if "backup_directory" in name]) == 1
    assert "up to date" in run("up", "--plan")[1]


def test_the_file_that_up_writes_for_clients_is_no_change(swarm, run):  # noqa: F811
    set_values(BACKUP="1")
    run("up")
    Path("tls/fog").mkdir(parents=True, exist_ok=True)
    Path("tls/fog/ca-and-public.pem").write_text("the CAs of another machine")

    assert "up to date" in run("up", "--plan")[1]


def test_a_wrong_destination_changes_nothing_and_makes_no_key(running, run, vault):  # noqa: F811
    vault.touch()
    set_values(**ON_S3)

    code, _, err = run("up")

    assert (code, running.changes, Path(KEY_FILE).exists()) == (1, [], False)
    assert "restore points cannot go to BACKUP_TO" in err


@pytest.mark.ci
def test_a_destination_that_the_service_does_not_reach_fails_once_and_then_holds_up_nothing(running, run, vault):  # noqa: F811
    running.logged_in = Completed(1, b"", b"no route to the vault\n")
    set_values(**ON_S3)

    code, _, err = run("up")

    assert (code, "until it reaches BACKUP_TO: no route to the vault" in err) == (1, True)
    vault.rename(vault.with_name("away"))
    vault.touch()
    set_values(BACKUP_EVERY_SECONDS="10")
    assert run("up")[0] == 0


@pytest.mark.ci
def test_any_change_of_the_destination_or_its_login_is_tried_first(running, run, vault):  # noqa: F811
    set_values(**ON_S3)
    assert run("up")[0] == 0
    vault.rename(vault.with_name("away"))
    vault.touch()

    for name in ("BACKUP_S3_SECRET", "BACKUP_S3_REGION", "BACKUP_TO"):
        set_values(**{name: ON_S3.get(name, "eu") + "-2"})
        assert "restore points cannot go to BACKUP_TO" in run("up", "--plan")[2], name
        set_values(**{name: ON_S3.get(name, "")})


@pytest.mark.ci
def test_the_brokers_learn_that_it_was_removed(swarm, run, monkeypatch):  # noqa: F811
    def ask(_, request):
        if isinstance(request, BackupRequest):
            swarm.changes.append(request.argument)

    monkeypatch.setattr(StackTarget, "ask", ask)
    set_values(BACKUP="1")
    run("up")
    set_values(BACKUP="0")

    assert (run("up")[0], swarm.changes[-2:]) == (0, [f"remove {BACKUP}", SERVICE_REMOVED])
    assert [name for name in swarm.known_secrets if "backup" in name] == []
