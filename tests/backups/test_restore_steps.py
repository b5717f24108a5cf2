"""The steps of a restore with messages, and their order, against brokers in memory."""

import io
from datetime import UTC, datetime

import pytest

from rmqcluster.backups.model.batches import POSITION, Batch, SavedQueue, read_batches
from rmqcluster.backups.model.contents import (
    BACKUP_PARAMETER,
    NEEDED_PARAMETER,
    RESTORE_PARAMETER,
    is_unfinished,
    needed_stamps,
    parse_contents,
)
from rmqcluster.backups.model.manifest import Manifest
from rmqcluster.backups.model.message_choice import QueueChoice
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.restoring import batch_source, restoring
from rmqcluster.backups.restoring.batch_source import BatchSource
from rmqcluster.backups.restoring.message_restoring import RestoreOptions
from rmqcluster.backups.restoring.restore_plan import check_unoccupied, plan_restore
from rmqcluster.destinations.storage import StorageFailed
from rmqcluster.errors import CommandFailed, OperationRefused
from tests.support.backup_rig import NODES, MemoryBroker, queue

PLUGINS = ["rabbitmq_management", "rabbitmq_shovel", "rabbitmq_federation"]
SHOVEL = {"component": "shovel", "vhost": "/fog", "name": "onward", "value": {"src-queue": "mails"}}
UPSTREAM = {"component": "federation-upstream", "vhost": "/fog", "name": "site", "value": {"uri": "amqp://site"}}
FEDERATING = {"vhost": "/fog", "name": "federate", "pattern": "^in", "definition": {"federation-upstream": "site"}}


def inventory(broker):
    rows = broker.answer("/api/queues", None)[1]
    return {"definitions": broker.definitions, "queues": rows, "nodes": dict.fromkeys(NODES, True)}


class MemoryBackup:
    """Each message is a batch of one byte, and the queues take turns. `failure` is raised at the message `damaged`."""

    checksum = "sum"
    manifest = Manifest(datetime(2026, 3, 2, tzinfo=UTC), "first", "1.0.0", "4.2.5", None, messages_included=True)
    saved_queues = (SavedQueue("/fog", "mails", "quorum", 3, 3), SavedQueue("/fog", "orders", "quorum", 3, 3))

    def __init__(self):
        broker = MemoryBroker()
        broker.found("first")
        queues = [queue("mails"), queue("orders"), queue("session", **{"x-expires": 30_000})]
        broker.declare(queues=queues, parameters=[SHOVEL, UPSTREAM], policies=[FEDERATING])
        self.contents = parse_contents(inventory(broker))
        self.damaged = None
        self.failure = CommandFailed("a pack is damaged")
        self.fetched = 0
        self.is_there = True

    def exists(self):
        return self.is_there

    def count_messages(self):
        return [3, 3]

    def batches(self, queues):
        for position, message in enumerate(b"a1b2c3"):
            if position % 2 in queues:
                if bytes([message]) == self.damaged:
                    raise self.failure
                self.fetched += 1
                yield Batch(position % 2, 1, bytes([message]))


def parsed(part):
    (batch,) = read_batches(io.BytesIO(part[POSITION.size :]).read)
    return POSITION.unpack_from(part)[0], batch


class Target:
    """A blank cluster. `steps` has the names of the rows that it has imported, and what it has done with messages."""

    def __init__(self):
        self.broker = MemoryBroker()
        self.broker.found("second")
        self.site = BackupSite(self.ask, lambda: "there is none", self.ask_about_messages)
        self.steps = []
        self.messages = {}
        self.positions = {}

    def ask(self, verb, argument):
        if verb == "declare":
            self.broker.declare(**argument)
            self.steps += [row["name"] for rows in argument.values() for row in rows]
        return PLUGINS if verb == "plugins" else inventory(self.broker)

    def ask_about_messages(self, verb, argument, operator):
        count = 0
        if verb == "restore":
            self.steps.append(argument["step"])
            self.steps += [f"held {name}" for _, name in argument.get("queues", ())]
            if argument["step"] == "forget":
                self.positions.clear()
        for position, batch in map(parsed, iter(operator.read, b"") if operator else ()):
            name = argument["targets"][str(batch.queue)]["name"]
            self.messages[name] = self.messages.get(name, b"") + batch.records
            self.positions.setdefault(argument["restore"], {})[name] = position + batch.messages
            count += batch.messages
        return {
            "queues": [
                ["/fog", name, "quorum", NODES[0], len(self.messages.get(name, b"")), 0] for name in self.broker.members
            ],
            "disks": [],
            "messages": count,
            "problems": {},
            "positions": {
                restore: [["/fog", name, position, None, False] for name, position in positions.items()]
                for restore, positions in self.positions.items()
            },
        }

    def restore(self, backup, **options):
        """Returns the error with which the restore ends, or None."""
        planned = plan_restore(self.site, "the backup", backup, None, options=RestoreOptions(**options))
        check_unoccupied(planned)
        return restoring.unfinished(planned, restoring.carry_out(self.site, backup, planned, lambda _: None))

    def state(self):
        """Returns whether it is marked as half restored, and which cluster it continues."""
        contents = self.site.contents()
        return is_unfinished(contents), contents.parameter(BACKUP_PARAMETER).get("continues")


@pytest.fixture
def backup():
    return MemoryBackup()


@pytest.fixture
def target():
    return Target()


def test_the_mark_comes_first_and_the_movers_start_after_the_messages(backup, target):
    assert target.restore(backup, takes_over=True) is None

    mark = RESTORE_PARAMETER
    assert target.steps[:5] == [NEEDED_PARAMETER, mark, BACKUP_PARAMETER, "hold", "held session"]
    assert target.steps[-7:] == ["write", "onward", "site", BACKUP_PARAMETER, mark, "forget", NEEDED_PARAMETER]
    assert target.messages == {"mails": b"abc", "orders": b"123"}
    assert target.state() == (False, "first")


def test_a_policy_waits_for_the_messages_if_its_upstream_exists(backup, target):
    target.broker.declare(parameters=[UPSTREAM])
    target.restore(backup, takes_over=True)
    assert target.steps.index("federate") > target.steps.index("write")


@pytest.mark.parametrize(("cluster_id", "starts"), [("first", True), ("second", False)])
def test_without_a_takeover_only_the_backup_s_own_cluster_starts_its_movers(backup, target, cluster_id, starts):
    target.broker.found(cluster_id)
    assert target.restore(backup) is None
    assert ({"onward", "site"} <= set(target.steps), "parameters" in target.broker.definitions) == (starts, starts)
    assert target.messages == {"mails": b"abc", "orders": b"123"}


def test_a_point_that_was_removed_while_the_plan_was_read_changes_nothing(backup, target):
    backup.is_there = False
    with pytest.raises(OperationRefused, match="has just been removed"):
        target.restore(backup)
    assert (set(target.steps), needed_stamps(target.site.contents())) == ({NEEDED_PARAMETER}, {})


def test_a_plan_fetches_no_message_and_a_restore_each_one_once(backup, target):
    plan_restore(target.site, "the backup", backup, None)
    assert (backup.fetched, target.steps) == (0, [])
    target.restore(backup)
    assert backup.fetched == 6


def test_a_rehearsal_starts_no_mover_and_never_succeeds_the_saved_cluster(backup, target):
    assert target.restore(backup, is_rehearsal=True) is None
    assert target.broker.definitions.get("parameters") is None
    assert target.messages == {"mails": b"abc", "orders": b"123"}
    assert target.state() == (True, None)


def test_a_restore_of_one_queue_neither_marks_nor_continues(backup, target):
    assert target.restore(backup, choice=QueueChoice(("orders",))) is None
    assert RESTORE_PARAMETER not in target.steps
    assert (target.messages, target.state()) == ({"orders": b"123"}, (False, None))


def test_damage_fails_only_its_queue_and_leaves_the_restore_unfinished(backup, target):
    backup.damaged = b"b"

    error = target.restore(backup, takes_over=True)

    assert "/fog mails (a pack is damaged)" in str(error)
    assert target.messages == {"mails": b"a", "orders": b"123"}
    assert ("onward" in target.steps, target.state()) == (False, (True, None))
    backup.damaged = None
    assert target.restore(backup) is None
    assert (target.messages, target.state()) == ({"mails": b"abc", "orders": b"123"}, (False, "first"))
    assert "onward" in target.steps


def test_an_unfinished_restore_is_given_up_only_with_consent(broker, run):
    broker.declare(global_parameters=[{"name": RESTORE_PARAMETER, "value": {"of": "first", "at": 1}}])
    assert run("restore", "--abandon")[0] != 0
    assert run("restore", "--abandon", "--plan") == (0, "a restore is unfinished, so no restore point is made\n")
    assert run("restore", "--abandon", "--yes")[0] == 0
    assert run("restore", "--abandon") == (0, "no restore is unfinished\n")


def test_a_storage_that_is_away_ends_the_restore_at_once(backup, target):
    backup.damaged = b"b"
    backup.failure = StorageFailed("the storage is away")
    with pytest.raises(StorageFailed, match="run the same command again"):
        target.restore(backup)
    assert backup.fetched == 2


def test_a_queue_that_was_emptied_after_an_interruption_gets_all_again(backup, target):
    backup.damaged = b"c"
    target.restore(backup)
    backup.damaged = None
    del target.messages["orders"]
    assert target.restore(backup) is None
    assert target.messages == {"mails": b"abc", "orders": b"123"}


@pytest.mark.parametrize(
    ("limit", "value", "expected"),
    [
        ("_JOINED_MESSAGES", 1000, [(1, b"bc"), (0, b"123")]),
        ("_JOINED_MESSAGES", 2, [(0, b"12"), (1, b"bc"), (2, b"3")]),
        ("_JOINED_BYTES", 2, [(0, b"12"), (1, b"bc"), (2, b"3")]),
        ("_WAITING_BYTES", 2, [(0, b"12"), (1, b"b"), (2, b"c"), (2, b"3")]),
    ],
)
def test_small_batches_are_joined_within_the_limits(backup, monkeypatch, limit, value, expected):
    monkeypatch.setattr(batch_source, limit, value)
    parts = map(parsed, BatchSource(backup, {0: 1, 1: 0}).parts())
    assert sorted((position, batch.records) for position, batch in parts) == sorted(expected)
