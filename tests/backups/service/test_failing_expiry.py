"""A destination that takes points, but lets none be deleted."""

from rmqcluster.backups.deciding import expiry
from rmqcluster.destinations.directory_storage import DirectoryStorage
from rmqcluster.destinations.storage import StorageFailed
from tests.backups.service.rig import EVERY_SECONDS, World


def test_the_record_names_an_expiry_that_keeps_failing_until_one_succeeds(tmp_path, monkeypatch):
    def deny(*_):
        raise StorageFailed("deleting is denied")

    for tier in ("ALL_SECONDS", "HOURLY_SECONDS", "DAILY_SECONDS"):
        monkeypatch.setattr(expiry, tier, 2 * EVERY_SECONDS)
    world = World(tmp_path, monkeypatch)
    world.start()
    world.run(5 * EVERY_SECONDS)

    with monkeypatch.context() as patch:
        patch.setattr(DirectoryStorage, "delete", deny)
        world.run(2 * EVERY_SECONDS)
        assert world.record.expiry_failure == ""
        world.run(EVERY_SECONDS)
        assert (world.record.expiry_failure, world.record.last.number) == ("deleting is denied", 8)
    world.run(EVERY_SECONDS)

    assert world.record.expiry_failure == ""
