"""When the backup service is wanted, which key it gets, and what `up` says about it."""

import pytest

from rmqcluster.deploy.backups import service_setup
from rmqcluster.deploy.backups.cluster_files import ClusterFiles
from rmqcluster.deploy.backups.keys import KEY_FILE, POINTS_KEY_FILE, ensure_keys, find_keys
from rmqcluster.errors import Busy, ConfigurationError

ON_S3 = {"BACKUP_TO": "s3://vault/shop", "BACKUP_S3_KEY_ID": "id", "BACKUP_S3_SECRET": "secret"}


def backups_of(directory, variables=None, running=()):
    destination = service_setup.destination_of(directory, variables or {})
    return service_setup.BackupSetup(
        directory, destination, *service_setup.keys_to_deploy(directory, running), ClusterFiles({})
    )


@pytest.mark.parametrize(
    ("variables", "is_wanted"),
    [({}, False), ({"BACKUP": ""}, False), ({"BACKUP": "1"}, True), (ON_S3, True), ({**ON_S3, "BACKUP": "0"}, False)],
)
def test_a_missing_line_means_no_service_unless_there_is_a_destination(variables, is_wanted):
    assert service_setup.is_wanted(variables) is is_wanted


def test_an_invalid_switch_is_refused():
    with pytest.raises(ConfigurationError, match='BACKUP: "daily" is not allowed'):
        service_setup.is_wanted({"BACKUP": "daily"})


def test_a_new_key_is_written_only_when_asked_and_then_kept(tmp_path):
    first = backups_of(tmp_path)
    assert (first.is_key_new, list(tmp_path.iterdir())) == (True, [])

    first.store_keys()
    second = backups_of(tmp_path, running=[first.keys.points.fingerprint])

    assert (second.is_key_new, second.keys) == (False, first.keys)


def test_a_key_that_appears_before_consent_is_not_replaced(tmp_path):
    planned = backups_of(tmp_path)
    other, _ = ensure_keys(tmp_path)

    with pytest.raises(Busy):
        planned.store_keys()
    assert find_keys(tmp_path) == other


def test_a_running_service_keeps_its_key(tmp_path):
    with pytest.raises(ConfigurationError, match=r"runs with a key that .* does not have"):
        backups_of(tmp_path, running=["0123456789abcdef"])
    ensure_keys(tmp_path)
    with pytest.raises(ConfigurationError, match="runs with another key"):
        backups_of(tmp_path, running=["0123456789abcdef"])


def test_the_key_may_be_moved_away_and_is_then_no_longer_mentioned(tmp_path):
    backups_of(tmp_path).store_keys()
    assert backups_of(tmp_path, ON_S3).closing_line().endswith(f"Keep their key elsewhere:  {tmp_path / KEY_FILE}")
    (tmp_path / KEY_FILE).unlink()

    backups_of(tmp_path).store_keys()

    assert [path.name for path in tmp_path.iterdir()] == [POINTS_KEY_FILE]
    assert backups_of(tmp_path, ON_S3).closing_line() == "Restore points go to s3://vault/shop."
    assert "a lost site is not covered" in backups_of(tmp_path).closing_line()
