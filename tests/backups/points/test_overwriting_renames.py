"""Two writers on a file system that has no hard links, and whose rename overwrites."""

import errno
import os
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest
from paramiko import SFTPClient

from rmqcluster.backups import destination_check
from rmqcluster.backups.storing.points.upload import PointOvertaken
from rmqcluster.backups.storing.points.writer import PointWriter
from rmqcluster.destinations.destination import BackupDestination
from rmqcluster.destinations.directory import DirectoryDestination
from rmqcluster.destinations.registry import open_storage
from rmqcluster.destinations.storage import Storage, StorageFailed
from tests.backups.points.rig import KEY
from tests.support.points import add_point, records, restored
from tests.support.storage_servers import rclone_server

BACKLOG = {"orders": {1: b"first"}}


@dataclass
class Place:
    destination: BackupDestination
    ours: Storage
    theirs: Storage
    before_rename: Callable[[], object] | None = None  # is called once, before a file in points/ gets its name


@pytest.fixture(params=["share", pytest.param("rclone", marks=pytest.mark.slow)])
def place(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Place]:
    def no_link(*_: object) -> None:
        raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))

    def interrupted(rename: Callable[..., object]) -> Callable[..., object]:
        def call(*arguments: object) -> object:
            if Path(arguments[-1]).parent.name == "points" and (act := made.before_rename):
                made.before_rename = None
                act()
            return rename(*arguments)

        return call

    monkeypatch.setattr(Path, "hardlink_to", no_link)
    monkeypatch.setattr(Path, "replace", interrupted(Path.replace))
    monkeypatch.setattr(SFTPClient, "rename", interrupted(SFTPClient.rename))
    with ExitStack() as stack:
        destination: BackupDestination = DirectoryDestination(tmp_path)
        if request.param == "rclone":
            destination = stack.enter_context(rclone_server(tmp_path)).destination()
        made = Place(destination, *(stack.enter_context(closing(open_storage(destination))) for _ in range(2)))
        yield made


def claims(storage: Storage, name: str, data: bytes) -> bool:
    with suppress(StorageFailed):
        return storage.put_if_absent(name, data)
    return False


def test_a_name_that_is_taken_stays(place: Place) -> None:
    assert [place.ours.put_if_absent("points/1", data) for data in (b"first", b"second")] == [True, False]
    assert (place.ours.get("points/1"), place.ours.list("unfinished")) == (b"first", {})
    assert not destination_check.try_out(place.destination, KEY, only_plan=False).has_points


def test_a_name_that_is_taken_just_before_the_rename_stays(place: Place) -> None:
    results = []
    place.before_rename = lambda: results.append(claims(place.theirs, "points/1", b"theirs"))

    results.append(claims(place.ours, "points/1", b"ours"))

    assert (results, place.ours.get("points/1")) == ([True, False], b"theirs")


def test_never_two_of_many_claim_a_name(place: Place) -> None:
    for name in (f"points/{number}" for number in range(10)):
        with ThreadPoolExecutor(4) as pool:
            contents = [b"a", b"b", b"c", b"d"]
            results = pool.map(claims, [place.ours, place.theirs] * 2, [name] * 4, contents)
            winners = [data for data, has_won in zip(contents, results, strict=True) if has_won]

        assert winners in ([], [place.ours.get(name)])


def test_a_point_that_another_writer_has_abandoned_is_not_published(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer = PointWriter(place.ours, KEY)
    add_point(writer, BACKLOG)
    # The other writer has looked for unfinished files before our manifest was among them.
    monkeypatch.setattr(place.theirs, "discard_unfinished", lambda: None)
    place.before_rename = PointWriter(place.theirs, KEY).expire

    with pytest.raises((PointOvertaken, StorageFailed)):
        add_point(writer, {"orders": {2: b"second"}})

    assert restored(place.ours, KEY) == {1: records(BACKLOG)}
