"""A small file that expands, or that has another shape, is refused before it costs memory."""

import hashlib
import io
import json
import struct
import tracemalloc
from pathlib import Path
from zipfile import ZIP_BZIP2, ZIP_DEFLATED, ZIP_STORED, ZipFile

import pytest

from rmqcluster.backups.storing.files import archive
from tests.support.backup_rig import binding, queue

FILE = Path("b.zip")
BACKUP, PLAN = ("backup", "b.zip"), ("restore", "b.zip", "--plan")
MEMBERS = ("manifest.json", "definitions.json", "replicas.json")


@pytest.fixture
def members(run):
    assert run(*BACKUP)[0] == 0
    with ZipFile(FILE) as packed:
        return {name: packed.read(name) for name in MEMBERS}


def pack(members, method=ZIP_DEFLATED, change=lambda content: content):
    """With a checksum that is right."""
    with ZipFile(file := io.BytesIO(), "w", method) as packed:
        packed.comment = b"rmqcluster backup format 1 sha256 " + b"0" * 64
        for name, content in members.items():
            packed.writestr(name, content)
    content = change(file.getvalue())[:-64]
    FILE.write_bytes(content + hashlib.sha256(content).hexdigest().encode())


def assert_refused(run, words, command=PLAN):
    tracemalloc.start()
    try:
        code, said = run(*command)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert (code, words in said, peak < 8_000_000) == (1, True, True), (said, peak)


@pytest.mark.ci
@pytest.mark.parametrize("name", MEMBERS)
@pytest.mark.parametrize(("piece", "times"), [(b"{},", 1_000_000), (b" ", 12_000_000)])
def test_a_member_that_expands(run, members, name, piece, times):
    pack(members | {name: b"[" + piece * times + b"0]"})

    assert_refused(run, f"{name} is too large")


def test_a_backup_does_not_unpack_the_file_that_it_would_replace(run, members):
    pack(members | {"manifest.json": b"[" + b"{}," * 1_000_000 + b"0]"})

    assert_refused(run, "is not a backup that this version reads", BACKUP)


def test_a_member_that_understates_its_size(run, members):
    size = 20_000_000
    claimed = struct.pack("<I", size), struct.pack("<I", 100)
    pack(members | {"manifest.json": b" " * size}, change=lambda content: content.replace(*claimed))

    assert_refused(run, "Bad CRC")


def test_a_method_that_cannot_be_unpacked_in_pieces(run, members):
    pack(members, ZIP_BZIP2)

    assert_refused(run, "unknown method")


def test_a_huge_table_of_contents(run, members):
    pack(members | {f"{number:01000}": b"" for number in range(1100)}, ZIP_STORED)

    assert_refused(run, "table of contents is too large")


@pytest.mark.parametrize(
    ("name", "change"),
    [
        ("manifest.json", {"database": {"postgres": 1e999, "schema": "", "tasks": 0}}),
        ("manifest.json", {"at": "0001-01-01T00:00:00+10:00"}),
        ("definitions.json", {"queues": [{"vhost": "/", "name": [], "durable": True}]}),
        ("definitions.json", {"users": [{}]}),
    ],
)
def test_values_of_another_shape(run, members, name, change):
    pack(members | {name: json.dumps(json.loads(members[name]) | change)})

    assert_refused(run, "cannot be read as a backup")


@pytest.mark.ci
def test_a_large_and_monotonous_cluster_is_within_the_limits_for_each_packed_byte(broker, run, monkeypatch):
    monkeypatch.setattr(archive, "_FREE_VALUES", 0)
    monkeypatch.setattr(archive, "_FREE_BYTES", 0)
    same = {"arguments": {f"header-{number}": 1 for number in range(20)}}
    rows = [binding("amq.topic", "q") | same | {"routing_key": str(number)} for number in range(3000)]
    broker.declare(queues=[queue("q")], bindings=rows)

    assert run(*BACKUP)[0] == 0


def test_a_backup_that_could_not_be_read_does_not_replace_the_previous_one(run, members, monkeypatch):
    good = FILE.read_bytes()
    monkeypatch.setattr(archive, "VALUES_MAX", 10)
    code, said = run(*BACKUP)

    assert (code, "could not be restored" in said, FILE.read_bytes()) == (1, True, good)


@pytest.mark.parametrize("limit", ["BYTES_MAX", "VALUES_MAX"])
def test_an_answer_of_the_broker_has_limits_too(run, monkeypatch, limit):
    monkeypatch.setattr(f"rmqcluster.broker.admin.admin_api.{limit}", 5)
    code, said = run(*BACKUP)

    assert (code, "past the limit" in said, FILE.exists()) == (69, True, False)
