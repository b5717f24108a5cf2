"""A point costs what has changed, however large the rest is."""

import json
import os
import random
import tracemalloc
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.backups.model.held import HeldQueue
from rmqcluster.backups.storing.points import deltas
from rmqcluster.backups.storing.points.packs import PACK_BYTES
from rmqcluster.backups.storing.points.repository import Repository
from rmqcluster.backups.storing.points.writer import PointWriter
from rmqcluster.destinations.directory import DirectoryDestination
from rmqcluster.destinations.registry import open_storage
from tests.backups.points.rig import KEY, MemoryStorage
from tests.support.points import add_point, contents_of, cut, records, records_of

KIB = 1024


def test_a_delta_gives_back_any_text() -> None:
    chance = random.Random(1)
    values = [{}, [], "},", "],\n", "\ud800é", 1, [1, 2], {"a": [{}]}, None]
    for _ in range(500):
        base, text = (deltas.as_text(chance.choices(values, k=chance.randrange(12))) for _ in range(2))

        assert deltas.applied(base, json.loads(deltas.as_text(deltas.delta(base, text)))) == text


@pytest.mark.parametrize(("queues", "points"), [(300, 5), pytest.param(9000, 20, marks=pytest.mark.slow)])
def test_one_changing_queue_among_many_uploads_little(queues: int, points: int) -> None:
    storage = MemoryStorage()
    writer = PointWriter(storage, KEY)
    backlog = {os.urandom(8).hex(): {1: b"waiting"} for _ in range(queues)}
    add_point(writer, backlog)

    for name in random.Random(1).sample(sorted(backlog), points):
        backlog[name] = {2: b"new"}
        storage.written_bytes = 0
        last = add_point(writer, backlog)
        assert storage.written_bytes < 6 * KIB

    assert records_of(Repository(storage, KEY).point(last.number)) == records(backlog)


def test_a_writer_parses_only_the_queues_of_another_writers_point(monkeypatch: pytest.MonkeyPatch) -> None:
    storage = MemoryStorage()
    writer = PointWriter(storage, KEY)
    add_point(writer, {"orders": {1: b"ours"}})
    with monkeypatch.context() as patch:
        patch.delattr(HeldQueue, "from_json")
        add_point(writer, {"orders": {1: b"ours"}})
    add_point(PointWriter(storage, KEY), {"mail": {1: b"theirs"}})

    assert list(writer.begin().held_queues()) == [("/", "mail")]


@pytest.mark.slow
def test_a_queue_that_grows_for_3000_points_uploads_little() -> None:
    storage = MemoryStorage()
    writer = PointWriter(storage, KEY)
    queue = cut(writer.begin(), {"events": {}})[0]
    uploads = []
    for index in range(3000):
        storage.written_bytes = 0
        draft = writer.begin()
        added = cut(draft, {"other": {index: os.urandom(100)}})[0]
        queue = replace(queue, parts=queue.parts + added.parts, heads=((0, 0),))
        draft.commit(contents_of([queue]), 60)
        storage.objects.pop(f"points/{index:010d}", None)  # The previous one, which would only slow the test.
        if index % 50 == 0:
            writer.expire()
        uploads.append(storage.written_bytes)

    point = writer.repository.point(3000)
    assert sum(uploads[-500:]) / 500 < 8 * KIB
    # Small packs are merged into one whenever the queue has doubled, which copies it once.
    assert sum(upload > 100 * KIB for upload in uploads) <= 2
    assert max(uploads) < queue.parts[0].blob.size * len(queue.parts)
    assert len(point.packs) < 60
    assert len(records_of(point)["events"]) == 3000


def test_listing_takes_one_request_for_each_point() -> None:
    storage = MemoryStorage()
    writer = PointWriter(storage, KEY)
    backlog = {os.urandom(8).hex(): {1: b"waiting"} for _ in range(100)}
    for index in range(10):
        add_point(writer, backlog | {"orders": dict.fromkeys(range(index), b"new")})
    repository = Repository(storage, KEY)
    storage.calls.clear()

    history = repository.queue_history(lambda key: key[1] == "orders", repository.listing())

    assert [queue.messages for (queue,) in history.values()] == list(range(10))
    assert len(storage.calls) <= 10 + 4


@pytest.mark.slow
def test_memory_does_not_grow_with_a_point(tmp_path: Path) -> None:
    writer = PointWriter(open_storage(DirectoryDestination(tmp_path)), KEY)
    backlog = {"orders": dict.fromkeys(range(150), os.urandom(2**20))}
    tracemalloc.start()
    try:
        add_point(writer, backlog)
        assert sum(batch.messages for batch in writer.repository.point(1).batches()) == 150
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert peak_bytes < 9 * PACK_BYTES
