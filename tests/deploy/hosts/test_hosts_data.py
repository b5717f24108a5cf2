"""A member's data moves to another directory, and `clean` removes it with everything else."""

import os
import shutil

import pytest

from rmqcluster.base.process import syscalls
from rmqcluster.cli import main
from rmqcluster.deploy.hosts import layout, ssh
from rmqcluster.deploy.relocation.data_directory import MARK
from rmqcluster.errors import ExitCode
from tests.deploy.hosts.mock_hosts import THREE, MockConnection

OLD = "/var/lib/rabbitmq/mnesia"
NEW = "/data/rabbit mq"
COOKIE = "/var/lib/rabbitmq/.erlang.cookie"


def content(directory):
    files = (path for path in directory.rglob("*") if path.is_file() and path.name != MARK)
    return {str(path.relative_to(directory)): path.read_text() for path in files}


def write_old(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    os.utime(path, (1000, 1000))


@pytest.fixture(autouse=True)
def _without_sync(monkeypatch):
    monkeypatch.setattr(syscalls, "sync_file_system", lambda _: None)


@pytest.fixture
def lived_in(site):
    for name in THREE:
        host = site.hosts[name]
        for file in (f"rabbit@{name}/msg_stores/0.rdq", f"rabbit@{name}-feature_flags", f"rmqcluster/rabbit@{name}/x"):
            write_old(host.path(OLD) / file, "[].")
        host.write(COOKIE, "cookie")
    return site


def test_the_data_moves_one_host_at_a_time(lived_in):
    host = lived_in.hosts["mq1"]
    before = content(host.path(OLD))
    lived_in.set(RABBITMQ_MNESIA_BASE=NEW)
    assert lived_in.steps() == ["restart mq1", "restart mq2", "restart mq3"]
    assert not host.path(NEW).exists()

    lived_in.change().platform.copy_ahead("mq1", print)
    assert content(host.path(NEW)) == before
    lived_in.deploy("mq1")

    assert lived_in.steps() == ["restart mq2", "restart mq3"]
    assert f'RequiresMountsFor="{NEW}" ' in host.path(layout.UNITS / layout.UNIT).read_text()
    assert lived_in.fleet.facts["mq1"].settings["RMQCLUSTER_BROKER_HOME"] == "/var/lib/rabbitmq"
    lived_in.roll_out()
    assert content(host.path(NEW)) == before
    assert not [*host.path(OLD).iterdir(), *host.path(NEW).glob(MARK)]


def test_a_rollback_takes_the_newer_data_back(lived_in):
    host = lived_in.hosts["mq1"]
    lived_in.set(RABBITMQ_MNESIA_BASE=NEW)
    lived_in.deploy("mq1")
    host.write(f"{NEW}/rabbit@mq1/confirmed", "since the move")

    lived_in.change().platform.roll_back("mq1")

    assert content(host.path(OLD)) == content(host.path(NEW))
    assert "rabbit@mq1/confirmed" in content(host.path(OLD))


def test_data_that_the_operator_has_put_there_is_neither_overwritten_nor_is_the_old_removed(lived_in):
    host = lived_in.hosts["mq1"]
    host.write(f"{NEW}/rabbit@mq1/restored", "from a snapshot")
    before = content(host.path(OLD))
    lived_in.set(RABBITMQ_MNESIA_BASE=NEW)

    lived_in.roll_out()

    assert content(host.path(NEW)) == {"rabbit@mq1/restored": "from a snapshot"}
    assert content(host.path(OLD)) == before


def test_an_unfinished_copy_never_stands_in_for_a_disk_that_is_not_mounted(lived_in):
    lived_in.set(RABBITMQ_MNESIA_BASE=NEW)
    lived_in.change().platform.copy_ahead("mq2", print)
    shutil.rmtree(lived_in.hosts["mq2"].path(OLD))

    assert "has only a copy of its data" in lived_in.refusals()


def test_a_directory_that_is_too_small_or_within_the_data_is_refused(lived_in, monkeypatch):
    lived_in.set(RABBITMQ_MNESIA_BASE=f"{OLD}/rmqcluster/new")
    monkeypatch.setattr(shutil, "disk_usage", lambda _: shutil._ntuple_diskusage(1, 1, 0))

    refusals = lived_in.refusals()

    assert "lies within its data" in refusals
    assert "0 MiB are free" in refusals


def test_the_cookie_follows_a_member_of_an_earlier_release(lived_in):
    host = lived_in.hosts["mq1"]
    lived_in.set(RABBITMQ_MNESIA_BASE=NEW, RMQCLUSTER_BROKER_HOME="/data")
    lived_in.roll_out()
    host.write("/data/.erlang.cookie", "rotated")
    lived_in.set(RMQCLUSTER_BROKER_HOME="")

    lived_in.deploy("mq1")

    assert host.path(COOKIE).read_text() == "rotated"


@pytest.fixture
def clean(lived_in, monkeypatch):
    lived_in.close()
    monkeypatch.chdir(lived_in.directory)
    monkeypatch.setattr(ssh, "SshHost", lambda destination, _: MockConnection(destination, lived_in.hosts))
    return lambda *options: main.run(["clean", *options])


def test_clean_removes_what_it_lists_and_nothing_else(lived_in, clean, capsys):
    host = lived_in.hosts["mq1"]
    own_files = ("/etc/rmqcluster/own.pem", f"{OLD}/notes")
    for file in own_files:
        host.write(file, "the operator's")
    lived_in.hosts["mq4"].write(f"{OLD}/rabbit@mq4/rabbit_serial", "another broker's")
    lived_in.set(MEMBER_HOSTS="mq1,mq2,mq3,mq4", RMQCLUSTER_SIZE="3")
    before = content(host.root)

    assert clean("--yes", "--name", "other") == ExitCode.DEGRADED
    assert content(host.root) == before
    assert clean("--name", "shop") == 0

    listed = tuple(line.strip() for line in capsys.readouterr().out.splitlines() if line.startswith("  /"))
    left = {f"/{name}" for name in content(host.root) if not name.startswith(("rabbitmq_server", "run/"))}
    assert left == {*own_files, str(layout.HOSTS_FILE), str(layout.UNITS / layout.PACKAGE_UNIT)}
    assert all(str(host.root / name).startswith(listed) for name in before.keys() - content(host.root).keys())
    assert not any(host.units for host in lived_in.hosts.values())
    assert content(lived_in.hosts["mq4"].path(OLD))
    assert not (lived_in.directory / "last-hosts.json").exists()
    lived_in.set(CLUSTER_ID="a new cluster")
    assert lived_in.steps() == ["deploy mq1 mq2 mq3 Redis service"]


def test_clean_is_repeated_for_a_host_that_did_not_answer(lived_in, clean, capsys):
    host = lived_in.hosts["mq2"]
    host.is_reachable = False

    assert clean("--name", "shop") == ExitCode.DEGRADED
    assert "Not cleaned: mq2 is unreachable" in capsys.readouterr().out
    host.is_reachable = True
    assert clean("--name", "shop") == 0
    assert not content(host.path("/var"))
