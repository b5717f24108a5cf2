"""A repository of each format that was ever released still opens, and can be continued.

`format_1.json` has the objects of one, with a key that protects nothing else. Never write it again once its format is
released. For a new format, add a sample: python -m tests.backups.points.test_stored_formats
"""

import base64
import json
import zlib
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.backups.model.manifest import Dumped
from rmqcluster.backups.model.summary import Pin
from rmqcluster.backups.model.tasks import HeldTasks, Stretch
from rmqcluster.backups.storing.points import documents
from rmqcluster.backups.storing.points.objects import FORMAT, Stored
from rmqcluster.backups.storing.points.writer import PointWriter
from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.core.points import Gap, GapKind
from rmqcluster.deploy.backups.keys import BackupKey
from tests.backups.points.rig import MemoryStorage
from tests.support.points import START, Backlog, add_point, contents_of, cut, records, restored

DUMPED = Dumped(17, "0001", 1)
GAP = Gap(GapKind.CLASSIC, "old", 1, 5)


def backlogs() -> list[Backlog]:
    """The second differs a little from the first, and the third much, so that both kinds of delta are stored."""
    names = [f"{zlib.crc32(b'%d' % number):08x}" for number in range(200)]
    first = {name: {1: name.encode()} for name in names}
    return [first, first | {names[7]: {2: b"new"}}, first | {name: {3: b"newer"} for name in names[::2]}]


def sample_path(number: int) -> Path:
    return Path(__file__).with_name(f"format_{number}.json")


def write_sample() -> None:
    documents.INLINE_BYTES = 300  # so that a small sample has every kind of object
    key, storage = BackupKey.generate(), MemoryStorage()
    writer = PointWriter(storage, key)
    first, second, third = backlogs()
    add_point(writer, first)
    add_point(writer, second)
    storage.objects["packs/0000000003-0123456789abcdef"] = b"of a killed writer"
    draft = writer.begin()
    stretch = Stretch("task", 0, "versions", (("digest", draft.store(zlib.compress(b"1\tsend mail\n"))),))
    tasks = HeldTasks(DUMPED, True, 0, {"task": ["number", "name"]}, (stretch,))
    plain = contents_of(cut(draft, third))
    manifest = replace(plain.manifest, database=DUMPED)
    contents = replace(plain, manifest=manifest, tasks=tasks, directory=b"sealed", gaps=[GAP])
    draft.commit(contents, 60, [Pin(1, "before a purge", 3)], kept={2})
    objects = {name: base64.b64encode(data).decode() for name, data in storage.objects.items()}
    sample_path(FORMAT).write_text(json.dumps({"key": key.identity.value.lower(), "objects": objects}, indent=1) + "\n")


@pytest.mark.parametrize("number", range(1, FORMAT + 1))
def test_a_stored_repository_opens_and_is_continued(number: int) -> None:
    sample = json.loads(sample_path(number).read_text())
    key = BackupKey(Secret(sample["key"].upper()))
    storage = MemoryStorage({name: base64.b64decode(text) for name, text in sample["objects"].items()})
    writer = PointWriter(storage, key)
    listing, point = writer.repository.listing(), writer.repository.point(4)

    assert (listing.is_labelled, listing.problems, listing.pinned) == (True, {}, {1: "before a purge"})
    assert (point.summary.at, point.summary.gaps, point.summary.kept) == (START, (GAP,), (2,))
    assert (point.directory, point.manifest.database, len(point.contents.rows("queues"))) == (b"sealed", DUMPED, 200)
    assert b"1\tsend mail\n" in b"".join(point.dump())
    deltas = {type(document.delta) for each in listing.manifests for document in each.documents.values()}
    assert deltas == {type(None), list, Stored}

    assert add_point(writer, backlogs()[2]).uploaded_bytes == 0
    assert restored(storage, key) == dict(zip((1, 2, 4, 5), map(records, [*backlogs(), backlogs()[2]]), strict=True))


if __name__ == "__main__":
    write_sample()
