"""When the backup service makes points, which instance does, and which points it keeps from expiring."""

import os
from dataclasses import replace

import pytest

from rmqcluster.backups.deciding import expiry
from rmqcluster.backups.deciding.turn import TAKEOVER_SECONDS
from rmqcluster.backups.model.contents import BACKUP_PARAMETER, RESTORE_PARAMETER
from rmqcluster.backups.model.manifest import Dumped
from rmqcluster.backups.model.tasks import HeldTasks, Stretch
from rmqcluster.backups.service import extras, maker
from rmqcluster.backups.service.settings import read_settings
from rmqcluster.backups.storing.points import bound
from rmqcluster.cluster.core.points import GapKind, ObstacleKind
from rmqcluster.cluster.core.queues.helpers import JOURNAL, PREFIX
from rmqcluster.deploy.backups.keys import BackupKey, BackupKeys
from rmqcluster.destinations.directory import DirectoryDestination
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.errors import DatabaseUnavailable
from rmqcluster.tasks.storage.schema import LANDMARK
from tests.backups.service.rig import EVERY_SECONDS, World

MINUTE = EVERY_SECONDS


@pytest.fixture
def world(tmp_path, monkeypatch):
    """Its points last for two minutes, whatever their tier, unless something keeps them."""
    for tier in ("ALL_SECONDS", "HOURLY_SECONDS", "DAILY_SECONDS"):
        monkeypatch.setattr(expiry, tier, 2 * MINUTE)
    (tmp_path / "points").mkdir()
    return World(tmp_path / "points", monkeypatch)


def numbers(world):
    return [point.number for point in world.points]


def gap_kinds(world):
    return [gap.kind for gap in world.record.last.gaps if gap.kind != GapKind.SETUP]


def files(world):
    return {path: path.read_bytes() for path in world.settings.destination.path.rglob("*") if path.is_file()}


def test_a_point_is_made_at_each_interval_and_definitions_are_exported_only_after_a_change(world):
    world.start()
    world.run(5 * MINUTE)
    assert (numbers(world), world.exports) == ([3, 4, 5], 1)
    assert (world.record.last.number, world.record.complete_at) == (5, world.points[-1].at.timestamp())

    world.exchanges.append("new")
    world.run(2 * MINUTE)
    assert world.exports == 2
    assert world.repository.point(7).contents.rows("exchanges") == [{"vhost": "/", "name": "new"}]


def test_one_of_two_instances_works_until_it_falls_silent(world):
    first = world.start("a")
    world.start("b")
    world.run(3 * MINUTE)
    assert (world.record.host, world.record.last.number) == ("a", 3)

    del world.due[first]
    world.run(TAKEOVER_SECONDS + 1)
    assert (world.record.host, world.record.last.number) == ("b", 4)

    world.due[first] = world.now  # It thaws.
    world.run(3 * MINUTE)
    assert (world.record.host, world.record.last.number) == ("b", 7)


def test_an_instance_that_cannot_write_lets_another_host_try_but_not_at_once(world, tmp_path):
    (tmp_path / "file").touch()
    world.start("a", destination=DirectoryDestination(tmp_path / "file"))
    world.run(1)
    world.start("b")
    world.run(2 * MINUTE)
    assert (world.record.host, world.record.obstacle.kind) == ("a", ObstacleKind.DESTINATION)
    world.run(5 * MINUTE)
    assert (world.record.host, world.record.obstacle, world.record.is_yielding) == ("b", None, False)


def test_an_instance_that_loses_its_turn_during_a_cut_writes_no_point(world):
    first = world.start("a")
    world.run(MINUTE)

    def be_succeeded():
        world.during_cut = lambda: None
        del world.due[first]
        world.start("a")
        world.run(1)

    world.during_cut = be_succeeded
    world.run(2)
    assert (numbers(world), world.record.instance, world.record.obstacle) == ([1, 2], "i2", None)


def test_two_instances_with_one_host_name_do_not_take_turns(world):
    world.start("a")
    world.run(1)
    world.start("a")
    world.run(5 * MINUTE)
    assert (world.record.instance, world.record.last.number) == ("i2", 6)


def test_the_last_writer_goes_on_after_an_outage_of_the_brokers(world):
    world.start("a")
    world.run(1)
    world.start("b")
    world.run(MINUTE)
    world.is_reachable = False
    world.run(10 * MINUTE)
    world.is_reachable = True
    world.run(2 * MINUTE)
    assert (world.record.host, world.record.obstacle, world.record.last.number) == ("a", None, 4)


@pytest.mark.parametrize(
    ("parameters", "kind"),
    [
        ({"rmqcluster": {}}, ObstacleKind.BLANK),
        ({"rmqcluster": {"cluster_id": "new"}}, ObstacleKind.FOREIGN),
        ({"rmqcluster": {"cluster_id": "new"}, BACKUP_PARAMETER: {"continues": "third"}}, ObstacleKind.FOREIGN),
        ({"rmqcluster": {"cluster_id": "new"}, BACKUP_PARAMETER: {"continues": "shop"}}, ObstacleKind.FOREIGN),
        ({"rmqcluster": {"cluster_id": "new"}, BACKUP_PARAMETER: {"takeover": ["third", "1"]}}, ObstacleKind.FOREIGN),
        ({RESTORE_PARAMETER: {"of": "shop"}}, ObstacleKind.RESTORING),
    ],
)
def test_nothing_is_written_or_expired_for_a_cluster_that_is_not_the_points_own(world, monkeypatch, parameters, kind):
    world.start()
    world.run(3 * MINUTE)
    before = files(world)
    monkeypatch.setattr(expiry, "ALL_SECONDS", 0)
    world.parameters |= parameters
    world.run(5 * MINUTE)
    assert (files(world), world.record.obstacle.kind) == (before, kind)


def test_a_restore_that_begins_during_a_cut_gets_no_point(world):
    world.start()
    world.run(MINUTE)
    world.during_cut = lambda: world.parameters.update({RESTORE_PARAMETER: {"of": "shop"}})
    world.run(1)
    assert (numbers(world), world.record.obstacle.kind) == ([1], ObstacleKind.RESTORING)


def test_points_with_another_key_are_left_alone(world):
    first = world.start()
    world.run(MINUTE)
    before = files(world)
    del world.due[first]
    world.start(key=BackupKey.generate())
    world.run(MINUTE)
    assert (files(world), world.record.obstacle.kind) == (before, ObstacleKind.FOREIGN)


def test_the_latest_cluster_to_take_over_continues_the_points(world):
    records = {}
    for cluster_id in ("shop", "second", "third", "second"):  # Both were restored from a point of the first.
        takeover = {"takeover": ["shop", f"token of {cluster_id}"]}
        world.parameters = {"rmqcluster": {"cluster_id": cluster_id}, BACKUP_PARAMETER: takeover}
        world.text = records.get(cluster_id, "")
        world.due.clear()
        world.start()
        world.run(MINUTE)
        records[cluster_id] = world.text
    assert [point.cluster_id for point in world.points] == ["shop", "second", "third"]
    assert world.record.obstacle.kind == ObstacleKind.FOREIGN


@pytest.mark.parametrize("is_restarted", [False, True])
def test_the_last_point_before_a_purge_stays(world, is_restarted):
    first = world.start()
    world.run(2 * MINUTE - 30)
    world.purge("orders")
    if is_restarted:
        del world.due[first]
        world.start()
    world.run(6 * MINUTE)
    assert world.repository.listing().pinned == {2: "before the purge of orders"}
    assert [point.messages for point in world.points] == [3, 0, 0, 0]


def test_a_purge_during_a_cut_pins_the_point_before_it(world):
    world.start()
    world.run(MINUTE)

    def purge_and_refill():
        world.during_cut = lambda: None
        world.purge("orders")
        world.queues["orders"] = 1

    world.during_cut = purge_and_refill
    world.run(6 * MINUTE)
    assert (world.points[0].number, world.points[0].messages) == (1, 3)


@pytest.mark.parametrize(("last_messages", "pinned"), [(3, {2: "before the disappearance of orders"}), (0, {})])
def test_a_queue_that_vanishes_pins_a_point_only_if_it_had_messages(world, last_messages, pinned):
    world.start()
    world.run(MINUTE)
    world.queues["orders"] = last_messages
    world.run(MINUTE)
    del world.queues["orders"]
    world.run(5 * MINUTE)
    assert world.repository.listing().pinned == pinned


def test_each_unreadable_queue_keeps_its_last_point_until_it_is_read_again(world):
    world.queues["mail"] = 1
    world.start()
    world.run(2 * MINUTE)
    complete_at = world.record.complete_at
    world.queues["orders"] = None
    world.run(6 * MINUTE)
    world.queues["mail"] = None
    world.run(7 * MINUTE)
    assert (numbers(world), gap_kinds(world)) == ([2, 8, 13, 14, 15], [GapKind.UNREADABLE])
    assert world.record.complete_at == world.record.messages_at == complete_at

    world.queues["orders"] = 3
    del world.queues["mail"]
    world.run(MINUTE)
    assert (numbers(world), gap_kinds(world)) == ([8, 14, 15, 16], [])


def test_a_conversion_is_a_gap_without_its_helper_queues(world):
    world.start()
    world.run(MINUTE)
    world.parameters[JOURNAL] = {"queues": []}
    world.queues[f"{PREFIX}1"] = 5
    world.run(6 * MINUTE)
    assert (numbers(world), gap_kinds(world)) == ([1, 5, 6, 7], [GapKind.CONVERSION])
    assert [queue.name for queue in world.repository.point(7).saved_queues] == ["orders"]


def tasks_of(*, is_known):
    return HeldTasks(Dumped(17, "0001", 4), is_known, 0, {}, ())


def away(*_):
    raise DatabaseUnavailable("PostgreSQL is away")


@pytest.mark.parametrize(
    ("address", "save", "kind"),
    [
        ("url", away, GapKind.TASKS),
        ("url", lambda *_: None, GapKind.TASKS),
        ("url", lambda *_: tasks_of(is_known=False), GapKind.TASKS),
        (None, None, GapKind.TASKS_OFF),
    ],
)
def test_the_last_point_with_the_task_database_stays_while_that_is_missing(world, monkeypatch, address, save, kind):
    world.exchanges.append(LANDMARK)
    world.database = lambda: "url"
    monkeypatch.setattr(extras, "_saved", lambda *_: tasks_of(is_known=True))
    world.start()
    world.run(2 * MINUTE)
    world.database = lambda: address
    monkeypatch.setattr(extras, "_saved", save)
    world.run(7 * MINUTE)
    assert (numbers(world), gap_kinds(world)) == ([2, 7, 8, 9], [kind])
    assert [point.manifest.database is not None for point in world.points] == [True, False, False, False]


def test_a_queue_that_outgrows_the_local_volume_costs_no_other_its_points(world):
    world.start(local_limit_bytes=200_000)
    world.run(MINUTE)
    world.queues["flood"] = 1_000_000
    world.run(2 * MINUTE)
    assert (gap_kinds(world), world.record.obstacle) == ([GapKind.TOO_LARGE], None)
    assert (world.points[-1].messages, world.record.last.place, world.record.last.is_local) == (3, "a", True)


class Tables:
    """Stands in for `save_tasks`, on a database that has `stretches` of 20 kB which never change."""

    def __init__(self, world, monkeypatch, stretches):
        self.stretches = stretches
        self.read = 0
        world.database = lambda: "url"
        monkeypatch.setattr(extras, "_saved", self._save)
        monkeypatch.setattr(extras, "UNMEASURED_BYTES", 30_000)

    def _save(self, _address, previous, store):
        held = {stretch.first_page: stretch for stretch in (previous.stretches if previous else ())}
        for page in sorted(set(range(self.stretches)) - held.keys()):
            self.read += 1
            held[page] = Stretch("task", page, "", (("", store(os.urandom(20_000))),))
        return replace(tasks_of(is_known=True), stretches=tuple(held[page] for page in range(self.stretches)))


@pytest.mark.parametrize("before", [1, 4])
def test_a_task_database_that_outgrows_the_local_volume_is_a_gap(world, monkeypatch, before):
    monkeypatch.setattr(bound, "CAUTIOUS_POINTS", 3)
    tables = Tables(world, monkeypatch, before)
    world.start(local_limit_bytes=300_000)
    world.run(MINUTE)
    assert len(world.repository.point(1).tasks.stretches) == before

    tables.stretches = 1000
    world.run(2 * MINUTE)
    assert (gap_kinds(world), world.record.obstacle) == ([GapKind.TASKS], None)
    assert "BACKUP_LOCAL_LIMIT" in world.points[-1].gaps[0].detail
    assert [(point.number, point.messages) for point in world.points] == [(1, 3), (2, 3), (3, 3)]
    assert tables.read < 15

    tables.stretches = 3
    world.run(3 * MINUTE)
    assert gap_kinds(world) == []


def test_a_slowly_growing_task_database_leaves_room_for_the_messages(world, monkeypatch):
    monkeypatch.setattr(maker, "PROPERTIES_BYTES", 0)
    tables = Tables(world, monkeypatch, 0)
    world.start(local_limit_bytes=300_000)
    for minute in range(1, 17):
        tables.stretches = minute
        world.queues["orders"] = 30_000 + minute
        world.run(MINUTE)
        assert (world.points[-1].number, world.points[-1].messages) == (minute, 30_000 + minute)


def test_a_large_task_database_is_read_once_for_a_destination_without_a_bound(world, monkeypatch):
    tables = Tables(world, monkeypatch, 20)
    world.start()
    world.run(2 * MINUTE)
    assert (gap_kinds(world), tables.read) == ([], 20)


def test_a_fault_of_our_own_ends_nothing_and_is_logged_once(world, caplog):
    world.start()
    world.during_cut = lambda: {}["a secret"]
    with caplog.at_level("INFO"):
        world.run(MINUTE)
    assert (world.record.obstacle.kind, world.record.obstacle.detail) == (ObstacleKind.FAULT, "KeyError")
    assert caplog.text.count("Traceback") == 1

    world.during_cut = lambda: None
    world.run(MINUTE)
    assert (world.record.obstacle, numbers(world)) == (None, [1])


def test_the_service_refuses_to_run_without_its_key_or_with_the_directorys():
    keys = BackupKeys.generate()
    for environ in ({}, {"BACKUP_IDENTITY": keys.as_text()}):
        with pytest.raises(ConfigurationError, match="BACKUP_IDENTITY") as refusal:
            read_settings(environ)
        assert "AGE-SECRET" not in str(refusal.value)
    assert read_settings({"BACKUP_IDENTITY": keys.without_directory_key().as_text()}).key == keys.points
