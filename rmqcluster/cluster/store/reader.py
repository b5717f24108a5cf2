"""Turns the reply of the reading script into `Contents`. Unusable values are left out and reported as warnings."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from rmqcluster.base.config.settings import Secret
from rmqcluster.base.text import is_node_name, printable
from rmqcluster.cluster.store import codec, fields
from rmqcluster.cluster.store.codec import Opened
from rmqcluster.cluster.store.contents import Contents, Remove
from rmqcluster.cluster.store.fields import NAMES_LIMIT, Malformed, Part
from rmqcluster.cluster.store.keys import OF_NODE, Keys

WARNINGS_LIMIT = 20
STRANGE_LIMIT = 100  # names removed from a set at once
NO_EXPIRY = -1  # PTTL of a key without a time limit
UNIX_TIME = re.compile(r"\d{1,12}(\.\d{1,9})?", re.ASCII)
ANOTHER_TYPE = "another type"  # the script's fingerprint of it

DECODERS: Mapping[str, Part] = {
    "record": fields.founded,
    "founding": fields.claim,
    "lease": fields.lease,
    "operation": fields.operation,
    "announcement": fields.announcement,
    "owner": fields.owner,
    "change": fields.change,
    "paused": fields.plain(fields.text),
    "written": fields.plain(fields.seconds),
    **dict.fromkeys(("epoch", "went_back", "generation", "schedulers"), fields.plain(fields.number)),
}
"""How each signed value is read, by its name in `Keys`. All others are plain text for people, and only hints."""

SETS = ("members", "known")
TEXTS = (
    *("master", "record", "founding", "lease", "operation", "epoch", "went_back", "roll_call", "paused", "change"),
    "schedulers",
)


@dataclass(slots=True)
class ReplyReader:
    """Turns replies into contents; caches what it decoded, since most of it stays the same."""

    keys: Keys
    cookie: Secret | None
    ttl_seconds: float
    warnings: list[str] = field(default_factory=list)
    others: tuple[Secret, ...] = ()  # cookies of a rotation
    _opened: dict[str, tuple[str, Opened]] = field(default_factory=dict)

    def arguments(self, nodes: frozenset[str]) -> list[str]:
        """For `lua.READ`; `nodes` are read first, whatever other names the sets hold."""
        sets, texts = ([getattr(self.keys, name) for name in names] for names in (SETS, TEXTS))
        before, _, _ = self.keys.owner("\0").partition("\0")
        parts = [getattr(self.keys, name)("").removeprefix(before) for name in OF_NODE]
        return [str(len(sets)), *sets, str(len(texts)), *texts, before, str(len(parts)), *parts, *sorted(nodes)]

    def contents(self, reply: list[Any]) -> tuple[Contents, dict[str, str]]:
        """Also the fingerprint of each value, "" if absent. Never raises because of a foreign value."""
        (seconds, micros), sets, rows = reply
        texts = [row.split("\n", 3) for row in rows]
        now = int(seconds) + int(micros) / 1e6
        found, prints, newer = Contents(self.keys, lambda: now), {}, set()
        self.warnings, before = [], self._opened
        self._opened = {}
        looked_at = {name for key, *_ in texts if (name := self._node(key))}
        for key, names, fingerprint in sets:
            prints[key] = fingerprint
            found.values[key] = (self._names(key, names, fingerprint) & looked_at, None)
            found.strange += [Remove(key, name) for name in names if not is_node_name(name)][:STRANGE_LIMIT]
        for key, fingerprint, left_ms, raw in texts:
            prints[key] = fingerprint
            name = key.rpartition(":")[2]
            if fingerprint == ANOTHER_TYPE:
                self._warn(key, "holds another type of value")
            elif fingerprint and name in DECODERS:
                one = self._open(key, raw, DECODERS[name], before.get(key))
                found.values[key] = (one.value, one.until)
                newer |= {key} if one.newer else set()
                if one.signer is not None:
                    found.signers[key] = one.signer
                if one.foreign is not None:
                    found.foreign[key] = one.foreign
            elif fingerprint:
                found.values[key] = self._plain(key, name, raw, float(left_ms), now)
        found.newer, found.warnings = frozenset(newer), tuple(self.warnings)
        return found, prints

    def _node(self, key: str) -> str:
        """The node that the key belongs to; "" for keys of the cluster."""
        before, _, after = self.keys.owner("\0").partition("\0")
        return key.removeprefix(before).removesuffix(after) if key.startswith(before) and key.endswith(after) else ""

    def _open(self, key: str, raw: str, read: Part, before: tuple[str, Opened] | None) -> Opened:
        try:
            same = before is not None and before[0] == raw
            opened = before[1] if before and same else codec.open_signed(key, raw, self.cookie, read, self.others)
        except Malformed as error:
            self._warn(key, f"is ignored: {error}")
            return Opened(None, None, newer=False, foreign=codec.unsigned(raw, read))
        if opened.newer:
            self._warn(key, "was written by a later rmqcluster and is left as it is")
        self._opened[key] = (raw, opened)
        return opened

    def _plain(self, key: str, name: str, raw: str, left_ms: float, now: float) -> tuple[Any, float | None]:
        """The master's name, the time of the roll call, or a heartbeat, of which only the TTL counts."""
        if name == "master":
            return next(iter(self._names(key, [raw], "")), None), None
        if name == "roll_call":
            if not UNIX_TIME.fullmatch(raw):
                self._warn(key, "is not a time")
            return float(raw) if UNIX_TIME.fullmatch(raw) else None, None
        if left_ms == NO_EXPIRY:
            self._warn(key, "has no TTL, so it never expires")
            return raw, now + self.ttl_seconds
        return raw, now + left_ms / 1000

    def _names(self, key: str, found: list[str], fingerprint: str) -> frozenset[str]:
        if fingerprint == ANOTHER_TYPE:
            self._warn(key, "holds another type of value")
        bad = [name for name in found if not is_node_name(name)]
        if bad:
            self._warn(key, f"holds an invalid node name ({printable(bad[0], 60)})")
        good = [name for name in found if is_node_name(name)]
        if len(good) > NAMES_LIMIT:
            self._warn(key, f"holds {len(good)} names; only {NAMES_LIMIT} are read")
        return frozenset(good)

    def _warn(self, key: str, problem: str) -> None:
        if len(self.warnings) < WARNINGS_LIMIT:
            self.warnings.append(f"Redis key {printable(key, 300)} {problem}")
