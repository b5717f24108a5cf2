"""`backup` and `restore` without a task database: the file, the plan, and every refusal."""

import copy
import json
import os
import stat
from dataclasses import replace
from pathlib import Path
from zipfile import ZipFile

import pytest

from rmqcluster.backups.model.manifest import Dumped
from rmqcluster.backups.storing.files import archive
from rmqcluster.backups.storing.files.replacing import replacing
from rmqcluster.broker.account import MONITOR_USER
from rmqcluster.errors import OperationRefused
from tests.support.backup_rig import permission, queue, user

FILE = Path("b.zip")
BACKUP, RESTORE = ("backup", "b.zip"), ("restore", "b.zip")
POLICY = {"vhost": "/fog", "name": "short", "pattern": ".*", "definition": {"max-length": 1}}
ONE = {"x-quorum-initial-group-size": 1}


@pytest.fixture
def saved(broker, run):
    """A backup of a cluster that was in use, which is blank now and has new secrets."""
    broker.declare(
        users=[user("ada", "ada", "management"), user("retired", "old", "worker", "rmqcluster")],
        vhosts=[{"name": "shop"}],
        permissions=[permission("ada", "/fog"), permission("admin", "shop"), permission("admin", "/fog", "^old")],
        policies=[POLICY, {**POLICY, "name": "rmqcluster"}],
        queues=[queue("orders"), queue("grown", **ONE), {**queue("brief"), "durable": False}],
        bindings=[
            {"vhost": "/fog", "source": "amq.topic", "destination": name, "destination_type": "queue"}
            for name in ("orders", "brief")
        ],
    )
    broker.members["grown"].append("rabbit@b")
    assert run(*BACKUP)[0] == 0
    broker.found("second")
    return FILE.read_bytes()


def test_a_backup_is_private_says_what_it_lacks_and_is_noted_in_the_brokers(broker, run):
    FILE.touch(0o644)
    code, said = run(*BACKUP)

    assert (code, stat.S_IMODE(FILE.stat().st_mode), os.listdir()) == (0, 0o600, ["b.zip"])
    assert "Queued messages are NOT in this backup" in said
    assert "task database: not included (neither RMQCLUSTER_DATABASE_URL" in said
    with ZipFile(FILE) as packed, archive.opened(FILE) as found:
        assert json.loads(packed.read("definitions.json"))["users"] == broker.definitions["users"]
        assert broker.row("global_parameters", "rmqcluster_backup")["value"] == {"at": found.manifest.at.timestamp()}
    assert json.loads(run(*BACKUP, "--json")[1])["messages_included"] is False


def test_what_a_running_mover_uses_is_not_backed_up(broker, run):
    account, exchange = "rmqcluster-mover-1-0a1b2c3d", {"vhost": "/fog", "name": "rmqcluster.mover.a", "type": "fanout"}
    binding = {"vhost": "/fog", "source": exchange["name"], "destination": "orders", "destination_type": "queue"}
    broker.declare(users=[user(account, "x")], permissions=[permission(account, "/fog")], exchanges=[exchange])
    broker.declare(queues=[queue("orders")], bindings=[binding])

    assert run(*BACKUP)[0] == 0
    with ZipFile(FILE) as packed:
        assert b"mover" not in packed.read("definitions.json")


def test_exchanges_that_only_rabbitmq_creates_are_left_to_it(broker, run):
    binding = {"vhost": "/fog", "source": "amq.rabbitmq.log", "destination": "logs", "destination_type": "queue"}
    log = {"vhost": "/fog", "name": "amq.rabbitmq.log", "type": "topic"}
    broker.declare(queues=[queue("logs")], exchanges=[log], bindings=[binding])
    assert run(*BACKUP)[0] == 0
    broker.found("second")

    code, said = run(*RESTORE)

    assert (code, broker.row("queues", "logs")["vhost"]) == (0, "/fog")
    assert "amq.rabbitmq.log" not in str(broker.definitions)
    assert "skip " in said.partition("/fog amq.rabbitmq.log -> logs")[0].splitlines()[-1]


def test_a_blank_cluster_gets_everything_and_stays_itself(broker, run, saved):
    own = copy.deepcopy(broker.definitions)
    code, said = run(*RESTORE)

    assert code == 0
    assert f"keep       users (as this cluster is configured): admin, {MONITOR_USER}" in said
    for section in ("users", "permissions", "global_parameters"):
        assert all(row in broker.definitions[section] for row in own[section])
    assert broker.row("users", "ada") == user("ada", "ada", "management")
    assert broker.row("users", "retired")["tags"] == ["worker"]
    assert permission("admin", "shop") in broker.definitions["permissions"]
    assert broker.definitions["policies"] == [POLICY]
    assert {name: len(nodes) for name, nodes in broker.members.items()} == {"orders": 3, "grown": 2}
    assert broker.row("queues", "orders")["arguments"] == {"x-queue-type": "quorum"}
    assert [row["destination"] for row in broker.definitions["bindings"]] == ["orders"]
    assert "no definition has to be restored" in run(*RESTORE, "--plan")[1]


def test_a_plan_changes_nothing(broker, run, saved):
    found = json.loads(run(*RESTORE, "--plan", "--json")[1])

    assert {"effect": "add", "section": "queues", "name": "/fog orders"} in found["definitions"]
    assert (found["overwrites"], found["database"], broker.imports) == (False, None, [])


def test_overwriting_needs_consent_and_deletes_nothing(broker, run, saved):
    other = queue("orders", **{"x-max-length": 5})
    broker.declare(users=[user("ada", "new"), user("bob", "bob")], queues=[other])
    for words in (RESTORE, (*RESTORE, "--json")):
        code, said = run(*words)
        assert (code, broker.imports) == (1, [])
        assert "overwrite  users: ada" in said
        assert "conflict   queues" in said

    assert run(*RESTORE, "--yes")[0] == 0
    assert broker.row("users", "ada")["password_hash"] == "canary-ada"
    assert (broker.row("users", "bob"), broker.row("queues", "orders")) == (user("bob", "bob"), other)


@pytest.mark.ci
@pytest.mark.parametrize("section", ["vhosts", "queues", "bindings", "node", "global_parameters"])
def test_a_restore_that_broke_off_continues_without_a_question(broker, run, saved, section, monkeypatch):
    monkeypatch.setattr("rmqcluster.backups.reading.brokers.GROW_SECONDS", 0)
    broker.refuses = section
    code, said = run(*RESTORE)
    assert (code, "not today" in said, "run the same command again" in said) == (1, True, True)

    broker.refuses = ""
    assert run(*RESTORE)[0] == 0
    assert (len(broker.members["grown"]), len(broker.definitions["bindings"])) == (2, 1)


def test_a_stream_that_was_grown_by_hand_is_named(broker, run):
    broker.declare(queues=[queue("log", **ONE, **{"x-queue-type": "stream"})])
    broker.members["log"].append("rabbit@b")
    run(*BACKUP)
    broker.found("second")
    code, said = run(*RESTORE)

    assert (code, "rabbitmq-streams add_replica --vhost /fog log rabbit@b" in said) == (1, True)


def test_a_changed_byte_anywhere_is_noticed(saved):
    for at in [*range(0, len(saved), 23), *range(len(saved) - 120, len(saved))]:
        FILE.write_bytes(saved[:at] + bytes([saved[at] ^ 1]) + saved[at + 1 :])
        with pytest.raises(OperationRefused), archive.opened(FILE):
            pass


@pytest.mark.parametrize(
    ("spoil", "words"),
    [
        (lambda whole: whole[:-1], "is truncated"),
        (lambda whole: whole[: len(whole) // 2], "is truncated"),
        (lambda whole: b"", "is truncated"),
        (lambda whole: whole.replace(b"manifest", b"manifold"), "was altered"),
        (lambda whole: whole.replace(b"format 1", b"format 4"), "Update rmqcluster"),
    ],
)
def test_a_spoiled_file_is_refused_before_any_change(broker, run, saved, spoil, words):
    FILE.write_bytes(spoil(saved))
    code, said = run(*RESTORE, "--yes")

    assert (code, words in said, broker.imports) == (1, True, [])


def test_what_would_fail_half_way_is_refused_before_any_change(broker, run, saved):
    assert "has no task database" in run(*RESTORE, "--only", "tasks")[1]
    assert "cannot be read: No such file" in run("restore", "none.zip")[1]
    broker.down = {"rabbit@c"}
    assert "Start rabbit@c" in run(*RESTORE)[1]
    broker.down = set()
    with archive.opened(FILE) as found, replacing(FILE) as file:
        found.contents.definitions["parameters"] = [{"vhost": "/fog", "component": "shovel", "name": "s"}]
        archive.write(file, replace(found.manifest, database=Dumped(1, "0001", 0)), found.contents, bool)
    assert "needs rabbitmq_shovel" in run(*RESTORE)[1]
    assert "has a task database, but neither" in run(*RESTORE, "--only", "tasks")[1]
    assert broker.imports == []


def test_the_backup_of_a_blank_cluster_does_not_replace_the_good_one(run, saved):
    code, said = run(*BACKUP)
    assert (code, "backup of another cluster" in said, FILE.read_bytes()) == (1, True, saved)

    assert [run(*words)[0] for words in (RESTORE, BACKUP, BACKUP)] == [0, 0, 0]


def test_a_backup_that_fails_leaves_the_previous_one(broker, run, monkeypatch):
    def fails(code, words):
        found, said = run(*BACKUP)
        assert (found, words in said) == (code, True), said
        assert (FILE.read_bytes(), os.listdir()) == (good, ["b.zip"])

    def full(_):
        raise OSError(28, "No space left on device")

    run(*BACKUP)
    good = FILE.read_bytes()
    with monkeypatch.context() as changed:
        changed.setenv("MQ_ADMIN_PASS", "wrong")
        fails(69, "does not accept MQ_ADMIN_USER")
    with monkeypatch.context() as changed:
        changed.setattr(os, "fsync", full)
        fails(1, "No space left")
    broker.down = {"rabbit@b", "rabbit@c"}
    fails(69, "sees no majority")
    broker.down = set()
    broker.declare(exchanges=[{"vhost": "/fog", "name": "scheduler.database"}])
    fails(1, "has had a task database")
    assert run(*BACKUP, "--only", "definitions")[0] == 0


def test_a_backup_that_the_brokers_do_not_note_is_kept_and_reported(broker, run):
    broker.refuses = "global_parameters"
    code, said = run(*BACKUP)

    assert (code, "the backup is whole" in said, run(*RESTORE, "--plan")[0]) == (1, True, 0)


def test_two_backups_do_not_share_a_file_and_a_killed_one_is_no_obstacle(run):
    with replacing(FILE):
        assert run(*BACKUP)[0] == 75
    Path(".b.zip.new").write_bytes(b"left by a killed run" * 1000)

    assert (run(*BACKUP)[0], os.listdir(), run(*RESTORE, "--plan")[0]) == (0, ["b.zip"], 0)


def test_other_files_are_not_overwritten(run):
    Path("notes").write_text("mine")
    Path("directory").mkdir()
    os.link("notes", ".linked.new")

    assert "is not a backup" in run("backup", "notes")[1]
    assert "not a regular file" in run("backup", "directory")[1]
    assert "is in the way" in run("backup", "linked")[1]
    assert "No such file or directory" in run("backup", "nowhere/b.zip")[1]
    assert Path("notes").read_text() == "mine"
