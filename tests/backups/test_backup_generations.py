"""`backup DIRECTORY --keep N`, night after night, and `restore DIRECTORY`."""

import errno
import json
import os
import shutil
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest

from rmqcluster.backups import taking
from rmqcluster.backups.deciding import retention
from rmqcluster.backups.deciding.retention import BackupGeneration
from rmqcluster.backups.model.summary import RowCount
from rmqcluster.backups.reading.database import DatabaseFacts, TaskDatabase
from rmqcluster.backups.storing.files.replacing import replacing
from rmqcluster.broker.definitions import rows
from rmqcluster.broker.definitions.applied import Applied, DefinitionsSource
from rmqcluster.tasks.storage.schema import LANDMARK
from tests.support.backup_rig import binding, exchange, queue, user

DIRECTORY = Path("kept")
BACKUP, RESTORE = ("backup", "kept", "--keep", "2"), ("restore", "kept")
NIGHT = datetime(2026, 3, 1, 3, 17, tzinfo=UTC)


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """It stands still, so all runs are in one second."""
    clock = SimpleNamespace(at=NIGHT, now=lambda _: clock.at)
    monkeypatch.setattr(taking, "datetime", clock)
    return clock


@pytest.fixture
def two_nights(broker, run):
    broker.declare(users=[user("ada", "ada")], queues=[queue("orders")])
    assert [run(*BACKUP)[0] for _ in range(2)] == [0, 0]


def numbers():
    return sorted(int(name.split("-")[2].split(".")[0]) for name in os.listdir(DIRECTORY))


def path(number):
    return DIRECTORY / f"rmqcluster-20260301T031700Z-{number}.zip"


def damage(file):
    file.write_bytes(b"?" + file.read_bytes()[1:])


def test_the_newest_are_kept_and_restored(broker, run, two_nights):
    broker.declare(queues=[queue("late")])
    result = json.loads(run(*BACKUP, "--json")[1])

    assert (result["file"], result["deleted"], numbers()) == (str(path(3)), [str(path(1))], [2, 3])
    assert [made.stat().st_mode & 0o777 for made in (DIRECTORY, path(3))] == [0o700, 0o600]
    broker.found("second")
    assert json.loads(run(*RESTORE, "--plan", "--json")[1])["file"] == str(path(3))
    assert f"done: {path(3)} is restored" in run(*RESTORE)[1]
    assert broker.row("queues", "late")


def test_a_clock_set_back_does_not_cost_the_newest(run, two_nights, clock):
    clock.at -= timedelta(days=4000)
    assert (run(*BACKUP)[0], numbers()) == (0, [2, 3])
    assert f"{path(2)} has a later date" in run(*RESTORE)[1]
    assert (run(*BACKUP)[0], numbers(), run(*RESTORE)[0]) == (0, [3, 4], 0)


def test_another_cluster_is_refused_until_it_is_restored_and_then_deletes_only_its_own(broker, run, two_nights):
    first = broker.definitions, broker.members
    broker.found("second")
    for _ in range(3):
        code, said = run(*BACKUP)
        assert (code, "backups of another cluster" in said, numbers()) == (1, True, [1, 2])
    run(*RESTORE)
    assert ([run(*BACKUP)[0] for _ in range(3)], numbers()) == ([0, 0, 0], [1, 2, 4, 5])

    broker.definitions, broker.members = first  # the second was a copy for a drill
    assert f"{path(2)} is restored" in run(*RESTORE)[1]
    assert (run(*BACKUP)[0], numbers()) == (0, [2, 4, 5, 6])
    broker.found("third")
    code, said = run(*RESTORE)
    assert (code, str(path(5)) in said, str(path(6)) in said, broker.imports) == (1, True, True, [])


def test_an_emptied_cluster_keeps_its_good_generations(broker, run):
    shipped = [queue(f"shipped{number}") for number in range(9)]
    record = Applied(DefinitionsSource(None), ("file",), digests={rows.key("queues", row): "" for row in shipped})
    broker.row("global_parameters", "rmqcluster")["value"] |= record.as_fields(None)
    broker.declare(queues=[*shipped, queue("orders")])
    run(*BACKUP), run(*BACKUP)
    broker.definitions["queues"] = shipped
    for _ in range(4):
        code, said = run(*BACKUP)
        assert (code, "queues: 9 instead of 10" in said) == (0, True)
    assert numbers() == [1, 2, 5, 6]

    code, said = run(*RESTORE, "--yes")
    assert (code, str(path(2)) in said) == (1, True)
    assert run("restore", str(path(2)))[0] == 0
    assert (run(*BACKUP)[0], numbers()) == (0, [2, 6, 7])
    assert (run(*BACKUP)[0], numbers()) == (0, [7, 8])


def test_temporary_queues_may_come_and_go(broker, run):
    broker.declare(queues=[queue("a") | {"auto_delete": True}, queue("b", **{"x-expires": 1}), queue("amq.gen-1")])
    run(*BACKUP)
    broker.found("first")
    run(*BACKUP), run(*BACKUP)

    assert numbers() == [2, 3]


def test_a_lost_database_keeps_its_generations(broker, run, monkeypatch):
    monkeypatch.setattr(TaskDatabase, "dump", lambda _, sink: sink(b"tasks"))
    monkeypatch.setattr(TaskDatabase, "facts", lambda _: DatabaseFacts(17, "0001", tasks=5, known=1))
    with monkeypatch.context() as patch:
        patch.setattr("rmqcluster.backups.reading.site.local_database", lambda _: TaskDatabase(None))
        run(*BACKUP), run(*BACKUP)
        patch.setitem(broker.definitions, "exchanges", [exchange(LANDMARK)])
        patch.setattr(TaskDatabase, "facts", lambda _: DatabaseFacts(17, "0001"))
        assert "has started empty" in run(*BACKUP)[1]
    assert ("has had a task database" in run(*BACKUP)[1], numbers()) == (True, [1, 2])

    assert [run(*BACKUP, "--only", "definitions")[0] for _ in range(3)] == [0, 0, 0]
    assert (numbers(), "no task database" in run(*RESTORE)[1]) == ([1, 2, 4, 5], True)
    assert f"{path(5)} is restored" in run(*RESTORE, "--only", "definitions")[1]


def test_incomplete_backups_replace_only_each_other(broker, run, two_nights, clock):
    broker.declare(bindings=[binding("gone", "orders")])
    clock.at += timedelta(days=1)

    assert ([run(*BACKUP)[0] for _ in range(3)], numbers()) == ([1, 1, 1], [1, 2, 4, 5])
    recorded = broker.row("global_parameters", "rmqcluster_backup")["value"]
    assert (recorded["at"], "lacks exchange" in recorded["failure"]["problem"]) == (NIGHT.timestamp(), True)
    assert str(path(2)) in run(*RESTORE)[1]


def test_a_damaged_generation_is_named_and_neither_counts_nor_hides_a_disaster(broker, run, two_nights):
    damage(path(2))
    code, said = run(*RESTORE)
    assert (code, "checksum is wrong" in said, str(path(1)) in said) == (1, True, True)

    code, said = run(*BACKUP)
    assert (code, f"{path(2)} is damaged" in said, numbers(), run(*RESTORE)[0]) == (0, True, [1, 2, 3], 0)
    damage(path(3))
    broker.found("second")
    assert (run(*BACKUP)[0], numbers()) == (1, [1, 2, 3])


def test_foreign_files_stay_and_leftovers_go(run, two_nights):
    for copy in (f"{path(1)}.age", "kept/fog.zip", "outside.zip"):
        shutil.copy(path(1), copy)
    path(3).symlink_to("../outside.zip")
    path(4).symlink_to("nowhere")
    path(5).mkdir()
    os.mkfifo(path(6))
    path(7).write_text("notes")
    foreign = set(DIRECTORY.iterdir()) - {path(1), path(2)}
    (DIRECTORY / ".rmqcluster.new").write_bytes(b"of a killed run" * 1000)

    assert [run(*BACKUP)[0] for _ in range(3)] == [0, 0, 0]
    assert set(DIRECTORY.iterdir()) == foreign | {path(9), path(10)}


def test_a_second_run_at_once_changes_nothing(run, two_nights):
    with replacing(DIRECTORY / "rmqcluster", lambda: Path("elsewhere")):
        assert run(*BACKUP)[0] == 75
    assert numbers() == [1, 2]


def failing(number):
    def fail(*_, **__):
        raise OSError(number, os.strerror(number))

    return fail


def test_a_full_disk_deletes_nothing(run, two_nights, monkeypatch):
    monkeypatch.setattr(os, "fsync", failing(errno.ENOSPC))
    code, said = run("backup", "kept", "--keep", "1")

    assert (code, "No space left" in said, numbers()) == (1, True, [1, 2])


def test_a_file_that_does_not_read_back_deletes_nothing(run, two_nights, monkeypatch):
    monkeypatch.setattr("rmqcluster.backups.storing.files.replacing.sync_directory", lambda _: damage(path(3)))

    assert (run("backup", "kept", "--keep", "1")[0], numbers()) == (1, [1, 2, 3])


def test_a_file_that_cannot_be_deleted_is_reported(run, two_nights, monkeypatch):
    monkeypatch.setattr(Path, "unlink", failing(errno.EPERM))
    code, said = run(*BACKUP)

    assert (code, f"{path(1)} could not be deleted" in said, numbers()) == (1, True, [1, 2, 3])


def test_mistaken_arguments(run):
    run("backup", "b.zip")
    assert "--keep needs a directory" in run("backup", "b.zip", "--keep", "2")[1]
    advice = f"No such file or directory. Mount its disk, or type:  mkdir -p {Path.cwd()}/unmounted"
    assert advice in run("backup", "unmounted/fog", "--keep", "2")[1]
    assert "--keep" in run("backup", "kept", "--keep", "0")[1]
    assert "add: --keep" in run("backup", ".")[1]
    assert "has no backups" in run("restore", ".")[1]
    assert os.listdir() == ["b.zip"]


@pytest.mark.parametrize(
    ("change", "replaces"),
    [
        ({"counts": {"queues": RowCount(15, 5)}}, True),
        ({"counts": {"queues": RowCount(14, 4)}}, False),
        ({"counts": {"queues": RowCount(20, 0)}}, True),  # they have moved into definitions.json
        ({"counts": {"queues": RowCount(9, 9)}}, False),
        ({"tasks": 1}, True),
        ({"tasks": 0}, False),
        ({"tasks": None}, False),
    ],
)
def test_what_may_replace_a_generation(change, replaces):
    old = BackupGeneration(path(1), 1, NIGHT, "first", True, {"queues": RowCount(20, 10)}, 1000)

    assert retention.decide(replace(old, number=2, **change), [old], 1).expired == [old] * replaces


def test_clusters_without_an_id_are_not_taken_for_the_same():
    old = BackupGeneration(path(1), 1, NIGHT, "", True, {}, None)

    assert retention.decide(replace(old, number=2), [old], 1).expired == []
