"""Packs of blobs: their content, where a blob is, and which packs are worth rewriting. Pure.

A pack has a count, the number and size of each blob, and then their bytes. Each pack of a point covers its own range of
blob numbers. Only neighbours are merged, so that stays true, and a point needs no table of all its blobs.
"""

import struct
from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from rmqcluster.backups.model.blob import Blob
from rmqcluster.backups.storing.points.objects import Stored, number_of

PACK_BYTES = 8 * 2**20
# Most messages are consumed within minutes, so a pack is not rewritten until this many points have followed it.
SETTLED_POINTS = 10
SPARSE_SHARE = 0.25
WASTE_BYTES_MIN = 64 * 1024
MERGED_MIN = 16
MERGED_MAX = 64
_COUNT = struct.Struct(">I")
_ENTRY = struct.Struct(">QQ")


class Pack(NamedTuple):
    stored: Stored
    first: int  # the lowest and the highest number of its blobs
    last: int
    blob_bytes: int

    def as_json(self) -> list[object]:
        return [*self.stored, self.first, self.last, self.blob_bytes]

    @classmethod
    def from_json(cls, row: Any) -> "Pack":
        return cls(Stored(*row[:3]), *row[3:6])


def packed(blobs: Mapping[int, bytes]) -> bytes:
    entries = (_ENTRY.pack(number, len(data)) for number, data in blobs.items())
    return b"".join((_COUNT.pack(len(blobs)), *entries, *blobs.values()))


def unpacked(content: bytes) -> dict[int, bytes]:
    position = _COUNT.size + _COUNT.unpack_from(content)[0] * _ENTRY.size
    blobs = {}
    for number, size in _ENTRY.iter_unpack(content[_COUNT.size : position]):
        blobs[number] = content[position : position + size]
        position += size
    return blobs


def pack_of(blob: Blob, packs: Sequence[Pack]) -> Pack | None:
    """Return the pack whose range has this blob. `packs` are in the order of their ranges."""
    position = bisect_right(packs, blob.number, key=lambda pack: pack.first)
    return packs[position - 1] if position and blob.number <= packs[position - 1].last else None


def by_pack(blobs: Iterable[Blob], packs: Sequence[Pack]) -> dict[Pack, list[Blob]]:
    """Return the packs that these blobs need, in order, each with its blobs. Raises KeyError for a blob in none."""
    needed: dict[Pack, list[Blob]] = {}
    for blob in sorted(set(blobs)):
        if (pack := pack_of(blob, packs)) is None:
            raise KeyError(blob.number)
        needed.setdefault(pack, []).append(blob)
    return needed


def worth_rewriting(needed: Mapping[Pack, Sequence[Blob]], number: int, budget_bytes: int) -> list[list[Pack]]:
    """Return groups of neighbouring packs that the point `number` should each replace with one.

    That is a pack of which little is still needed, or many small ones. No pack is more than half of a merged one, so a
    blob is copied only a few times in its life. The groups stop once they take `budget_bytes` to read.
    """
    live = {pack: sum(blob.size for blob in blobs) for pack, blobs in needed.items()}
    settled = [pack for pack in needed if number - number_of(pack.stored.name) >= SETTLED_POINTS]
    groups = [[pack] for pack in settled if _is_sparse(pack, live[pack])]
    if small := _small_neighbours(live, set(settled) - {pack for (pack,) in groups}):
        groups.insert(0, small)
    chosen = []
    for group in groups:
        if budget_bytes > 0:
            chosen.append(group)
            budget_bytes -= sum(pack.blob_bytes for pack in group)
    return chosen


def _is_sparse(pack: Pack, live_bytes: int) -> bool:
    return live_bytes < SPARSE_SHARE * pack.blob_bytes and pack.blob_bytes - live_bytes >= WASTE_BYTES_MIN


def _small_neighbours(live: Mapping[Pack, int], eligible: set[Pack]) -> list[Pack]:
    """Return a run of eligible packs that fit into one, or an empty list."""
    packs = list(live)
    for start in range(len(packs) - MERGED_MIN + 1):
        run: list[Pack] = []
        total = 0
        for pack in packs[start : start + MERGED_MAX]:
            if pack not in eligible or total + live[pack] > PACK_BYTES:
                break
            run.append(pack)
            total += live[pack]
        if len(run) >= MERGED_MIN and 2 * max(live[pack] for pack in run) <= total:
            return run
    return []
