"""Turns what a queue's leader reports during a cut, and what the previous cut held, into what this one holds. Pure."""

import hashlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from rmqcluster.backups.model.batches import Omission, SavedQueue
from rmqcluster.backups.model.blob import Blob
from rmqcluster.backups.model.held import DamagedEntry, HeldQueue, LiveIndexes, SavedPart, pack_indexes
from rmqcluster.base.text import printable

Store = Callable[[bytes], Blob]
Facts = Mapping[str, Any]
# A queue that grows slowly gains a small part with each cut. This many are read again as one, if that stays small.
MERGED_PARTS_MIN = 8
MERGED_BYTES_MAX = 2 * 2**20
VANISHED = "messages left it before they could be read, so some that were on their way to another queue may be missing"


def without_small_tail(held: HeldQueue) -> HeldQueue:
    """Return the queue as if its last parts had not been read, if they are worth merging.

    The first of them is at most half of all, so each message is read again only a few times.
    """
    start = None
    size = 0
    for position in reversed(range(len(held.parts))):
        size += held.parts[position].blob.size
        if size > MERGED_BYTES_MAX:
            break
        if len(held.parts) - position >= MERGED_PARTS_MIN and 2 * held.parts[position].blob.size <= size:
            start = position
    if start is None:
        return held
    read_to = held.parts[start].first - 1
    damage = tuple(entry for entry in held.damage if entry.at <= read_to)
    return replace(held, parts=held.parts[:start], damage=damage, read_to=read_to)


def failed(held: HeldQueue, problem: str) -> HeldQueue:
    """Return the queue as one that could not be read this time."""
    saved = replace(held.saved, omission=Omission.FAILED, left_out=None, problem=problem, listed_at=None)
    return replace(held, saved=saved)


class QueueReading:
    """One queue in one round of a cut. Pass it its leader's answers in their order, and then ask for the `result`."""

    def __init__(self, previous: HeldQueue, replicas: Iterable[int]) -> None:
        """`replicas` are the ids of the queue's replicas, which were taken before its listing."""
        self.problem = ""
        self.has_vanished = False  # An entry has left the log before it was read.
        self.messages = 0  # how many were received
        self._previous = previous
        self._known = without_small_tail(previous)
        self._replicas = set(replicas)
        self._listing: Facts | None = None
        self._end: Facts | None = None
        self._parts: dict[str, list[SavedPart]] = {"listed": [], "in_motion": [], "again": []}
        self._damage: list[DamagedEntry] = []

    def job(self) -> dict[str, Any]:
        """Return what the leader has to know of the earlier cuts."""
        known = self._known
        return {
            "type": known.saved.type,
            "replicas": known.replicas,
            "read_to": known.read_to,
            "bookmark": known.bookmark,
        }

    def take_listing(self, listing: Facts) -> None:
        self._listing = listing
        if not listing.get("is_unchanged") and not listing["continues"]:
            self._known = HeldQueue(SavedQueue(*self._known.key, self._known.saved.type))

    def abandon(self, problem: str) -> None:
        """Give the queue up before anything was read."""
        self.problem = printable(problem, 300)
        self._listing = None

    def straddling(self) -> SavedPart | None:
        """Return the part of a stream of which retention has removed the beginning. Its rest is read again."""
        head = (self._listing or {}).get("head", 0)
        return next((part for part in self._known.parts if part.first < head <= part.last), None)

    def take_part(self, facts: Facts, blob: Blob | None) -> None:
        if facts["kind"] == "listed":
            self._damage += sorted(DamagedEntry(*entry) for entry in facts["damage"])
        elif facts["damage"]:
            self.has_vanished = True
        if blob is not None:
            lanes = tuple(sorted((lane, last) for lane, last in facts["lanes"]))
            last = max(last for _, last in lanes)
            self._parts[facts["kind"]].append(
                SavedPart(blob, facts["first"], last, facts["messages"], facts["bytes"], lanes)
            )
            self.messages += facts["messages"]

    def take_end(self, facts: Facts) -> None:
        if "problem" in facts:
            self.problem = printable(facts["problem"], 300)
        else:
            self._end = facts
            self.has_vanished |= facts["has_vanished"]

    def result(self, store: Store) -> HeldQueue:
        if self._listing is None:
            return failed(self._previous, self.problem)
        listing = self._listing
        # Where the reading has broken off, the next one goes on behind the last thing that has arrived.
        reached = [part.last for part in self._parts["listed"]]
        reached += [entry.at + entry.messages - 1 for entry in self._damage]
        held = replace(
            self._known,
            replicas=tuple(sorted({*self._known.replicas, *self._replicas, listing["replica"]})),
            read_to=max([self._known.read_to, *reached]),
        )
        held = self._stream(held, listing) if held.saved.type == "stream" else self._quorum(held, listing, store)
        listed_at = None if held.saved.type == "stream" else listing.get("read_to", held.read_to)
        # If the queue was declared again since its replicas were located, those are the deleted one's.
        present = self._replicas if listing["replica"] in self._replicas else {listing["replica"]}
        return replace(held, saved=replace(self._described(held), replicas=tuple(sorted(present)), listed_at=listed_at))

    def _stream(self, held: HeldQueue, listing: Facts) -> HeldQueue:
        head = listing["head"]
        parts = [part for part in held.parts if part.last >= head]
        if self.straddling() and self._end is not None and not self.has_vanished:
            parts[:1] = self._parts["again"]
        parts += self._parts["listed"]
        held = replace(
            held,
            saved=replace(held.saved, messages=_messages(parts), stored_offsets=listing["stored_offsets"]),
            parts=tuple(parts),
            heads=((0, 0),),  # Its parts have nothing else than its entries.
            damage=(*(entry for entry in held.damage if entry.at >= head), *self._damage),
        )
        return replace(held, read_to=self._end["read_to"], bookmark=self._end["bookmark"]) if self._end else held

    def _quorum(self, held: HeldQueue, listing: Facts, store: Store) -> HeldQueue:
        in_motion = tuple(self._parts["in_motion"])
        if listing.get("is_unchanged"):
            messages = held.saved.messages - _messages(held.in_motion) + _messages(in_motion)
            return replace(held, saved=replace(held.saved, messages=messages), in_motion=in_motion)
        contents = LiveIndexes(dict(listing["heads"]), listing["irregular"])
        damage = tuple(entry for entry in held.damage if contents.has(entry.at, entry.lane))
        messages = listing["messages"] - listing["unread"] - _messages(damage) + self.messages
        packed = pack_indexes(contents.irregular) if contents.irregular else b""
        digest = hashlib.blake2b(packed, digest_size=12).hexdigest() if packed else ""
        irregular = held.irregular if digest == held.irregular_digest else store(packed) if packed else None
        return replace(
            held,
            saved=replace(held.saved, messages=messages, has_consumers=listing.get("has_consumers")),
            parts=(*filter(contents.needs, held.parts), *self._parts["listed"]),
            in_motion=in_motion,
            heads=tuple(sorted(contents.heads.items())),
            irregular=irregular,
            irregular_digest=digest,
            damage=(*damage, *self._damage),
            unlisted=listing["unlisted"],
            read_to=listing["read_to"] if self._end else held.read_to,
            bookmark=listing["bookmark"],
        )

    def _described(self, held: HeldQueue) -> SavedQueue:
        """Return the queue's row of the index, with its size and with what it lacks."""
        parts = held.parts + held.in_motion
        size = sum(part.bytes for part in parts) * held.saved.messages // max(1, _messages(parts))
        damaged = _messages(held.damage)
        problems = [self.problem or (VANISHED if self.has_vanished else "")]
        problems += [f"{damaged:,} of its messages are damaged on every replica" if damaged else ""]
        problems += [f"it counts {held.unlisted:,} more messages than it lists" if held.unlisted else ""]
        problem = "; ".join(filter(None, problems))
        left_out = None if problems[0] else damaged + held.unlisted
        omission = Omission.FAILED if problem else None
        return replace(held.saved, bytes=size, omission=omission, left_out=left_out, problem=problem)


def _messages(items: Sequence[SavedPart] | Sequence[DamagedEntry]) -> int:
    return sum(item.messages for item in items)
