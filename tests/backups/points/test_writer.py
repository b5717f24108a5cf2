"""Kills, rivals, damage and a full destination cost a writer the point under way, and never an earlier one."""

import os
from contextlib import suppress
from datetime import timedelta
from itertools import count

import pytest

from rmqcluster.backups.deciding.expiry import DAY
from rmqcluster.backups.model.summary import Pin
from rmqcluster.backups.storing.points import checking, draft, packs, upkeep
from rmqcluster.backups.storing.points.bound import PointTooLarge
from rmqcluster.backups.storing.points.objects import Damaged, point_name
from rmqcluster.backups.storing.points.upkeep import ABANDONED_KEPT
from rmqcluster.backups.storing.points.upload import PointOvertaken
from rmqcluster.backups.storing.points.writer import PointWriter
from rmqcluster.destinations.storage import StorageFailed, StorageFull
from tests.backups.points.rig import KEY, Killed, MemoryStorage
from tests.support.points import START, Backlog, add_point, contents_of, cut, records, records_of, restored

KIB = 1024
WRITES = ("put", "put_if_absent", "delete")


@pytest.fixture(autouse=True)
def small_packs(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (draft, packs):
        monkeypatch.setattr(module, "PACK_BYTES", 100 * KIB)


def messages(first: int, number: int, size: int = 30 * KIB) -> dict[int, bytes]:
    return {index: os.urandom(size) for index in range(first, first + number)}


def newest_records(storage: MemoryStorage) -> dict[str, list[bytes]]:
    repository = PointWriter(storage, KEY).repository
    return records_of(repository.point(repository.listing().points[-1].number))


def with_points(*backlogs: Backlog, every_seconds: float = 60) -> tuple[MemoryStorage, PointWriter]:
    storage = MemoryStorage()
    writer = PointWriter(storage, KEY)
    for backlog in backlogs:
        add_point(writer, backlog, every_seconds=every_seconds)
    return storage, writer


@pytest.mark.parametrize("error", [Killed, pytest.param(StorageFailed, marks=pytest.mark.ci)])
def test_an_end_before_any_step_loses_no_point_and_leaves_no_waste(
    error: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(upkeep, "STRAY_ROUNDS", 1)
    old, last, new = ({"orders": messages(first, 4)} for first in (0, 10, 20))
    start, _ = with_points(old, last, every_seconds=10 * DAY)
    cut(PointWriter(start, KEY).begin(), {"orders": messages(30, 4)})  # of a killed writer
    for step in count():
        storage = MemoryStorage(dict(start.objects))

        def end(*_: str, storage: MemoryStorage = storage, step: int = step) -> None:
            if len(storage.calls) > step:
                raise error("ended")

        storage.before = end
        with suppress(error):
            writer = PointWriter(storage, KEY)
            add_point(writer, new, every_seconds=10 * DAY)
            assert writer.expire().numbers == {1}
            break
        after = MemoryStorage(dict(storage.objects))
        found = list(restored(after, KEY).values())
        assert found in [list(map(records, each)) for each in ((old, last), (old, last, new), (last, new))]

        writer = PointWriter(after, KEY)
        add_point(writer, new, every_seconds=10 * DAY)
        writer.expire()
        writer.expire()
        needed = {pack.stored.name for number in restored(after, KEY) for pack in writer.repository.point(number).packs}
        assert set(after.names("packs")) == needed
        assert newest_records(after) == records(new)
    assert step > 20


def test_first_points_that_are_interrupted_do_not_pile_up() -> None:
    storage = MemoryStorage()
    for _ in range(ABANDONED_KEPT + 10):
        cut(PointWriter(storage, KEY).begin(), {"orders": messages(0, 7)})

    assert len(storage.names("packs")) == 2
    assert len(storage.names("points")) <= ABANDONED_KEPT + 1
    assert restored(storage, KEY) == {}


@pytest.mark.parametrize("own_points", [1, 3, 8])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_slow_copy_into_a_destination_in_use_keeps_its_packs(own_points: int, restarts: bool) -> None:
    source, copied = with_points()
    for first in range(5):
        add_point(copied, {"orders": messages(first, 1)}, START - timedelta(minutes=10 - first))
    storage, writer = with_points(*[{"mail": messages(0, 1)}] * own_points)

    for name in (*source.names("packs"), *source.names("points")):
        storage.objects[name] = source.objects[name]
        writer = PointWriter(storage, KEY) if restarts else writer
        add_point(writer, {})
        writer.expire()

    assert restored(source, KEY).items() <= restored(storage, KEY).items()


def test_a_copy_from_elsewhere_keeps_its_packs_before_the_first_point(monkeypatch: pytest.MonkeyPatch) -> None:
    source, _ = with_points({"orders": messages(0, 4)})
    monkeypatch.setattr(MemoryStorage, "__str__", lambda _: "another place")
    storage = MemoryStorage({name: source.objects[name] for name in source.names("packs")})

    add_point(writer := PointWriter(storage, KEY), {})
    writer.expire()

    assert storage.names("packs") == source.names("packs")


def test_only_a_pack_that_stays_unnamed_for_many_rounds_is_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(upkeep, "STRAY_ROUNDS", 3)
    storage, writer = with_points({})
    storage.objects[stray := "packs/0000000001-0123456789abcdef"] = b"of a copy that was given up"
    is_there = []
    for _ in range(4):
        writer.expire()
        is_there.append(stray in storage.objects)

    assert is_there == [True, True, True, False]


@pytest.mark.ci
def test_a_rival_before_any_step_damages_no_point() -> None:
    first, ours, theirs = ({"orders": messages(first, 4)} for first in (0, 10, 20))
    start, _ = with_points(first)
    outcomes = set()
    for step in range(1, 40):
        storage = MemoryStorage(dict(start.objects))

        def interfere(*_: str, storage: MemoryStorage = storage, step: int = step) -> None:
            if len(storage.calls) == step:
                rival = PointWriter(MemoryStorage(storage.objects), KEY)
                add_point(rival, theirs)
                rival.expire()

        storage.before = interfere
        writer = PointWriter(storage, KEY)
        with suppress(PointOvertaken):
            add_point(writer, ours)
        writer.expire()

        found = list(restored(MemoryStorage(storage.objects), KEY).values())
        assert found[0] == records(first)
        assert len(storage.calls) < step or records(theirs) in found
        outcomes.add(records(ours) in found)
    assert outcomes == {True, False}


def test_a_writer_that_wakes_after_its_number_has_expired_leaves_no_point() -> None:
    storage, writer = with_points({})
    slow = writer.begin()
    contents = contents_of(cut(slow, {"orders": messages(0, 1)}))

    def sleep_through(method: str, name: str) -> None:
        if (method, name) == ("put_if_absent", point_name(2)):
            rival = PointWriter(MemoryStorage(storage.objects), KEY)
            for _ in range(3):
                add_point(rival, {}, every_seconds=20 * DAY)
                rival.expire()

    storage.before = sleep_through
    with pytest.raises(PointOvertaken):
        slow.commit(contents, 60)
    assert restored(storage, KEY) == {5: {}}


def test_a_writer_that_wakes_after_another_has_built_on_its_point_leaves_it_there() -> None:
    storage, writer = with_points({})
    slow = writer.begin()
    backlog = {"orders": messages(0, 1)}
    contents = contents_of(cut(slow, backlog))

    def sleep_through(_method: str, _name: str) -> None:
        if point_name(2) in storage.objects and point_name(3) not in storage.objects:
            add_point(PointWriter(MemoryStorage(storage.objects), KEY), {}, pins=[Pin(2, "before a purge")])

    storage.before = sleep_through
    with pytest.raises(PointOvertaken):
        slow.commit(contents, 60)
    assert restored(storage, KEY) == {1: {}, 2: records(backlog), 3: {}}


def test_one_dropped_connection_does_not_cost_a_long_upload() -> None:
    backlog = {"orders": messages(0, 12)}
    storage, writer = with_points()

    def drop(method: str, _: str) -> None:
        if method == "put" and [call[0] for call in storage.calls].count("put") == 3:
            raise StorageFailed("the connection was reset")

    storage.before = drop
    add_point(writer, backlog)

    assert restored(storage, KEY) == {1: records(backlog)}


def test_a_stray_file_with_the_highest_number_hides_no_later_point() -> None:
    storage, writer = with_points({})
    storage.objects["points/9999999999"] = b"stray"

    add_point(writer, {}, START)

    assert list(restored(storage, KEY)) == [1, 10**10]


def test_a_manifest_whose_answer_was_lost_counts() -> None:
    storage, writer = with_points({})
    put_if_absent = storage.put_if_absent
    storage.put_if_absent = lambda name, data: put_if_absent(name, data) and put_if_absent(name, data)

    assert add_point(writer, {}).number == 2


@pytest.mark.parametrize("harm", ["missing", "cut", "flipped", "unreadable"])
def test_what_a_lost_pack_had_is_stored_again(harm: str) -> None:
    backlog = {"orders": messages(0, 3), "mail": messages(0, 3)}
    storage, writer = with_points(backlog)
    name = writer.repository.point(1).packs[0].stored.name

    def refuse(method: str, asked: str) -> None:
        if (method, asked) == ("get", name):
            raise StorageFailed("Input/output error")

    if harm == "missing":
        del storage.objects[name]
    elif harm == "cut":
        storage.objects[name] = storage.objects[name][:-1]
    elif harm == "flipped":
        storage.flip_byte(name)
    else:
        storage.before = refuse

    assert list(writer.begin().held_queues()) == [("/", "mail")]
    assert add_point(writer, backlog).uploaded_bytes < 100 * KIB
    assert newest_records(storage) == records(backlog)
    assert writer.expire().damage == (f"{name} in memory was missing or damaged",)
    assert writer.expire().damage == ()


def test_a_destination_that_is_away_makes_no_pack_count_as_lost() -> None:
    backlog = {"orders": messages(0, 3)}
    storage, writer = with_points(backlog)
    storage.calls.clear()

    def go_away(*_: str) -> None:
        if any(method == "get" and name.startswith("packs") for method, name in storage.calls):
            raise StorageFailed("away")

    storage.before = go_away
    with pytest.raises(StorageFailed):
        writer.begin()
    storage.before = lambda *_: None

    assert add_point(writer, backlog).uploaded_bytes == 0


def test_each_point_checks_a_bounded_share_until_all_is_checked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checking, "BYTES_PER_POINT", 200 * KIB)
    backlog = {"orders": messages(0, 30)}
    storage, writer = with_points(backlog)
    storage.calls.clear()

    for _ in range(8):
        storage.read_bytes = 0
        add_point(writer, backlog)
        assert storage.read_bytes < 300 * KIB

    read = [name for method, name in storage.calls if method == "get" and name.startswith("packs")]
    assert sorted(read) == storage.names("packs")


def test_a_shared_document_is_repaired_for_all_points() -> None:
    backlog = {f"queue-{number}": {} for number in range(100)}
    storage, writer = with_points(backlog, backlog)
    for name in storage.names("packs"):
        del storage.objects[name]

    add_point(writer, backlog)

    assert restored(storage, KEY) == dict.fromkeys((1, 2, 3), records(backlog))


def test_a_new_process_starts_afresh_if_a_document_is_lost() -> None:
    backlog = {f"queue-{number}": messages(0, 1, 10) for number in range(100)}
    storage, writer = with_points(backlog)
    storage.flip_byte(writer.repository.point(1).stored.documents["queues"].base.name)

    add_point(PointWriter(storage, KEY), backlog)

    assert newest_records(storage) == records(backlog)
    with pytest.raises(Damaged):
        writer.repository.point(1)


def test_a_pack_that_vanishes_during_a_point_keeps_it_from_counting() -> None:
    storage, writer = with_points()
    unfinished = writer.begin()
    queues = cut(unfinished, {"orders": messages(0, 4)})
    del storage.objects[storage.names("packs")[0]]

    with pytest.raises(Damaged, match="has vanished"):
        unfinished.commit(contents_of(queues), 60)
    assert restored(storage, KEY) == {}


@pytest.mark.parametrize("number", [2, 3])
def test_a_damaged_manifest_keeps_its_packs_for_a_repair(number: int) -> None:
    backlogs = [{"orders": messages(first, 1)} for first in range(4)]
    storage, _ = with_points(*backlogs[:3])
    storage.flip_byte(point_name(number))
    writer = PointWriter(storage, KEY)

    add_point(writer, backlogs[3])
    assert point_name(number) in writer.expire().damage[0]

    storage.flip_byte(point_name(number))
    assert list(restored(storage, KEY).values()) == list(map(records, backlogs))
    assert writer.expire().damage == ()


def test_a_full_destination_still_expires() -> None:
    old, last = ({"orders": messages(first, 3)} for first in (0, 10))
    storage, writer = with_points(old, last, every_seconds=20 * DAY)
    storage.capacity_bytes = storage.size + 100 * KIB
    with pytest.raises(StorageFull):
        add_point(writer, {"orders": messages(20, 6)})
    storage.capacity_bytes = 0

    assert writer.expire().numbers == {1}
    assert restored(storage, KEY) == {2: records(last)}
    assert len(storage.names("packs")) == 1


def test_a_round_reads_no_earlier_manifest_again() -> None:
    storage, writer = with_points(*[{"orders": messages(0, 1, 10)}] * 20)
    writer.expire()
    storage.calls.clear()

    add_point(writer, {})
    writer.expire()

    assert [name for method, name in storage.calls if method == "get" and "/" in name] == [point_name(21)]
    assert [call for call in storage.calls if call[0] in WRITES] == [("put_if_absent", point_name(21))]


def test_a_pin_outlives_its_writer_and_keeps_its_point() -> None:
    backlog = {"orders": messages(0, 1)}
    storage, writer = with_points({}, backlog, {})
    add_point(writer, {}, pins=[Pin(2, "before the purge of orders", 1)])

    for day in range(1, 17):
        writer = PointWriter(storage, KEY)
        add_point(writer, {}, START + timedelta(days=day), every_seconds=DAY)
        writer.expire()
        assert restored(storage, KEY).get(2) == (records(backlog) if day <= 14 else None)
    assert storage.names("packs") == []


def test_one_old_message_does_not_keep_its_whole_pack(monkeypatch: pytest.MonkeyPatch) -> None:
    storage, writer = with_points()
    stragglers: dict[int, bytes] = {}
    for first in range(0, 400, 10):
        stragglers |= messages(first, 1, 100)
        add_point(writer, {"stuck": stragglers, "busy": messages(first, 3)}, every_seconds=20 * DAY)
        writer.expire()

    assert storage.size < (packs.SETTLED_POINTS + 2) * 91 * KIB
    assert newest_records(storage)["stuck"] == list(stragglers.values())


def test_a_pack_that_is_found_damaged_while_it_is_rewritten_is_not_copied() -> None:
    stuck = messages(0, 1, 100)
    storage, writer = with_points({"stuck": stuck, "busy": messages(0, 3)}, *[{"stuck": stuck}] * 9)
    storage.flip_byte(storage.names("packs")[0])

    with pytest.raises(Damaged):
        add_point(writer, {"stuck": stuck})
    add_point(writer, {"stuck": stuck})

    assert newest_records(storage) == records({"stuck": stuck})


def test_small_packs_are_merged_and_each_is_fetched_once() -> None:
    storage, writer = with_points()
    growing: dict[int, bytes] = {}
    for index in range(60):
        growing |= messages(index, 1, 100)
        add_point(writer, {"events": growing})
    point = writer.repository.point(60)
    storage.calls.clear()

    assert records_of(point) == records({"events": growing})
    assert len(storage.calls) == len(point.packs) < 30


class TestLocalBound:
    LIMIT = 500 * KIB

    def test_the_oldest_points_go_first_and_a_pinned_one_last(self) -> None:
        storage = MemoryStorage()
        writer = PointWriter(storage, KEY, self.LIMIT)
        warnings = []
        for number in range(1, 11):
            add_point(writer, {"orders": messages(10 * number, 3)}, pins=[Pin(2, "purge")] if number == 3 else [])
            warnings.append(writer.expire().is_cramped)

        assert list(restored(storage, KEY)) == [2, 8, 9, 10]
        assert storage.peak_bytes <= self.LIMIT
        assert warnings == [False] * 4 + [True] * 6

    def test_a_disk_with_less_to_spare_counts_instead_of_the_limit(self) -> None:
        storage = MemoryStorage()
        storage.capacity_bytes = self.LIMIT
        writer = PointWriter(storage, KEY, 100 * self.LIMIT)
        for number in range(1, 11):
            add_point(writer, {"orders": messages(10 * number, 3)})
            writer.expire()

        assert list(restored(storage, KEY)) == [7, 8, 9, 10]

    def test_packs_that_no_point_names_go_when_room_is_needed(self) -> None:
        storage = MemoryStorage()
        writer = PointWriter(storage, KEY, self.LIMIT)
        add_point(writer, {})
        storage.objects["packs/0000000009-0123456789abcdef"] = bytes(400 * KIB)

        add_point(writer, {"orders": messages(0, 9)})

        assert (list(restored(storage, KEY)), storage.peak_bytes <= self.LIMIT) == ([1, 2], True)

    def test_a_queue_that_is_known_to_be_too_large_costs_no_point(self) -> None:
        writer = PointWriter(MemoryStorage(), KEY, self.LIMIT)

        assert writer.begin().too_large({"huge": self.LIMIT, "large": 300 * KIB, "small": KIB}) == {"huge"}
        assert PointWriter(MemoryStorage(), KEY).begin().too_large({"huge": 2**60}) == set()

    def test_a_wrong_estimate_soon_ends_in_a_point_with_a_gap(self) -> None:
        storage = MemoryStorage()
        writer = PointWriter(storage, KEY, self.LIMIT)
        small = {"small": messages(0, 1)}
        add_point(writer, small)
        backlog = small | {"huge": messages(0, 30)}
        failures = 0
        for _ in range(10):
            unfinished = writer.begin()
            left_out = unfinished.too_large({"small": 30 * KIB, "huge": 100 * KIB})
            try:
                queues = cut(unfinished, {name: backlog[name] for name in backlog.keys() - left_out})
                unfinished.commit(contents_of(queues), 60)
            except PointTooLarge:
                failures += 1
            writer.expire()

        assert failures == 1
        assert list(restored(storage, KEY).values()) == [records(small)] * 10
        assert storage.peak_bytes <= self.LIMIT

    def test_an_old_estimate_does_not_keep_small_queues_out(self) -> None:
        writer = PointWriter(MemoryStorage(), KEY, self.LIMIT)
        writer.begin().too_large({"small": 0, "huge": 0})
        add_point(writer, {})
        with pytest.raises(PointTooLarge):
            add_point(writer, {"huge": messages(0, 30)})

        assert writer.begin().too_large({"small": 300 * KIB, "huge": 900 * KIB}) == {"huge"}

    def test_a_lowered_limit_is_reached_through_a_point_without_messages(self) -> None:
        backlog = {"orders": messages(0, 30)}
        storage, _ = with_points(backlog)
        writer = PointWriter(storage, KEY, self.LIMIT)

        assert not writer.expire().numbers
        with pytest.raises(PointTooLarge, match="raise BACKUP_LOCAL_LIMIT"):
            add_point(writer, backlog)
        add_point(writer, {})

        assert writer.expire().numbers == {1}
        assert storage.size < self.LIMIT
