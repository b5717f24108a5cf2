"""Damage that stops a stream's readers is marked. What osiris or a power cut leaves behind is not."""

import json
import os
import struct

import pytest

from rmqcluster.broker.node.stream_files import MARK, find_break, mark_damaged

OFFSETS = (100, 130, 160, 190, 220)  # as on a replica that has caught up from a later offset


def name(offset, suffix):
    return f"{offset:020}.{suffix}"


def pair(first_offset, chunks=3, data=b"x" * 200):
    """The files of a segment whose chunks hold ten messages each."""
    index = b"OSII\0\0\0\1"
    segment = b"OSIL\0\0\0\1"
    for offset in range(first_offset, first_offset + 10 * chunks, 10):
        index += struct.pack(">QqQIB", offset, 1, 1, len(segment), 0)
        segment += struct.pack(">BBHIqQQIIIB3x", 0x50, 0, 10, 10, 1, 1, offset, 0, len(data), 7, 16)
        segment += bytes(16) + data + b"trailer"
    return {name(first_offset, "index"): index, name(first_offset, "segment"): segment}


def without(*offsets):
    return {file: None for offset in offsets for file in pair(offset)}


FILES = {file: content for offset in OFFSETS for file, content in pair(offset).items()}
HARMS = {
    "empty": lambda content: b"",
    "only a header": lambda content: content[:8],
    "zeroed": lambda content: bytes(len(content)),
    "zeroed at the end": lambda content: content[:40].ljust(len(content), b"\0"),
    "cut": lambda content: content[: len(content) // 2],
    "one byte short": lambda content: content[:-1],
    "deleted": lambda content: None,
}


@pytest.fixture
def replica(tmp_path):
    directory = tmp_path / "vhost_log_1"
    directory.mkdir()
    change(directory, FILES)
    return directory


def change(replica, files):
    for file, content in files.items():
        if content is None:
            (replica / file).unlink()
        else:
            (replica / file).write_bytes(content)


@pytest.mark.parametrize("harm", HARMS)
@pytest.mark.parametrize("suffix", ["index", "segment"])
@pytest.mark.parametrize("offset", [100, 160, 190, 220])
def test_any_segment_but_the_newest_has_to_be_whole(replica, offset, suffix, harm):
    file = name(offset, suffix)
    change(replica, {file: HARMS[harm](FILES[file])})
    is_retention = (offset, suffix, harm) == (100, "index", "deleted")  # it deletes the index first

    assert (find_break(replica) is None) == (offset == 220 or is_retention)


ORDINARY = {
    "nothing": {},
    "retention": without(100, 130),
    "no segment": without(*OFFSETS),
    "an empty log": without(*OFFSETS) | pair(0, chunks=0),
    "a new segment": pair(250, chunks=0),
    "a new index alone": {name(250, "index"): b""},
    "a torn segment before empty ones": {
        name(160, "segment"): FILES[name(160, "segment")][:400],
        **dict.fromkeys(pair(190), b""),
        name(220, "segment"): bytes(500),
    },
    "an empty segment that the one before has outgrown": pair(140, chunks=0),
    "a truncation": pair(160, chunks=1) | without(190, 220),
    "foreign files": {"notes.index": b"", "core": b"dump"},
    "a later format": {file: content[:7] + b"\2" + content[8:] for file, content in FILES.items()} | without(160),
}


@pytest.mark.parametrize("event", ORDINARY)
def test_this_is_no_damage(replica, event):
    change(replica, ORDINARY[event])

    assert find_break(replica) is None


def test_the_newest_gap_is_described_with_what_retention_would_have_kept(replica):
    change(replica, without(130, 190))
    gap = find_break(replica)

    assert gap.evidence == "offsets 190 to 219 are missing"
    assert (gap.index_before, gap.index_after) == (name(160, "index"), name(220, "index"))
    assert gap.retained_bytes == 2 * len(FILES[name(220, "segment")])


def test_retention_never_leaves_an_index_without_its_segment(replica):
    change(replica, {name(160, "segment"): None})
    damage = find_break(replica)

    assert (damage.index_before, damage.retained_bytes) == (name(160, "index"), 0)


def test_no_more_is_read_of_larger_segments(replica, monkeypatch):
    lengths = []
    pread = os.pread
    monkeypatch.setattr(os, "pread", lambda file, length, at: lengths.append(length) or pread(file, length, at))
    find_break(replica)
    of_small_ones = sum(lengths)
    change(replica, without(*OFFSETS))
    for number in range(len(OFFSETS)):
        change(replica, pair(3000 * number, chunks=300, data=bytes(2000)))

    assert find_break(replica) is None
    assert sum(lengths) == 2 * of_small_ones > 0


def test_a_mark_stays_until_the_files_are_back(replica):
    change(replica, without(160))
    mark_damaged(replica.parent)
    assert json.loads((replica / MARK).read_text())["evidence"] == "offsets 160 to 189 are missing"

    change(replica, FILES)
    mark_damaged(replica.parent)
    assert not (replica / MARK).exists()


def test_an_unreadable_replica_is_not_accused_and_hides_no_other(replica):
    change(replica, without(160))
    unreadable = [replica.with_name(stream) for stream in ("a", "z")]
    for directory in unreadable:
        (directory / name(0, "index")).mkdir(parents=True)
    with pytest.raises(IsADirectoryError):
        mark_damaged(replica.parent)

    assert list(replica.parent.glob(f"*/{MARK}")) == [replica / MARK]
