"""What `up` says about a new destination."""

import pytest

from rmqcluster.backups import destination_check
from rmqcluster.backups.storing.points.packs import PACK_BYTES
from rmqcluster.backups.storing.points.writer import PointWriter
from rmqcluster.deploy.backups.cluster_files import ClusterFiles
from rmqcluster.deploy.backups.keys import BackupKeys
from rmqcluster.deploy.backups.service_setup import BackupSetup
from rmqcluster.deploy.rollout.model import RolloutPlan
from rmqcluster.destinations.directory import DirectoryDestination
from rmqcluster.destinations.directory_storage import DirectoryStorage
from tests.support.points import add_point

KEYS = BackupKeys.generate()


def checked(path, *, is_key_new=False, **facts):
    setup = BackupSetup(path, DirectoryDestination(path), KEYS, is_key_new, ClusterFiles({}))
    facts = {"only_plan": False, "is_blank": False, "is_stopped": False, **facts}
    return destination_check.checked(RolloutPlan(), setup, **facts)


def test_a_trial_leaves_no_object_and_a_plan_writes_none(tmp_path):
    assert checked(tmp_path, only_plan=True) == RolloutPlan()
    assert list(tmp_path.iterdir()) == []
    assert checked(tmp_path, is_blank=True) == RolloutPlan()
    assert [path for path in tmp_path.rglob("*") if path.is_file()] == []


def test_a_destination_that_takes_no_object_is_refused_unless_the_cluster_has_to_start(tmp_path):
    (tmp_path / "unfinished").touch()

    assert "restore points cannot go to BACKUP_TO: cannot write" in checked(tmp_path).refusals[0]
    stopped = checked(tmp_path, is_stopped=True)
    assert (len(stopped.refusals), len(stopped.warnings)) == (0, 1)


@pytest.mark.parametrize("is_stopped", [False, True])
def test_no_key_is_made_beside_the_points_of_another(tmp_path, is_stopped):
    add_point(PointWriter(DirectoryStorage(tmp_path), BackupKeys.generate().points), {"orders": {}})

    assert "were written with another key" in checked(tmp_path, is_key_new=True, is_stopped=is_stopped).refusals[0]


def test_only_a_blank_cluster_is_told_of_the_points_that_are_there(tmp_path):
    add_point(PointWriter(DirectoryStorage(tmp_path), KEYS.points), {"orders": {}})

    assert checked(tmp_path) == RolloutPlan()
    assert "has the points of an earlier cluster" in checked(tmp_path, is_blank=True).warnings[0]


def test_little_room_is_a_warning_and_no_room_for_a_pack_a_refusal(tmp_path, monkeypatch):
    monkeypatch.setattr(DirectoryStorage, "spare_bytes", lambda _: 100 * 2**20)
    plan = checked(tmp_path)
    assert (plan.refusals, ["has only 100" in warning for warning in plan.warnings]) == ((), [True])

    monkeypatch.setattr(DirectoryStorage, "spare_bytes", lambda _: PACK_BYTES - 1)
    assert "is full" in checked(tmp_path).refusals[0]


def test_a_service_that_tidies_up_during_the_trial_causes_no_refusal(tmp_path, monkeypatch):
    add_point(PointWriter(DirectoryStorage(tmp_path), KEYS.points), {"orders": {}})
    put_if_absent = DirectoryStorage.put_if_absent

    def put_and_lose(storage, name, data):
        monkeypatch.undo()
        is_written = put_if_absent(storage, name, data)
        storage.discard_unfinished()
        return is_written

    monkeypatch.setattr(DirectoryStorage, "put_if_absent", put_and_lose)

    assert checked(tmp_path) == RolloutPlan()


def test_as_a_program_it_tries_the_destination_in_its_environment(tmp_path, monkeypatch):
    monkeypatch.setenv("BACKUP_TO", str(tmp_path / "points"))
    assert destination_check.main() is None
    (tmp_path / "points").touch()
    assert "Not a directory" in destination_check.main()
