"""Backups with messages, as files: what is left out, what is refused, which are kept, and what a restore sends."""

import io
import json
import shutil
import zipfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from rmqcluster.access.session import Session
from rmqcluster.backups.model.batches import POSITION, SavedQueue, read_batches
from rmqcluster.backups.model.blob import Blob
from rmqcluster.backups.model.held import ROW, ROW_COUNT, HeldQueue, SavedPart
from rmqcluster.backups.reading.leader_reports import failed
from rmqcluster.backups.restoring import message_requests
from rmqcluster.backups.storing.files import archive
from rmqcluster.deploy.rollout import upgrade
from rmqcluster.destinations.disk_reserve import DiskSpace, reserved_bytes
from rmqcluster.errors import ExitCode
from rmqcluster.operate.feature_flags import FeatureFlags, FlagSurvey
from rmqcluster.tasks.storage.schema import LANDMARK
from tests.support.backup_rig import exchange, queue

GIB = 2**30
NIGHTLY = ("backup", "kept", "--keep", "2")


class Queues:
    """Answers the requests about messages. Each message is a batch."""

    def __init__(self, broker):
        self.broker = broker
        self.messages = {"orders": [b"first", b"second"], "mails": [b"third"], "legacy": []}
        self.problems = {}
        broker.declare(queues=[queue("orders"), queue("mails"), queue("legacy", **{"x-queue-type": "classic"})])

    def survey(self, *_):
        rows = self.broker.definitions.get("queues", ())
        kinds = {row["name"]: row["arguments"].get("x-queue-type", "quorum") for row in rows}
        counts = {name: len(self.messages.get(name, ())) for name in kinds}
        queues = [["/fog", name, kind, "rabbit@a", counts[name], 5 * counts[name]] for name, kind in kinds.items()]
        return {"queues": queues, "disks": [], "positions": {}}

    def save(self, _, argument, operator):
        queues, position = [], 0
        for vhost, name, omission in argument["known"]:
            problem = self.problems.get(name, "")
            parts = []
            for record in () if omission or problem else self.messages.get(name, []):
                data = ROW_COUNT.pack(1) + ROW.pack(position, 0, 1, len(record)) + record
                operator.write(data)
                parts.append(SavedPart(Blob(position, len(data)), position, position, 1, len(record), ((0, position),)))
                position += len(data)
            held = HeldQueue(SavedQueue(vhost, name, "quorum", len(parts)), tuple(parts), heads=((0, 0),))
            queues.append(failed(held, problem) if problem else held)
        return {"queues": [held.as_json() for held in queues]}

    def restore(self, _, argument, operator):
        if argument["step"] != "write":
            return {}
        parts = list(iter(operator.read, b""))
        positions = {}
        for part in parts:
            (batch,) = read_batches(io.BytesIO(part[POSITION.size :]).read)
            name = argument["targets"][str(batch.queue)]["name"]
            self.messages.setdefault(name, []).append(batch.records)
            positions[name] = ["/fog", name, POSITION.unpack_from(part)[0] + batch.messages, None, False]
        return {"messages": len(parts), "problems": {}, "positions": {argument["restore"]: list(positions.values())}}

    def lose_all(self):
        self.broker.found("second")
        self.messages = {}


@pytest.fixture
def queues(broker, monkeypatch):
    made = Queues(broker)
    monkeypatch.setattr(message_requests, "_VERBS", {verb: getattr(made, verb) for verb in message_requests._VERBS})
    return made


def numbers():
    return sorted(int(file.stem.rpartition("-")[2]) for file in Path("kept").iterdir())


def test_what_is_left_out_is_named_with_its_count_in_the_result_and_in_the_file(broker, run, queues):
    broker.declare(queues=[queue("tasks.normal")], exchanges=[exchange(LANDMARK)])
    queues.messages |= {"tasks.normal": [b"offer"], "legacy": [b"?"] * 4}
    queues.problems["mails"] = "it has no leader"

    code, output = run("backup", "b.zip", "--messages", "--only", "definitions")

    assert code == 1
    assert "/fog mails: it has no leader" in output
    queues.lose_all()
    for text in (output, run("restore", "b.zip", "--plan")[1]):
        assert all(count in text for count in ("orders (2)", "legacy (4)", "mails (1)", "tasks.normal (1)"))


def test_a_new_cluster_gets_the_messages_and_only_then_continues_the_backups(run, queues):
    assert run(*NIGHTLY, "--messages")[0] == 0
    queues.lose_all()
    assert run("restore", "kept", "--only", "definitions")[0] == 0
    assert queues.messages == {}
    assert "another cluster" in run(*NIGHTLY, "--messages")[1]
    assert run("restore", "kept", "--only", "messages")[0] == 0
    restored = {name: b"".join(batches) for name, batches in queues.messages.items()}
    assert restored == {"mails": b"third", "orders": b"firstsecond"}
    assert run(*NIGHTLY, "--messages")[0] == 0


def test_only_backups_with_the_same_queues_displace_one_with_messages(run, queues):
    run(*NIGHTLY, "--messages")
    none, some = ("--no-messages",), ("--queue", "mails")
    for more in (none, none, some, some, none):
        assert run(*NIGHTLY, *more)[0] == 0
    assert numbers() == [1, 4, 5, 6]
    assert "lacks messages that" in run("restore", "kept")[1]
    plans = (run("restore", "kept", "--queue", name, "--add", "--plan", "--json")[1] for name in ("orders", "mails"))
    assert [json.loads(plan)["file"][-5:] for plan in plans] == ["1.zip", "5.zip"]
    for _ in range(2):
        run(*NIGHTLY, "--messages")
    assert numbers() == [7, 8]


def test_a_file_with_messages_is_not_replaced_by_one_that_lacks_them(run, queues):
    run("backup", "b.zip", "--messages")
    saved = Path("b.zip").read_bytes()
    assert "Add --messages" in run("backup", "b.zip", "--no-messages")[1]
    queues.problems["orders"] = "it has no leader"
    assert run("backup", "b.zip", "--messages")[0] == 1
    assert Path("b.zip").read_bytes() == saved
    assert Path("b.incomplete-1.zip").exists()


def test_only_a_backup_with_messages_has_the_format_that_earlier_releases_refuse(run, queues):
    run("backup", "plain.zip", "--no-messages")
    run("backup", "full.zip", "--messages")
    assert [b"format 1 " in Path(name).read_bytes()[-100:] for name in ("plain.zip", "full.zip")] == [True, False]


def with_member(name, change):
    """Changes one file of b.zip, and corrects the archive's checksums."""
    with zipfile.ZipFile("b.zip") as old:
        members, comment = {member: old.read(member) for member in old.namelist()}, old.comment
    with Path("b.zip").open("w+b") as file:
        with zipfile.ZipFile(file, "w") as new:
            new.comment = comment
            for member, content in members.items():
                new.writestr(member, change(content) if member == name else content)
        digest = archive._digest(file)
        file.seek(-len(digest), 2)
        file.write(digest)


@pytest.mark.parametrize(
    "damage",
    [
        lambda: Path("b.zip").write_bytes(Path("b.zip").read_bytes()[:-300]),
        lambda: Path("b.zip").write_bytes(Path("b.zip").read_bytes().replace(b"second", b"secund")),
        lambda: with_member(archive.MESSAGES, lambda content: content.replace(b"second", b"secund")),
        lambda: with_member(archive.MESSAGES, lambda content: content[:-1]),
        lambda: with_member(archive.MESSAGES, lambda content: content[:-22]),
        lambda: with_member(archive.MESSAGES, lambda content: b"\7" + content[1:]),
        lambda: with_member(archive.MESSAGE_INDEX, lambda _: b'[{"name": 1}]'),
        lambda: with_member(archive.MESSAGE_INDEX, lambda content: content.replace(b'"orders"', b"null")),
    ],
)
def test_a_damaged_file_is_refused_before_anything_changes(broker, run, queues, damage):
    run("backup", "b.zip", "--messages")
    queues.lose_all()
    damage()
    code, output = run("restore", "b.zip")
    assert (code, broker.imports, queues.messages) == (1, [], {})
    assert "nothing was changed" in output


@pytest.mark.parametrize(
    ("words", "code", "reason"),
    [
        ("backup c.zip --only definitions --queue orders", ExitCode.USAGE, "add --messages"),
        ("backup c.zip --messages --queue absent", ExitCode.USAGE, "no queue absent"),
        ("backup c.zip --messages --vhost absent", ExitCode.USAGE, "this cluster has no virtual host absent"),
        ("backup c.zip --messages --queue legacy", 1, "is a classic queue"),
        ("restore b.zip", 1, "--add"),
        ("restore b.zip --into other", ExitCode.USAGE, "exactly one --queue"),
        ("restore b.zip --queue orders --into amq.x", ExitCode.USAGE, "a queue's name"),
        ("restore b.zip --queue orders --into mails", 1, "messages in /fog mails"),
        ("restore b.zip --queue legacy", 1, "has left out"),
        ("restore b.zip --queue orders --only tasks", ExitCode.USAGE, "restores no messages"),
    ],
)
def test_a_mistake_is_refused_with_its_reason(run, queues, words, code, reason):
    run("backup", "b.zip", "--messages")
    before = repr(queues.messages)
    exit_code, output = run(*words.split())
    assert (exit_code, repr(queues.messages), Path("c.zip").exists()) == (code, before, False)
    assert reason in output


@pytest.mark.usefixtures("queues")
def test_the_plan_is_shown_although_the_queues_have_messages(run):
    run("backup", "b.zip", "--messages")

    code, output = run("restore", "b.zip", "--plan")

    assert code == 0
    assert output.index("s old") < output.index("/fog orders (2, behind 2)") < output.index("add: --add")


def test_another_series_is_refused(broker, run, queues):
    run("backup", "b.zip", "--messages")
    broker.definitions["rabbitmq_version"] = "4.5.0"
    for words in (("backup", "b.zip", "--messages"), ("restore", "b.zip")):
        assert "only on RabbitMQ 4.2 to 4.4" in run(*words)[1]
    assert run("restore", "b.zip", "--only", "definitions")[0] == 0


@pytest.mark.parametrize("readings_with_room", [0, 3])
def test_a_disk_that_is_or_gets_full_gets_only_the_definitions(run, queues, monkeypatch, readings_with_room):
    readings = [GIB] * readings_with_room
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=readings.pop() if readings else 2**20))
    code, output = run(*NIGHTLY)
    assert (code, "Make room" in output, numbers()) == (1, True, [1])
    assert b"third" not in next(Path("kept").iterdir()).read_bytes()


def test_the_disk_alarm_is_kept_clear_only_of_a_member_that_may_share_the_disk():
    disks = [DiskSpace("a", 10 * GIB, 2 * GIB), DiskSpace("b", 50 * GIB, 4 * GIB)]
    assert 2 * GIB < reserved_bytes(10 * GIB + 2**20, disks) < 3 * GIB
    assert reserved_bytes(30 * GIB, disks) < GIB


def test_an_upgrade_learns_of_the_last_backup_with_all_messages(run, queues):
    def sentence(version="4.2.5"):
        session = Session()
        survey = FlagSurvey({"rabbit@a": version}, [], [], [], session.brokers[session.settings.node])
        at = FeatureFlags(session)._messages_backup_at(survey)
        return "".join(upgrade.way_back(at, (at or 0) + 3600))

    run(*NIGHTLY, "--messages", "--queue", "mails")
    assert sentence().startswith("No backup has the messages")
    run(*NIGHTLY, "--messages")
    run(*NIGHTLY, "--no-messages")
    assert sentence().startswith("The newest backup with messages is 1h00m old")
    assert sentence("4.1.3") == ""
