"""Builds the arguments of the script `lua.READ`, and decodes its reply into a `Contents`.

Anyone with access to Redis can write anything there, so a value that cannot be used never raises. It is left out, and
reported as a warning. A *fingerprint* is a short text by which `lua.WRITE` later checks that a key is unchanged.
"""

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
STRANGE_LIMIT = 100  # the most invalid node names that are removed from a set in one write
NO_EXPIRY = -1  # what PTTL returns for a key without a TTL
UNIX_TIME = re.compile(r"\d{1,12}(\.\d{1,9})?", re.ASCII)
ANOTHER_TYPE = "another type"  # the fingerprint of a key that has the wrong Redis type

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
"""The validator of each signed key in a reading, by its name in `Keys`. A reading's other keys are unsigned."""

# The cluster's sets and strings that every reading fetches, by their names in `Keys`.
SETS = ("members", "known")
TEXTS = (
    *("master", "record", "founding", "lease", "operation", "epoch", "went_back", "roll_call", "paused", "change"),
    "schedulers",
)


@dataclass(slots=True)
class ReplyReader:
    """A decoder of replies, which remembers the last reply's signed values because most of them do not change."""

    keys: Keys
    cookie: Secret | None
    ttl_seconds: float
    warnings: list[str] = field(default_factory=list)
    others: tuple[Secret, ...] = ()  # further cookies whose signatures are accepted during a rotation
    _opened: dict[str, tuple[str, Opened]] = field(default_factory=dict)  # by key: the raw text, and what it decoded to

    def arguments(self, nodes: frozenset[str]) -> list[str]:
        """Return the arguments of `lua.READ`.

        The script reads the keys of a limited number of nodes. `nodes` come first, so other names in the sets cannot
        crowd them out.
        """
        sets, texts = ([getattr(self.keys, name) for name in names] for names in (SETS, TEXTS))
        node_prefix, _, _ = self.keys.owner("\0").partition("\0")
        suffixes = [getattr(self.keys, name)("").removeprefix(node_prefix) for name in OF_NODE]
        return [
            str(len(sets)),
            *sets,
            str(len(texts)),
            *texts,
            node_prefix,
            str(len(suffixes)),
            *suffixes,
            *sorted(nodes),
        ]

    def contents(self, reply: list[Any]) -> tuple[Contents, dict[str, str]]:
        """Decode the script's reply. Return its contents, and the fingerprint of each key ("" for an absent one)."""
        (seconds, micros), sets, rows = reply
        texts = [row.split("\n", 3) for row in rows]
        now = int(seconds) + int(micros) / 1e6
        contents = Contents(self.keys, lambda: now)
        fingerprints = {}
        newer_keys = set()
        self.warnings = []
        cached = self._opened
        self._opened = {}
        nodes_read = {name for key, *_ in texts if (name := self._node(key))}
        for key, names, fingerprint in sets:
            fingerprints[key] = fingerprint
            contents.values[key] = (self._names(key, names, fingerprint) & nodes_read, None)
            contents.strange += [Remove(key, name) for name in names if not is_node_name(name)][:STRANGE_LIMIT]
        for key, fingerprint, ttl_ms, raw in texts:
            fingerprints[key] = fingerprint
            name = key.rpartition(":")[2]
            if fingerprint == ANOTHER_TYPE:
                self._warn(key, "holds another type of value")
            elif fingerprint and name in DECODERS:
                opened = self._open(key, raw, DECODERS[name], cached.get(key))
                contents.values[key] = (opened.value, opened.until)
                newer_keys |= {key} if opened.newer else set()
                if opened.signer is not None:
                    contents.signers[key] = opened.signer
                if opened.foreign is not None:
                    contents.foreign[key] = opened.foreign
            elif fingerprint:
                contents.values[key] = self._plain(key, name, raw, float(ttl_ms), now)
        contents.newer = frozenset(newer_keys)
        contents.warnings = tuple(self.warnings)
        return contents, fingerprints

    def _node(self, key: str) -> str:
        """Return the node name if `key` is a node's owner key, and otherwise ""."""
        prefix, _, suffix = self.keys.owner("\0").partition("\0")
        return key.removeprefix(prefix).removesuffix(suffix) if key.startswith(prefix) and key.endswith(suffix) else ""

    def _open(self, key: str, raw: str, read: Part, cached: tuple[str, Opened] | None) -> Opened:
        """Verify and decode a signed value, unless it is the same as in the last reply. Warn if it cannot be used."""
        try:
            is_unchanged = cached is not None and cached[0] == raw
            opened = (
                cached[1] if cached and is_unchanged else codec.open_signed(key, raw, self.cookie, read, self.others)
            )
        except Malformed as error:
            self._warn(key, f"is ignored: {error}")
            return Opened(None, None, newer=False, foreign=codec.unsigned(raw, read))
        if opened.newer:
            self._warn(key, "was written by a later rmqcluster and is left as it is")
        self._opened[key] = (raw, opened)
        return opened

    def _plain(self, key: str, name: str, raw: str, ttl_ms: float, now: float) -> tuple[Any, float | None]:
        """Decode an unsigned key, and return its value and the time at which it expires.

        The key is the master's name, the time of the roll call, or a heartbeat. The first two are read as never
        expiring. A heartbeat without a TTL is read as if it had just been renewed.
        """
        if name == "master":
            return next(iter(self._names(key, [raw], "")), None), None
        if name == "roll_call":
            if not UNIX_TIME.fullmatch(raw):
                self._warn(key, "is not a time")
            return float(raw) if UNIX_TIME.fullmatch(raw) else None, None
        if ttl_ms == NO_EXPIRY:
            self._warn(key, "has no TTL, so it never expires")
            return raw, now + self.ttl_seconds
        return raw, now + ttl_ms / 1000

    def _names(self, key: str, names: list[str], fingerprint: str) -> frozenset[str]:
        """Return the valid node names among `names`, and warn about any others."""
        if fingerprint == ANOTHER_TYPE:
            self._warn(key, "holds another type of value")
        invalid = [name for name in names if not is_node_name(name)]
        if invalid:
            self._warn(key, f"holds an invalid node name ({printable(invalid[0], 60)})")
        valid = [name for name in names if is_node_name(name)]
        if len(valid) > NAMES_LIMIT:
            self._warn(key, f"holds {len(valid)} names; only {NAMES_LIMIT} are read")
        return frozenset(valid)

    def _warn(self, key: str, problem: str) -> None:
        if len(self.warnings) < WARNINGS_LIMIT:
            self.warnings.append(f"Redis key {printable(key, 300)} {problem}")
