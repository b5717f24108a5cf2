"""Points are written, listed and read back, and damage to one object costs only what needs it."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.backups.model.manifest import Dumped
from rmqcluster.backups.model.summary import Pin
from rmqcluster.backups.model.tasks import HeldTasks, Stretch
from rmqcluster.backups.storing.points import manifests, objects
from rmqcluster.backups.storing.points.objects import Damaged, ForeignRepository, NewerPointFormat, point_name
from rmqcluster.backups.storing.points.repository import Repository
from rmqcluster.backups.storing.points.writer import PointWriter
from rmqcluster.cluster.core.points import Gap, GapKind
from rmqcluster.deploy.backups.keys import BackupKey, encrypt_to
from rmqcluster.destinations.directory import DirectoryDestination
from rmqcluster.destinations.registry import open_storage
from rmqcluster.errors import CommandFailed
from tests.backups.points.rig import KEY, MemoryStorage
from tests.support.points import add_point, contents_of, cut, records, records_of, restored

BACKLOGS = [
    {"orders": {1: b"first order"}, "mail": {}},
    {"orders": {1: b"first order", 2: b"second order"}, "mail": {}},
    {"orders": {2: b"second order"}, "mail": {7: b"a letter"}},
]
RESTORED = {number: records(backlog) for number, backlog in enumerate(BACKLOGS, 1)}


@pytest.fixture
def storage() -> MemoryStorage:
    storage = MemoryStorage()
    writer = PointWriter(storage, KEY)
    for backlog in BACKLOGS:
        add_point(writer, backlog)
    return storage


def test_each_point_in_a_directory_restores_its_own_messages(tmp_path: Path) -> None:
    storage = open_storage(DirectoryDestination(tmp_path / "new" / "points"))
    for backlog in BACKLOGS:
        add_point(PointWriter(storage, KEY), backlog)

    assert restored(storage, KEY) == RESTORED


def test_a_point_has_all_that_went_into_it() -> None:
    storage = MemoryStorage()
    draft = PointWriter(storage, KEY).begin()
    rows = draft.store(objects.compressed(b"1\tsend mail\n"))
    dumped = Dumped(17, "abc", 1)
    tasks = HeldTasks(dumped, True, 0, {"task": ["number", "name"]}, (Stretch("task", 0, "x", (("y", rows),)),))
    plain = contents_of(cut(draft, BACKLOGS[2]))
    gap = Gap(GapKind.CLASSIC, "old", 1, 5)
    manifest = replace(plain.manifest, database=dumped)
    contents = replace(plain, manifest=manifest, tasks=tasks, directory=os.urandom(9000), gaps=[gap])

    summary = draft.commit(contents, 60, [Pin(0, "before a purge", 3)], kept={0})

    repository = Repository(storage, KEY)
    point = repository.point(1)
    assert repository.listing().points == [summary] == [point.summary]
    assert (summary.messages, summary.counts["queues"].total, summary.gaps, summary.kept) == (2, 2, (gap,), (0,))
    assert repository.listing().pinned == {0: "before a purge"}
    assert (point.manifest, point.contents, point.directory) == (manifest, contents.inventory, contents.directory)
    assert point.saved_queues == tuple(queue.saved for queue in contents.queues)
    assert point.count_messages() == [1, 1]
    assert b"1\tsend mail\n" in b"".join(point.dump())


def test_the_storage_sees_no_name_no_message_and_no_recipient(storage: MemoryStorage) -> None:
    everything = b"".join(name.encode() + data for name, data in storage.objects.items())

    assert not [text for text in ("order", "letter", "shop", "admin", KEY.recipient) if text.encode() in everything]


def test_each_point_has_its_own_stable_checksum(storage: MemoryStorage) -> None:
    first, again = ([Repository(storage, KEY).point(number).checksum for number in RESTORED] for _ in range(2))

    assert first == again
    assert len(set(first)) == 3


def test_the_history_of_one_queue_reads_no_message(storage: MemoryStorage) -> None:
    repository = Repository(storage, KEY)
    storage.calls.clear()

    history = repository.queue_history(lambda key: key == ("/", "orders"), repository.listing())

    assert {number: [queue.messages for queue in queues] for number, queues in history.items()} == {
        1: [1],
        2: [2],
        3: [1],
    }
    assert not [name for _, name in storage.calls if name.startswith("packs")]


@pytest.mark.parametrize("harm", ["flipped", "emptied", "swapped", "foreign", "pack"])
def test_a_damaged_manifest_is_named_and_hides_no_other(storage: MemoryStorage, harm: str) -> None:
    name = point_name(2)
    if harm == "flipped":
        storage.flip_byte(name)
    else:
        storage.objects[name] = {
            "emptied": b"",
            "swapped": storage.objects[point_name(1)],
            "foreign": encrypt_to(BackupKey.generate().recipient, KEY.decrypt(storage.objects[name])),
            "pack": storage.objects[storage.names("packs")[0]],
        }[harm]
    repository = Repository(storage, KEY)

    assert list(repository.listing().problems) == [2]
    assert restored(storage, KEY) == {1: RESTORED[1], 3: RESTORED[3]}
    with pytest.raises(Damaged, match="points/0000000002 in memory"):
        repository.point(2)


@pytest.mark.parametrize("harm", ["flipped", "missing", "swapped"])
def test_a_damaged_pack_is_named_and_spares_the_other_queues(storage: MemoryStorage, harm: str) -> None:
    _, second_order, letter = storage.names("packs")
    if harm == "flipped":
        storage.flip_byte(second_order)
    elif harm == "missing":
        del storage.objects[second_order]
    else:
        storage.objects[second_order] = storage.objects[letter]
    point = Repository(storage, KEY).point(3)

    with pytest.raises(Damaged, match=second_order):
        records_of(point)
    assert [bytes(batch.records) for batch in point.batches([1])] == [b"a letter"]


@pytest.mark.parametrize("has_label", [True, False])
def test_another_key_neither_reads_nor_changes_a_repository(storage: MemoryStorage, has_label: bool) -> None:
    if not has_label:
        del storage.objects[objects.LABEL]
    before = dict(storage.objects)
    writer = PointWriter(storage, BackupKey.generate())

    for attempt in (writer.repository.listing, writer.begin, writer.expire):
        with pytest.raises(ForeignRepository, match="another key"):
            attempt()
    assert storage.objects == before


def test_a_repository_is_claimed_before_its_first_point_is_complete() -> None:
    storage = MemoryStorage()
    PointWriter(storage, KEY).begin()

    with pytest.raises(ForeignRepository):
        PointWriter(storage, BackupKey.generate()).begin()


@pytest.mark.parametrize("label", [b"", b"[]", b'{"rmqcluster_points_format": 1, "key": "0"}'])
def test_a_damaged_label_hides_nothing_and_is_repaired(storage: MemoryStorage, label: bytes) -> None:
    storage.objects[objects.LABEL] = label

    assert restored(storage, KEY) == RESTORED
    add_point(PointWriter(storage, KEY), {})
    assert storage.objects[objects.LABEL] == objects.label(KEY)


def test_a_newer_repository_is_refused(storage: MemoryStorage) -> None:
    storage.objects[objects.LABEL] = b'{"rmqcluster_points_format": 2}'

    with pytest.raises(NewerPointFormat, match=r"has format 2, and this version reads up to 1\. Update rmqcluster"):
        Repository(storage, KEY).listing()


def test_a_newer_point_stops_the_writer_but_earlier_ones_still_open(storage: MemoryStorage) -> None:
    storage.objects[point_name(4)] = objects.sealed(KEY, b"rmqcluster point format 2\nwho knows")
    before = dict(storage.objects)
    writer = PointWriter(storage, KEY)

    for attempt in (writer.begin, writer.expire, lambda: writer.repository.point(4)):
        with pytest.raises(NewerPointFormat, match="points/0000000004 in memory has format 2"):
            attempt()
    assert storage.objects == before
    assert restored(storage, KEY) == RESTORED


def test_a_field_that_a_later_release_adds_is_ignored(storage: MemoryStorage) -> None:
    content = objects.unsealed(KEY, storage.objects[point_name(1)])
    extended = content.replace(b'"number":', b'"new":1,"number":').replace(b'"at":', b'"new":1,"at":')

    assert manifests.decode(extended, point_name(1), "") == manifests.decode(content, point_name(1), "")


def test_a_point_that_is_gone_says_so(storage: MemoryStorage) -> None:
    with pytest.raises(CommandFailed, match="has no point 9"):
        Repository(storage, KEY).point(9)
