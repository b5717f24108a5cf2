"""Instances with local volumes copy each other's points through real connections, and go on with one series."""

import shutil
import socket
from contextlib import closing
from types import SimpleNamespace

import pytest

from rmqcluster.backups.service.peers import peers_of
from rmqcluster.backups.service.settings import read_settings
from rmqcluster.deploy.backups.keys import BackupKey
from tests.backups.service.hosts_rig import Hosts
from tests.backups.service.rig import Access


@pytest.fixture
def world(tmp_path, monkeypatch):
    world = Hosts(tmp_path, monkeypatch)
    yield world
    for host in list(world.running):
        world.lose(host)


def test_another_host_has_each_point_and_goes_on_with_them_and_their_pins(world):
    world.boot("a", "b")
    world.run(90)
    world.purge("orders")
    world.run(80)
    assert world.numbers("b") == world.numbers("a") == [1, 2, 3]
    assert (world.record.copy.host, world.record.uncopied_since) == ("b", None)
    assert world.record.oldest_at == world.listed("a")[0].at.timestamp()

    world.lose("a")
    world.run(90)

    assert (world.record.host, world.record.copy, world.record.lost_points) == ("b", None, 0)
    assert world.record.uncopied_since is not None
    assert [(point.summary.number, bool(point.pin)) for point in world.listed("b")] == [
        *((1, False), (2, True), (3, False), (4, False))
    ]


def test_a_worker_whose_volume_was_wiped_gets_the_points_back_before_it_makes_one(world):
    world.boot("a", "b")
    world.run(140)
    world.lose("a")
    shutil.rmtree(world.directory / "a")

    world.boot("a")
    world.run(30)

    assert world.record.host == "a"
    assert world.numbers("a") == world.numbers("b") == [1, 2, 3, 4]


def test_a_returning_worker_keeps_what_was_never_copied_and_copies_its_successors_points(world):
    world.boot("a", "b")
    world.run(90)
    world.lose("b")
    world.run(120)
    only_there = {point.at for point in world.listed("a")} - {point.at for point in world.listed("b")}
    world.lose("a")
    world.boot("b")
    world.run(130)

    world.boot("a")
    world.run(30)

    assert len(only_there) == 2
    assert (world.record.host, world.record.copy.host) == ("b", "a")
    assert {point.at for point in world.listed("a")} == only_there | {point.at for point in world.listed("b")}


def test_the_time_for_which_the_service_was_stopped_does_not_count_against_a_copy(world):
    world.boot("a")
    world.run(50)
    world.lose("a")
    world.run(3600)

    world.boot("a")
    world.run(10)

    assert 30 < world.record.renewed_at - world.record.uncopied_since < 60


def test_a_copy_leaves_the_room_that_the_members_alarms_demand(world, monkeypatch, caplog):
    def survey(self, request, call=Access.call):
        return call(self, request) | {"disks": [["rabbit@b", 2**61, 2**60]]}  # on another disk than the worker's

    monkeypatch.setattr(Access, "call", survey)
    world.boot("a", "b")
    with caplog.at_level("INFO"):
        world.run(140)

    assert (world.numbers("a"), world.numbers("b")) == ([1, 2, 3], [])
    assert (world.record.copy.number, world.record.copy.cramped_host) == (0, "b")
    assert "the points of a are not copied" in caplog.text


def test_a_port_that_is_taken_costs_the_copy_but_no_point(world, caplog):
    with socket.create_server(world.addresses["a"]), caplog.at_level("INFO"):
        world.names = [world.addresses["b"]]
        world.boot("a")
        world.run(130)

    assert world.numbers("a") == [1, 2, 3]
    assert caplog.text.count("cannot be opened") == 1


def test_an_instance_without_peers_opens_no_port_and_expects_no_copy(world):
    world.names = []
    world.boot("a")
    world.run(70)

    assert (world.record.last.number, world.record.uncopied_since) == (2, None)
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(world.addresses["a"])


def test_only_an_instance_with_the_key_reads_a_volume(world):
    world.boot("a")
    world.run(10)

    assert world.peers("b", BackupKey.generate()).reach() == {}
    with closing(world.peers("b").reach()["a"]) as volume:
        assert list(volume.list("points")) == ["points/0000000001"]


def settings_with(tmp_path, **variables):
    identity = BackupKey.generate().identity.value
    return read_settings({"BACKUP_IDENTITY": identity, "BACKUP_VOLUME": str(tmp_path / "new"), **variables})


def test_the_limit_follows_from_the_disk_unless_it_is_chosen(tmp_path, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=100 * 2**30))
    default, chosen = settings_with(tmp_path), settings_with(tmp_path, BACKUP_LOCAL_LIMIT="200M")

    assert (default.local_limit_bytes, default.is_limit_chosen) == (25 * 2**30, False)
    assert (chosen.local_limit_bytes, chosen.is_limit_chosen) == (200 * 2**20, True)
    assert not settings_with(tmp_path, BACKUP_TO="/srv/points").is_local


@pytest.mark.parametrize(
    ("variables", "nodes", "exist"),
    [
        ({}, ["rabbit@a"], False),
        ({}, ["rmq1@a", "rmq2@a"], False),
        ({}, ["rabbit@a", "rabbit@b"], True),
        ({"BACKUP_PEERS": "fog_backup"}, ["rabbit@a"], True),
    ],
)
def test_the_peers_are_those_that_are_named_or_else_the_members_hosts(tmp_path, variables, nodes, exist):
    peers = peers_of(settings_with(tmp_path, **variables), lambda: SimpleNamespace(brokers=nodes))

    assert peers.exist is exist
