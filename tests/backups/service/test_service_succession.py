"""A cluster whose id differs from that of the last point goes on with the points, if it descends from their writer."""

import pytest

from rmqcluster.backups.deciding import succession
from rmqcluster.backups.model.contents import RESTORE_PARAMETER, Inventory
from rmqcluster.cli.maintain import restore_progress
from tests.backups.service.rig import EVERY_SECONDS, World

UNFINISHED = {"name": RESTORE_PARAMETER, "value": {"of": "shop", "at": 1}}


@pytest.fixture
def world(tmp_path, monkeypatch):
    """The cluster "shop", after its first point."""
    (tmp_path / "points").mkdir()
    found = World(tmp_path / "points", monkeypatch)
    found.start()
    found.run(EVERY_SECONDS)
    return found


def test_points_go_on_after_recover_has_given_the_cluster_a_new_id(world):
    world.parameters = {"rmqcluster": {"cluster_id": "recovered", "former_id": "shop"}}
    world.run(EVERY_SECONDS)

    assert [point.cluster_id for point in world.points] == ["shop", "recovered"]


def test_local_points_go_on_after_a_restore_into_a_new_cluster_is_given_up(world, broker, run):
    world.due.clear()
    world.start(local_limit_bytes=10**6)
    broker.declare(global_parameters=[UNFINISHED])
    assert run("restore", "--abandon", "--yes")[0] == 0

    world.parameters = {row["name"]: row["value"] for row in broker.definitions["global_parameters"]}
    world.parameters["rmqcluster"] = {"cluster_id": "new"}
    world.queues["orders"] = 0
    world.run(EVERY_SECONDS)

    assert [point.cluster_id for point in world.points] == ["shop", "new"]
    assert not succession.continues(Inventory(world.definitions(), {}), {"shop"}), "it must not replace the whole file"


def test_a_restore_on_blank_hosts_that_is_given_up_is_not_continued_later(broker, run):
    broker.declare(global_parameters=[UNFINISHED])
    restore_progress.MARK.touch()
    assert (run("restore", "--abandon", "--plan")[0], restore_progress.MARK.exists()) == (0, True)
    assert (run("restore", "--abandon", "--yes")[0], restore_progress.MARK.exists()) == (0, False)


def test_a_recovered_cluster_may_add_to_its_earlier_backup_files():
    recovered = {"name": "rmqcluster", "value": {"cluster_id": "new", "former_id": "old"}}
    inventory = Inventory({"global_parameters": [recovered]}, {})
    assert [succession.continues(inventory, {cluster_id}) for cluster_id in ("old", "other")] == [True, False]
