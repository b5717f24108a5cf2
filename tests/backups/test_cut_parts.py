"""What a cut holds of a queue, given its leader's answers: which parts it keeps, and what their batches have."""

import json
from contextlib import closing

import pytest

from rmqcluster.backups.model.batches import Omission, SavedQueue
from rmqcluster.backups.model.blob import Blob
from rmqcluster.backups.model.held import BATCH_MESSAGES, ROW, ROW_COUNT, HeldQueue, batches
from rmqcluster.backups.reading.leader_reports import MERGED_PARTS_MIN, QueueReading
from rmqcluster.backups.storing.files.spool import Spool

IRREGULAR = 255
DONE = {"has_vanished": False}


class Stored:
    """Each message's record is its index, and a space."""

    def __init__(self):
        self.blobs = []
        self.reads = []

    def store(self, data):
        self.blobs.append(data)
        return Blob(len(self.blobs) - 1, len(data))

    def read(self, blob):
        self.reads.append(blob.number)
        return self.blobs[blob.number]

    def send(self, reading, rows, kind="listed", damage=()):
        """Passes a part, whose `rows` are a lane for each index."""
        records = [b"%d " % index for index in rows]
        table = [ROW.pack(*row, 1, len(record)) for row, record in zip(rows.items(), records, strict=True)]
        facts = {"kind": kind, "first": min(rows), "messages": len(rows), "bytes": sum(map(len, records))}
        facts |= {"lanes": list({lane: index for index, lane in rows.items()}.items()), "damage": damage}
        reading.take_part(facts, self.store(b"".join([ROW_COUNT.pack(len(rows)), *table, *records])))

    def cut(self, previous, lanes, irregular=(), *, in_motion=(), arriving=None):
        """Cuts a quorum queue with these indexes in its `lanes`. If only some are `arriving`, its leader is lost."""
        reading = QueueReading(previous, [1])
        rows = {index: lane for lane, indexes in {**lanes, IRREGULAR: irregular}.items() for index in indexes}
        unread = sorted(row for row in rows.items() if row[0] > reading.job()["read_to"])
        listing = {"replica": 1, "continues": True, "messages": len(rows), "unread": len(unread), "unlisted": 0}
        listing |= {"heads": [(lane, indexes[0]) for lane, indexes in lanes.items()], "irregular": sorted(irregular)}
        reading.take_listing(listing | {"read_to": max(rows), "bookmark": "b"})
        if unread[:arriving]:
            self.send(reading, dict(unread[:arriving]))
        if in_motion:
            self.send(reading, dict.fromkeys(in_motion, IRREGULAR), "in_motion")
        reading.take_end(DONE if arriving is None else {"problem": "its leader has stopped"})
        return HeldQueue.from_json(json.loads(json.dumps(reading.result(self.store).as_json())))

    def indexes(self, held):
        indexes = [int(word) for batch in batches([held], self.read) for word in batch.records.split()]
        assert len(indexes) == held.saved.messages
        return indexes


def empty(name="orders", kind="quorum"):
    return HeldQueue(SavedQueue("/", name, kind))


@pytest.fixture
def stored():
    return Stored()


def test_later_cuts_choose_from_the_same_parts_and_drop_those_that_are_consumed(stored):
    first = stored.cut(empty(), {0: [2, 4], 1: [1, 3, 5]})
    second = stored.cut(first, {1: [5, 6]}, irregular=[2])
    third = stored.cut(second, {1: [6]})
    assert [stored.indexes(held) for held in (first, second, third)] == [[1, 2, 3, 4, 5], [2, 5, 6], [6]]
    assert second.parts[0] == first.parts[0]
    assert third.blobs == [second.parts[1].blob]


def test_what_was_in_motion_belongs_to_one_cut_only(stored):
    first = stored.cut(empty(), {1: [1]}, in_motion=[2, 3])
    assert stored.indexes(first) == [1, 2, 3]
    assert stored.indexes(stored.cut(first, {1: [1, 3]})) == [1, 3]


def test_the_same_irregular_messages_are_not_stored_again(stored):
    first = stored.cut(empty(), {1: [9]}, irregular=[1, 5])
    assert stored.cut(first, {1: [9, 10]}, irregular=[1, 5]).irregular == first.irregular


def test_a_reading_that_breaks_off_is_a_gap_and_is_continued(stored):
    first = stored.cut(empty(), {1: [1, 2, 3, 4]}, arriving=2)
    assert (stored.indexes(first), first.saved.omission, first.saved.left_out) == ([1, 2], Omission.FAILED, None)
    second = stored.cut(first, {1: [2, 3, 4]})
    assert (stored.indexes(second), second.saved.omission) == ([2, 3, 4], None)
    assert [(part.first, part.last) for part in second.parts] == [(1, 2), (3, 4)]


def test_a_queue_that_cannot_be_listed_keeps_what_the_previous_cut_had(stored):
    reading = QueueReading(stored.cut(empty(), {1: [1, 2]}, in_motion=[3]), [])
    reading.abandon("it has no leader")
    held = reading.result(stored.store)
    assert (stored.indexes(held), held.saved.omission) == ([1, 2, 3], Omission.FAILED)


def test_a_queue_that_grows_slowly_has_few_parts_and_is_seldom_read_again(stored):
    held = empty()
    most_parts = 0
    for last in range(1, 1001):
        held = stored.cut(held, {1: range(1, last + 1)})
        most_parts = max(most_parts, len(held.parts))
    assert stored.indexes(held) == list(range(1, 1001))
    assert most_parts < 3 * MERGED_PARTS_MIN
    assert sum(ROW_COUNT.unpack_from(blob)[0] for blob in stored.blobs) < 10 * 1000


def test_batches_follow_the_order_of_storing_and_skip_the_queues_that_are_not_wanted(stored):
    queues = [empty("a"), empty("b")]
    for count in (2500, 5000):
        queues = [stored.cut(held, {1: range(1, count + 1)}) for held in queues]
    assert max(batch.messages for batch in batches(queues, stored.read)) == BATCH_MESSAGES
    assert {batch.queue for batch in batches(queues, stored.read, wanted={1})} == {1}
    assert stored.reads == [0, 1, 2, 3, 1, 3]


@pytest.mark.parametrize(("end", "expected"), [(DONE, [2, 3, 4]), ({"problem": "it has stopped"}, [0, 1, 2, 3, 4])])
def test_the_part_that_a_streams_retention_cuts_is_replaced_only_by_its_whole_rest(stored, end, expected):
    held = empty("events", "stream")
    for head, parts, facts in ((0, {"listed": range(4)}, DONE), (2, {"again": [2, 3], "listed": [4]}, end)):
        reading = QueueReading(held, [1])
        reading.take_listing({"replica": 1, "continues": True, "head": head, "stored_offsets": {}})
        for kind, offsets in parts.items():
            stored.send(reading, dict.fromkeys(offsets, 0), kind)
        reading.take_end(facts | {"read_to": max(parts["listed"]), "bookmark": "b"})
        held = reading.result(stored.store)
    assert stored.indexes(held) == expected


def test_a_spool_returns_blobs_across_its_files_and_leaves_nothing_behind(tmp_path):
    data = bytes(range(100))
    blobs = [Blob(95, 5), Blob(3, 40), Blob(43, 1)]
    with closing(Spool(tmp_path, 16)) as spool:
        for start in range(0, 100, 25):
            spool.write(data[start : start + 25])
        spool.expect(blobs)
        assert [spool.read(blob) for blob in blobs] == [data[95:], data[3:43], data[43:44]]
        assert list(tmp_path.iterdir()) == []
