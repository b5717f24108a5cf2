"""`backup list`, and which restore point `restore` takes."""

import json
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest

from rmqcluster.backups.model.contents import Inventory, Replicated
from rmqcluster.backups.model.summary import Pin
from rmqcluster.backups.restoring import message_restoring, restoring
from rmqcluster.backups.storing.points.writer import PointWriter
from rmqcluster.cli.local.plain_hosts import PlainHosts
from rmqcluster.cli.maintain import wanted_backup
from rmqcluster.cluster.core.points import Gap, GapKind
from rmqcluster.deploy.backups.keys import BackupKeys
from rmqcluster.destinations.storage import StorageFailed
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ExitCode
from tests.backups.points.rig import KEY, MemoryStorage
from tests.support import points
from tests.support.backup_rig import NODES, queue
from tests.support.purged_shop import Shop, numbered

UNDO = ("restore", "--queue", "orders", "--yes")
ORDERS = numbered("order", 50)


class ShopWithPoints(Shop):
    """It is 10:30 in Berlin."""

    def __init__(self, broker, monkeypatch):
        super().__init__(broker, monkeypatch)
        self.storages = [MemoryStorage(), MemoryStorage()]
        self.writers = [PointWriter(storage, KEY) for storage in self.storages]
        self.indexes = {}
        monkeypatch.setattr(PlainHosts, "backup_keys", lambda _: BackupKeys(KEY))
        monkeypatch.setattr(PlainHosts, "point_storages", lambda _: self.storages)
        monkeypatch.setattr(wanted_backup, "datetime", SimpleNamespace(now=lambda _: self.now))

    def point(self, host=0, pins=(), gaps=(), seconds=60, listed_at=None):
        """Make a point, and then let time pass."""
        rows = self.broker.definitions.get("queues", ())
        draft = self.writers[host].begin()
        backlog = {row["name"]: dict(map(self._indexed, self.messages.get(row["name"], ()))) for row in rows}
        place = {"vhost": "/fog", "replicas": (7,) if listed_at else (), "listed_at": listed_at}
        held = [replace(one, saved=replace(one.saved, **place)) for one in points.cut(draft, backlog)]
        cluster_id = self.broker.row("global_parameters", "rmqcluster")["value"]["cluster_id"]
        inventory = Inventory(self.broker.definitions, {one.key: Replicated("quorum", NODES) for one in held})
        contents = replace(points.contents_of(held, self.now, cluster_id), inventory=inventory, gaps=gaps)
        summary = draft.commit(contents, points.EVERY_SECONDS, pins)
        self.wait(seconds=seconds)
        return summary

    def _indexed(self, record):
        return self.indexes.setdefault(record, len(self.indexes)), record


@pytest.fixture
def queues(broker, monkeypatch):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield ShopWithPoints(broker, monkeypatch)
    time.tzset()


@pytest.fixture
def purged(queues):
    """The points of 10:30 and 10:31 have the orders, which are purged at 10:31:40. Three new ones follow."""
    queues.point()
    last = queues.point(seconds=40)
    queues.purge("orders")
    queues.wait(seconds=20)
    queues.point(pins=[Pin(last.number, "before the purge of orders", 50)])
    queues.publish("orders", 3)
    queues.point(gaps=[Gap(GapKind.CLASSIC, "legacy", 1, 4)])


@pytest.mark.usefixtures("purged")
def test_the_list_has_local_times_counts_pins_and_gaps(run):
    code, said = run("backup", "list", "--queue", "orders")
    rows = said.splitlines()[1:]

    assert [row.split()[:2] for row in rows[:4]] == [
        [f"2026-03-02T10:3{minute}:00+01:00", count] for minute, count in enumerate(("50", "50", "0", "3"))
    ]
    assert (code, "before the purge of orders" in rows[1], "legacy" in rows[4]) == (0, True, True)
    assert rows[5] == "The points reach back 3m00s from the newest, to 2026-03-02T10:30:00+01:00."
    listed = json.loads(run("backup", "list", "--json")[1])["points"]
    assert [(point["messages"], point["place"]) for point in listed] == [(count, "memory") for count in (52, 52, 2, 5)]
    assert run("backup", "list", "--queue", "typo")[0] == ExitCode.USAGE


@pytest.mark.usefixtures("purged")
def test_the_points_are_listed_though_none_has_a_queue_in_the_virtual_host(run):
    code, said = run("backup", "list", "--vhost", "empty")

    assert (code, said.count("no such queue")) == (0, 4)
    assert len(json.loads(run("backup", "list", "--vhost", "empty", "--json")[1])["points"]) == 4
    assert run("backup", "list", "--vhost", "empty", "--queue", "orders")[0] == ExitCode.USAGE


@pytest.mark.usefixtures("purged")
@pytest.mark.parametrize("words", [(), ("--at", "10:31"), ("--at", "09:31:30Z"), ("--at", "10:32")])
def test_a_purge_is_undone_in_one_command_and_only_once(run, queues, words):
    code, said = run(*UNDO, *words)

    assert (code, queues.messages["orders"]) == (0, numbered("new", 3) + ORDERS)
    assert "Backup of 2026-03-02 10:31:00 CET (2026-03-02 09:31:00 UTC)" in said
    queues.point()
    assert (run(*UNDO, *words)[0], len(queues.messages["orders"])) == (1, 53)


@pytest.mark.usefixtures("purged")
def test_a_pin_shows_the_purge_when_the_brokers_have_forgotten_it(run, queues):
    queues.wait(days=3)
    assert (run(*UNDO)[0], queues.messages["orders"][3:]) == (0, ORDERS)


@pytest.mark.usefixtures("purged")
def test_a_later_deletion_of_the_few_new_messages_does_not_hide_the_purge(run, queues):
    queues.wait(seconds=60)
    queues.delete("orders")
    queues.point()

    code, said = run(*UNDO)

    assert (code, queues.messages["orders"]) == (0, ORDERS)
    assert "restore --at 2026-03-02T10:33:00+01:00 --queue orders" in said


@pytest.mark.usefixtures("purged")
def test_a_hint_at_another_point_keeps_the_options_that_were_typed(run, queues):
    queues.wait(seconds=60)
    queues.delete("orders")
    queues.point()

    said = run("restore", "--queue", "orders", "--into", "my copy", "--plan")[1]

    assert "restore --at 2026-03-02T10:33:00+01:00 --queue orders --into 'my copy' --plan\n" in said


@pytest.mark.usefixtures("purged")
def test_the_command_that_continues_a_restore_is_whole_and_does_not_start_over(run, monkeypatch):
    def interrupt(*_):
        raise BrokerUnavailable("the broker has stopped")

    monkeypatch.setattr(restoring, "carry_out", interrupt)

    said = run(*UNDO, "--into", "copy", "--start-over")[1]

    assert "restore --at 2026-03-02T10:31:00+01:00 --queue orders --into copy\n" in said


@pytest.mark.parametrize("words", [(), ("--at", "09:31:01Z")])
def test_a_point_that_began_just_before_the_purge_may_be_from_after_it(run, queues, words):
    queues.point(seconds=61, listed_at=50)
    queues.purge("orders", replicas=(7,), index=51)
    queues.publish("orders", 1)
    queues.wait(seconds=-1)
    queues.point(listed_at=52)

    assert (run(*UNDO, *words)[0], queues.messages["orders"][1:]) == (0, ORDERS)


def test_an_earlier_purge_on_purpose_is_not_undone(run, queues):
    queues.point()
    queues.purge("orders")
    queues.wait(hours=2)
    queues.publish("orders", 5)
    queues.point()
    queues.purge("orders")

    assert (run(*UNDO)[0], queues.messages["orders"]) == (0, numbered("new", 5))


def test_a_point_is_restored_only_with_consent_and_adds_only_after_a_loss(run, queues, history):
    queues.point()
    assert ("--add" in run(*UNDO)[1], queues.messages["orders"]) == (True, ORDERS)
    queues.purge("orders")
    assert (run("restore", "--queue", "orders")[0], "orders" in queues.messages) == (1, False)
    run(*UNDO)
    assert [(report.command, report.outcome) for report in history] == [("restore", "done")]


@pytest.mark.parametrize(
    ("words", "code", "reason"),
    [
        ("--at 10:29 --queue orders", 1, "The oldest is the point of 2026-03-02 10:30:00 CET"),
        ("--at 10:31 --queue orders", 1, "has no messages of /fog orders. For the 50 in the point of"),
        ("--queue orders --queue mails", 1, "one queue at a time"),
        ("--queue typo", ExitCode.USAGE, "no queue typo"),
        ("--queue order", ExitCode.USAGE, "Did you mean orders?"),
        ("--queue orders --vhost fog", ExitCode.USAGE, "Did you mean --vhost /fog?"),
        ("--vhost fog", ExitCode.USAGE, "Did you mean --vhost /fog?"),
        ("--at noon", ExitCode.USAGE, "is not a time"),
        ("b.zip --at 10:30", ExitCode.USAGE, "take no FILE"),
    ],
)
def test_an_unclear_choice_is_refused(run, queues, words, code, reason):
    queues.point()
    queues.messages["orders"] = []  # consumed
    queues.point()

    exit_code, said = run("restore", *words.split(), "--yes")

    assert (exit_code, reason in said, queues.messages["orders"]) == (code, True, []), said


def test_shortly_after_midnight_a_time_is_yesterdays(run, queues):
    queues.wait(hours=13, minutes=28)
    queues.point(seconds=300)
    queues.point()

    said = run("restore", "--at", "23:59", "--queue", "orders", "--plan")[1]

    assert "The time is 2026-03-02 23:59:00 CET (2026-03-02 22:59:00 UTC)" in said
    assert "Backup of 2026-03-02 23:58:00 CET" in said


@pytest.mark.parametrize("loss", ["definitions", "messages", "founded again"])
def test_a_whole_restore_takes_an_emptied_cluster_only_by_its_exact_time(broker, run, queues, loss, tmp_path):
    queues.publish("orders", 1000)
    last = queues.point()
    queues.messages = {}
    if loss == "definitions":
        broker.found("first")
    elif loss == "founded again":
        broker.found("second")
        broker.declare(queues=[queue("orders"), queue("mails")])
    pins = [Pin(last.number, "before the purge of orders")] if loss == "messages" else []
    queues.point(host=int(loss == "founded again"), pins=pins)
    broker.found("third")

    for words in ((), ("--at", "10:31")):
        code, said = run("restore", *words, "--yes")
        assert (code, "restore --at 2026-03-02T10:30:00+01:00" in said, broker.imports) == (1, True, [])
    (key_file := tmp_path / "my key").write_text(BackupKeys(KEY).as_text())
    assert f"10:30:00+01:00 --key '{key_file}'" in run("restore", "--key", str(key_file))[1]
    assert run("restore", "--at", "10:31:00", "--plan")[0] == 0
    assert (run("restore", "--at", "10:30", "--yes")[0], len(queues.messages["orders"])) == (0, 1050)


def test_a_backlog_that_was_consumed_does_not_hold_up_a_whole_restore(broker, run, queues):
    queues.publish("orders", 1000)
    queues.point()
    queues.messages["orders"] = []
    queues.point(host=1)
    broker.found("second")
    queues.messages = {}

    assert (run("restore", "--yes")[0], list(queues.messages)) == (0, ["mails"])


def test_a_host_that_is_away_is_named_and_hides_only_its_own_points(run, queues):
    def away(*_):
        raise StorageFailed("mq2 does not answer")

    queues.point(), queues.point(host=1)
    queues.storages[1].before = away
    code, said = run("backup", "list")
    assert (code, "mq2 does not answer" in said, "10:30:00" in said, "10:31:00" in said) == (1, True, True, False)
    assert "mq2 does not answer" in run(*UNDO, "--plan")[1]
    queues.storages[0].before = away
    assert run("backup", "list")[0] == ExitCode.UNREACHABLE


def test_the_points_at_another_address_are_listed_instead(run, queues, tmp_path):
    queues.point()
    for name, content in queues.storages[0].objects.items():
        (tmp_path / "copy" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "copy" / name).write_bytes(content)

    listed = json.loads(run("backup", "list", "--from", "copy", "--json")[1])["points"]

    assert [point["place"] for point in listed] == [str(tmp_path / "copy")]
    assert run("backup", "b.zip", "--from", "copy")[0] == ExitCode.USAGE


def test_an_interrupted_restore_names_its_point(run, queues, monkeypatch):
    def fail(*_):
        raise CommandFailed("the connection broke")

    queues.point()
    queues.messages["orders"] = []
    monkeypatch.setattr(message_restoring, "carry_out", fail)

    assert "restore --at 2026-03-02T10:30:00+01:00" in run(*UNDO)[1]


def test_a_cluster_without_points_says_so(run):
    for words in (("backup", "list"), UNDO):
        code, said = run(*words)
        assert (code, "BACKUP=1" in said) == (1, True)
