"""Wherever a handover breaks off, at most one copy can start, and the valid one is known."""

import itertools
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from rmqcluster.base.config.load import load
from rmqcluster.base.process import syscalls
from rmqcluster.base.process.lock import DirectoryLock
from rmqcluster.broker.node.move_mark import FILE_NAME, refuse_marked
from rmqcluster.deploy.pki.issuing import new_shared_key
from rmqcluster.deploy.relocation import channel, copies, handover
from rmqcluster.deploy.relocation.copies import DataCopy, Role
from rmqcluster.deploy.relocation.volumes import BrokerData, PostgresData
from rmqcluster.errors import IdentityRefused, OperationRefused
from tests.support.redis_server import free_port

NODE = "rabbit@mq1"
MESSAGES = f"{NODE}/msg_stores/0.rdq"


@pytest.fixture(autouse=True)
def _without_sync(monkeypatch):
    monkeypatch.setattr("os.fsync", lambda _: None)
    monkeypatch.setattr(syscalls, "sync_file_system", lambda _: None)


class Hosts:
    def __init__(self, top):
        self.top = top
        self.volumes = {name: self.volume(top / name / "data") for name in ("old", "new")}
        self.write("old", MESSAGES, "confirmed")

    def volume(self, base):
        return BrokerData(load({"RABBITMQ_NODENAME": NODE, "RABBITMQ_MNESIA_BASE": str(base)}, None, role="client"))

    def path(self, host, name=""):
        return self.top / host / "data" / name

    def write(self, host, name, text):
        self.path(host, name).parent.mkdir(parents=True, exist_ok=True)
        self.path(host, name).write_text(text)

    def new_key(self, name="key"):
        (self.top / name).write_bytes(new_shared_key().as_pem())
        return str(self.top / name)

    def copies(self):
        return {name: handover.inspect(volume) for name, volume in self.volumes.items()}

    def startable(self):
        names = []
        for name in self.volumes:
            with suppress(IdentityRefused):
                refuse_marked(self.path(name))
                names += [name] if self.path(name, MESSAGES).exists() else []
        return names

    def transfer(self, act=handover.hand_over, source="old", target="new", messages=None):
        """Return the errors of both ends. The sender dies at its send or receive with the number `messages`."""
        key = self.new_key()
        port = free_port()

        def receive():
            with channel.accepted("127.0.0.1", port, key) as sender:
                handover.receive(self.volumes[target], sender)

        def send():
            with channel.connected("127.0.0.1", port, key) as receiver:
                counter = itertools.count()
                for method in ("send", "receive"):
                    setattr(receiver, method, dying(getattr(receiver, method), counter, messages))
                act(self.volumes[source], receiver, print)

        with ThreadPoolExecutor() as pool:
            ends = pool.submit(receive), pool.submit(send)
        return [end.exception() for end in ends if end.exception()]


class DatabaseHosts(Hosts):
    def __init__(self, top):
        super().__init__(top)
        self.write("old", "18/docker/PG_VERSION", "18")

    def volume(self, base):
        base.mkdir(parents=True)
        return PostgresData(base)


def dying(method, counter, limit):
    def call(*words, **content):
        if next(counter) == limit:
            raise ConnectionError("killed")
        return method(*words, **content)

    return call


@pytest.fixture
def hosts(tmp_path, monkeypatch):
    monkeypatch.setattr(channel, "POLL_SECONDS", 0.005)
    return Hosts(tmp_path)


@pytest.mark.parametrize("kind", [Hosts, DatabaseHosts])
def test_a_handover_may_break_off_anywhere(hosts, tmp_path, kind):
    outcomes = set()
    for messages in itertools.count():
        (tmp_path / str(messages)).mkdir()
        hosts = kind(tmp_path / str(messages))
        errors = hosts.transfer(messages=messages)
        holder = copies.holder(hosts.copies(), "new")
        outcomes.add((holder, *hosts.startable()))
        assert hosts.path(holder, MESSAGES).read_text() == "confirmed"
        assert not list(copies.refusals(hosts.copies(), "new"))

        handover.release(hosts.volumes[holder], hosts.copies()[holder].token or "none")
        assert holder == "new" or not hosts.transfer()
        assert hosts.startable() == ["new"]
        if not errors:
            break

    assert outcomes == {("old", "old"), ("new",), ("new", "new")}


def test_a_copy_ahead_cannot_start_and_the_way_back_takes_the_newer_data(hosts):
    assert not hosts.transfer(handover.send_ahead)
    assert hosts.startable() == ["old"]
    assert not hosts.transfer()
    hosts.write("new", MESSAGES, "confirmed since")

    assert not hosts.transfer(source="new", target="old")

    assert hosts.startable() == ["old"]
    assert hosts.path("old", MESSAGES).read_text() == "confirmed since"


def test_the_data_of_a_running_member_is_not_handed_over(hosts, monkeypatch):
    monkeypatch.setattr(handover, "LOCK_SECONDS", 0)
    hosts.write("old", f"rmqcluster/{NODE}/epoch", "1")
    with closing(DirectoryLock(hosts.path("old", f"rmqcluster/{NODE}"), "supervisor")) as lock:
        lock.acquire(0, print)
        errors = hosts.transfer()

    assert "is in use by instance supervisor" in str(errors)
    assert hosts.startable() == ["old"]


@pytest.mark.parametrize("file", [MESSAGES, f"rmqcluster/{NODE}/kept-20270101T000000Z/data"])
def test_earlier_data_on_the_new_host_is_neither_overwritten_nor_discarded(hosts, file):
    hosts.write("new", file, "earlier")

    assert "has earlier data" in next(copies.refusals(hosts.copies(), "new"))
    assert OperationRefused in map(type, hosts.transfer())
    handover.discard(hosts.volumes["new"])

    assert hosts.path("new", file).read_text() == "earlier"


def test_an_old_copy_is_never_sent_and_is_discarded_with_its_cookie(hosts):
    assert not hosts.transfer()
    hosts.write("old", "../.erlang.cookie", "secret")
    hosts.write("old", "notes", "the operator's")

    assert OperationRefused in map(type, hosts.transfer())
    handover.discard(hosts.volumes["old"])

    assert hosts.startable() == ["new"]
    assert [path.name for path in (hosts.top / "old").rglob("*") if path.is_file()] == ["notes"]


def test_a_link_out_of_the_data_and_a_small_disk_are_refused(hosts):
    hosts.path("old", f"{NODE}/quorum").symlink_to("/elsewhere")
    inspected = hosts.copies() | {"new": DataCopy(free_bytes=5)}

    link, room = copies.refusals(inspected, "new")

    assert "quorum is a link that leads out of its data" in link
    assert "where 0 MiB are free" in room


@pytest.mark.parametrize("role", [Role.ARRIVING, Role.LEFT])
def test_a_marked_copy_alone_is_no_valid_one(role):
    alone = {"new": DataCopy(role, "token")}

    assert copies.holder(alone, "new") is None
    assert "Bring back the other host" in next(copies.refusals(alone, "new"))


def test_storage_that_both_hosts_see_needs_no_copy():
    shared = dict.fromkeys(("old", "new"), DataCopy(Role.UNMARKED, storage="1 2"))

    assert copies.holder(shared, "new") == "new"
    assert not list(copies.refusals(shared, "new"))


@pytest.mark.parametrize("content", ["", "[]", "{}", "null", '{"has_left": true'])
def test_a_damaged_mark_keeps_the_member_from_starting(hosts, content):
    hosts.write("old", FILE_NAME, content)

    assert hosts.startable() == []


def test_a_sender_with_another_key_is_turned_away(hosts, monkeypatch):
    monkeypatch.setattr(channel, "MEET_SECONDS", 0)
    port = free_port()

    def accept():
        with channel.accepted("127.0.0.1", port, key):
            pass

    key = hosts.new_key()
    with ThreadPoolExecutor() as pool:
        receiver = pool.submit(accept)
        while not receiver.done():
            with pytest.raises(OSError), channel.connected("127.0.0.1", port, hosts.new_key("other")):  # noqa: PT011
                pass

    assert isinstance(receiver.exception(), OSError)


@pytest.fixture
def databases(hosts, tmp_path):
    return DatabaseHosts(tmp_path / "databases")


def test_a_database_arrives_with_its_owner_and_modes(databases):
    owner = (70, 71) if os.geteuid() == 0 else (os.geteuid(), os.getegid())
    os.chown(databases.path("old", "18/docker/PG_VERSION"), *owner)
    databases.path("old", "18/docker").chmod(0o700)
    databases.path("old").chmod(0o1777)

    assert not databases.transfer()

    statuses = [path.stat() for path in (databases.path("new"), *databases.path("new").rglob("*"))]
    assert {(status.st_uid, status.st_gid) for status in statuses} == {owner}
    assert [databases.path("new", name).stat().st_mode & 0o7777 for name in ("", "18/docker")] == [0o1777, 0o700]
    handover.discard(databases.volumes["old"])
    assert not list(databases.path("old").iterdir())


def test_a_running_database_is_not_handed_over(databases, monkeypatch):
    monkeypatch.setattr(handover, "LOCK_SECONDS", 0)
    with databases.volumes["old"].locked(0):
        assert "is in use by another container" in str(databases.transfer())

    assert databases.startable() == ["old"]


@pytest.mark.parametrize("file", ["data/PG_VERSION", "notes"])
def test_a_database_overwrites_no_file_on_the_new_host(databases, file):
    databases.write("new", file, "earlier")

    assert "has earlier data" in next(copies.refusals(databases.copies(), "new"))
    assert OperationRefused in map(type, databases.transfer())
    assert databases.path("new", file).read_text() == "earlier"
