"""What a manual backup holds by default, how it fails, and its encryption."""

import errno
import io
import itertools
import json
import os
import random
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from zipfile import ZipFile

import pytest

from rmqcluster.backups.model.blob import Blob
from rmqcluster.backups.model.contents import BACKUP_PARAMETER
from rmqcluster.backups.storing.files import archive, envelope
from rmqcluster.backups.storing.files.spool import Spool
from rmqcluster.cli.local.plain_hosts import PlainHosts
from rmqcluster.deploy.backups.keys import KEY_FILE, ensure_keys
from rmqcluster.errors import BrokerUnavailable, OperationRefused
from tests.support.backup_rig import queue
from tests.support.purged_shop import Shop, numbered

FILE = Path("b.zip")
NIGHTLY = ("backup", "kept", "--keep", "2")
LEGACY = queue("legacy", **{"x-queue-type": "classic"})


@pytest.fixture
def queues(broker, monkeypatch):
    return Shop(broker, monkeypatch)


@pytest.fixture
def new_keys(tmp_path, monkeypatch):
    """Gives the cluster a directory with new keys, as `up` does."""

    def create(name="shop"):
        (directory := tmp_path / name).mkdir()
        monkeypatch.setattr(PlainHosts, "key_directory", lambda _: directory)
        monkeypatch.setattr(PlainHosts, "sealed_directory", lambda *_: b"sealed")
        return ensure_keys(directory)[0]

    return create


def recorded(broker):
    return (broker.row("global_parameters", BACKUP_PARAMETER) or {}).get("value", {})


def numbers():
    return sorted(int(file.stem.rpartition("-")[2]) for file in Path("kept").iterdir())


@pytest.mark.usefixtures("queues")
@pytest.mark.parametrize(
    ("words", "messages"),
    [("", 52), ("--messages", 52), ("--no-messages", None), ("--only definitions", None)],
)
def test_messages_are_saved_unless_they_are_declined(run, words, messages):
    assert json.loads(run("backup", "b.zip", "--json", *words.split())[1]).get("messages") == messages


@pytest.mark.parametrize(
    "error", [BrokerUnavailable("no leader"), OperationRefused("no room"), OSError(errno.EDQUOT, "over the quota")]
)
def test_without_readable_messages_the_rest_is_written_and_displaces_no_fuller_backup(broker, run, queues, error):
    run(*NIGHTLY), run("backup", "b.zip")
    good, record = FILE.read_bytes(), recorded(broker)
    queues.error = error
    queues.wait(days=1)

    for _ in range(4):
        code, said = run(*NIGHTLY)
        assert (code, "NO MESSAGES" in said, error.args[-1] in said) == (1, True, True)
    assert (run("backup", "b.zip")[0], FILE.read_bytes(), numbers()) == (1, good, [1, 4, 5])
    assert (recorded(broker)["at"], "NO MESSAGES" in recorded(broker)["failure"]["problem"]) == (record["at"], True)
    broker.found("second")
    assert "lacks messages that" in run("restore", "kept")[1]
    assert (run("restore", "b.incomplete-1.zip")[0], list(broker.members)) == (0, ["orders", "mails"])


def test_a_file_without_messages_is_replaced_night_after_night(run, queues):
    queues.error = OperationRefused("another series")
    assert ([run("backup", "b.zip")[0] for _ in range(3)], os.listdir()) == ([1, 1, 1], ["b.zip"])


def test_the_messages_of_a_durable_classic_queue_are_a_gap(broker, run, queues):
    broker.declare(queues=[LEGACY, LEGACY | {"name": "replies", "auto_delete": True}])
    queues.publish("replies", 9)
    assert run("backup", "b.zip")[0] == 0
    queues.publish("legacy", 4)
    assert run("backup", "b.zip", "--queue", "orders")[0] == 0

    code, said = run("backup", "b.zip")

    assert (code, "classic queues: /fog legacy (4)." in said, os.listdir()) == (1, True, ["b.zip"])
    assert "convert --all --plan" in said
    assert recorded(broker)["gaps"] == {"queues": 1, "messages": 4}


def test_a_mistyped_virtual_host_is_not_taken_for_an_empty_one(run, queues):
    code, said = run("backup", "b.zip", "--vhost", "fog")

    assert (code, os.listdir()) == (64, [])
    assert "has no virtual host fog. Did you mean --vhost /fog?" in said
    assert run("backup", "b.zip", "--vhost", "/fog")[0] == 0


def test_an_unattended_failure_is_recorded_until_a_backup_succeeds(broker, run, queues, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(sys.stderr, "isatty", lambda: True)
        assert (run("backup", "unmounted/kept", "--keep", "2")[0], recorded(broker)) == (1, {})
    run("backup", "unmounted/kept", "--keep", "2")
    assert "cannot be created" in recorded(broker)["failure"]["problem"]
    run(*NIGHTLY)
    assert "failure" not in recorded(broker)


def test_only_ciphertext_is_ever_written_and_age_alone_opens_it(run, queues, new_keys, monkeypatch):
    keys = new_keys()
    monkeypatch.setattr(envelope, "PIECE_BYTES", 500)
    on_disk = []
    save = queues.save

    def save_and_look(sink):
        index = save(sink)
        on_disk.extend(path.read_bytes() for path in Path().iterdir() if path.is_file())
        return index

    monkeypatch.setattr(queues, "save", save_and_look)
    queues.publish("orders", 1000)
    assert "It is encrypted" in run("backup", "b.zip")[1]

    assert len(on_disk[0]) > 8000
    assert not any(text in content for content in (*on_disk, FILE.read_bytes()) for text in (b"order", b"manifest"))
    with ZipFile(FILE) as outer:
        pieces = [keys.points.decrypt(outer.read(name)) for name in outer.namelist() if name.startswith("pieces/")]
    with ZipFile(io.BytesIO(b"".join(pieces))) as inner, archive.opened(FILE, keys.points) as saved:
        assert (b"order 49" in inner.read(archive.MESSAGES), saved.directory) == (True, b"sealed")


def test_a_new_cluster_needs_the_old_key_and_does_not_bury_the_old_backups(broker, run, queues, new_keys):
    run(*NIGHTLY)  # before the cluster had a key
    new_keys()
    queues.messages["orders"] = [random.Random(0).randbytes(2 * envelope.PIECE_BYTES)]
    saved = dict(queues.messages)
    run(*NIGHTLY)
    assert "not encrypted" in run("restore", str(min(Path("kept").iterdir())), "--plan")[1]
    min(Path("kept").iterdir()).unlink()
    broker.found("second")
    queues.messages = {}
    new_keys("new")

    assert "backups of another cluster" in run(*NIGHTLY)[1]
    assert "another key" in run("restore", "kept")[1]
    assert (run("restore", "kept", "--key", f"shop/{KEY_FILE}", "--yes")[0], queues.messages) == (0, saved)
    code, said = run(*NIGHTLY)
    assert (code, "rmqcluster:" in said, numbers()) == (0, False, [2, 3])


@pytest.mark.usefixtures("queues")
def test_encrypted_backups_are_not_followed_by_plain_ones(run, new_keys, monkeypatch):
    new_keys()
    run(*NIGHTLY), run("backup", "b.zip")
    good = FILE.read_bytes()
    monkeypatch.setattr(PlainHosts, "key_directory", lambda _: None)

    assert (run(*NIGHTLY)[0], run("backup", "b.zip")[0], numbers(), FILE.read_bytes()) == (1, 1, [1], good)


def piece(number):
    return f"pieces/{number:08}.age"


@pytest.mark.parametrize(
    "change",
    [
        lambda files, _: files | {piece(1): files[piece(2)], piece(2): files[piece(1)]},
        lambda files, _: files | {piece(3): files[piece(3)][:-1] + bytes([files[piece(3)][-1] ^ 1])},
        lambda files, _: {name: content for name, content in files.items() if name != piece(3)},
        lambda files, other: files | {piece(3): other[piece(3)]},
        lambda files, other: files | {envelope.HASHES: other[envelope.HASHES]},
    ],
)
def test_an_altered_envelope_is_refused_although_its_checksum_is_right(
    broker, run, queues, new_keys, monkeypatch, change
):
    new_keys()
    monkeypatch.setattr(envelope, "PIECE_BYTES", 500)
    queues.messages["orders"] = numbered("order", 200)
    versions = []
    for _ in range(2):
        run("backup", "b.zip")
        with ZipFile(FILE) as outer:
            versions.append({name: outer.read(name) for name in outer.namelist()})
            comment = outer.comment
    with FILE.open("w+b") as file:
        with ZipFile(file, "w") as outer:
            outer.comment = comment
            for name, content in change(*versions).items():
                outer.writestr(name, content)
        digest = archive._digest(file)
        file.seek(-len(digest), os.SEEK_END)
        file.write(digest)
    broker.found("second")

    code, said = run("restore", "b.zip")

    assert (code, "cannot be read" in said, broker.imports) == (1, True, [])


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_the_spool_of_an_encrypted_backup_has_no_plaintext_either(tmp_path, monkeypatch, is_encrypted):
    monkeypatch.setattr(envelope, "PIECE_BYTES", 300)
    paths = (tmp_path / str(number) for number in itertools.count())
    monkeypatch.setattr(tempfile, "TemporaryFile", lambda **_: next(paths).open("w+b"))
    data = b"".join(numbered("order", 400))
    blobs = [Blob(start, len(data[start : start + 700])) for start in range(0, len(data), 700)]

    with closing(Spool(tmp_path, 1000, is_encrypted=is_encrypted)) as spool:
        spool.write(data)
        spool.expect(blobs[1:])
        assert b"".join(map(spool.read, blobs[1:])) == data[700:]

    assert {b"order" in path.read_bytes() for path in tmp_path.iterdir()} == {not is_encrypted}
