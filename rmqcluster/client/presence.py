"""Tracks which instances are on the bus, from the letters that have arrived and their times. It does no I/O.

A *letter* is any message on the bus. A *hello* is the letter in which an instance describes itself, and which it
repeats at a fixed interval.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from rmqcluster.base.text import printable

PROTOCOL = 1  # the version of the letters' format
NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,99}", re.ASCII)
INSTANCE = re.compile(r"[0-9a-f]{32}", re.ASCII)
MISSED_HELLOS = 3  # A peer counts as lost after this many intervals of silence.
INTERVAL_MAX = 600.0  # seconds
PEERS_MAX = 10_000
YEAR_3000 = 32_503_680_000  # in seconds since 1970
INFO_LIMIT = 200  # the most characters that are kept of each text in a hello


@dataclass(frozen=True, slots=True)
class Peer:
    """An instance on the bus: a process that runs an application, as it describes itself.

    - `instance` is a random id of this process, whereas `name` stays the same across restarts.
    - `account` is its RabbitMQ account, which the broker has verified. It is empty in `Bus.me`.
    - `started_at` is in seconds since the epoch.
    - `configuration` is a short hash of its `Bus(configuration=…)`, to detect peers that are configured differently.
    - `version`, `console` (a URL), `capabilities` and `info` are what it passed to `Bus`.
    - `interval_seconds` is how often it announces itself.
    - `is_self` marks the instance that is asking.

    The values come from another process, so they are validated, and texts are shortened and escaped. `info` is passed
    on unchanged.
    """

    instance: str
    name: str
    account: str = field(default="", compare=False)
    host: str = ""
    version: str = ""
    started_at: float = 0.0
    configuration: str = ""
    console: str = ""
    capabilities: tuple[str, ...] = ()
    info: Mapping[str, Any] = field(default_factory=dict, compare=False)
    interval_seconds: float = 5.0
    is_self: bool = field(default=False, compare=False)

    def hello(self) -> dict[str, Any]:
        """Return the content of the hello in which this instance describes itself."""
        return {
            "host": self.host,
            "version": self.version,
            "started": self.started_at,
            "configuration": self.configuration,
            "console": self.console or None,
            "capabilities": list(self.capabilities),
            "info": dict(self.info),
            "interval": self.interval_seconds,
        }


def described(sender: Peer, hello: Mapping[str, Any]) -> Peer:
    """Return `sender` with the details from its hello. Invalid details are replaced with defaults.

    Raises ValueError if `hello` has no list of capabilities, and so is no hello at all.
    """
    started, info, capabilities, interval = (hello.get(key) for key in ("started", "info", "capabilities", "interval"))
    if not isinstance(capabilities, list):
        raise ValueError("no hello")
    console = _safe_text(hello.get("console"))
    return Peer(
        sender.instance,
        sender.name,
        sender.account,
        host=_safe_text(hello.get("host")),
        version=_safe_text(hello.get("version")),
        started_at=started if isinstance(started, int | float) and 0 <= started < YEAR_3000 else 0.0,
        configuration=_safe_text(hello.get("configuration")),
        console=console if console.startswith(("http://", "https://")) else "",
        capabilities=tuple(_safe_text(capability) for capability in capabilities[:100]),
        info=info if isinstance(info, dict) else {},
        interval_seconds=interval if isinstance(interval, int | float) and 0 < interval <= INTERVAL_MAX else 5.0,
    )


def _safe_text(value: object) -> str:
    """Return a text from a hello, shortened and safe to print, or "" if the value is not a text."""
    return printable(value, INFO_LIMIT) if isinstance(value, str) else ""


@dataclass(slots=True)
class _Record:
    """What the roster remembers of one instance."""

    peer: Peer
    sequence: int  # the number of its latest letter
    heard_at: float
    is_known: bool = False  # whether a hello has arrived from it


@dataclass(frozen=True, slots=True)
class Sighting:
    """What the arrival of one letter has revealed about its sender."""

    peer: Peer
    missed: bool  # an earlier letter of this sender has not arrived
    joined: bool = False  # this is the sender's first hello


class Roster:
    """The other instances on the bus. Times are seconds on any monotonic clock."""

    def __init__(self) -> None:
        self._records: dict[str, _Record] = {}

    @property
    def peers(self) -> list[Peer]:
        """The instances that have sent a hello, sorted by name."""
        introduced = [record.peer for record in list(self._records.values()) if record.is_known]
        return sorted(introduced, key=lambda peer: (peer.name, peer.instance))

    def hear(self, peer: Peer, sequence: int, now: float, *, introduces: bool) -> Sighting:
        """Record that a letter of `peer` has arrived. `introduces` says whether it is a hello.

        Raises ValueError if the letter is a duplicate, if its instance id belongs to another account, or if the roster
        is full.
        """
        record = self._records.get(peer.instance)
        if record is None:
            if len(self._records) >= PEERS_MAX:
                raise ValueError("too many instances")
            record = self._records[peer.instance] = _Record(peer, 0, now)
        if record.peer.account != peer.account:
            raise ValueError("the instance belongs to another account")
        if sequence <= record.sequence:
            raise ValueError("a repeat")
        missed = sequence != record.sequence + 1
        record.sequence = sequence
        record.heard_at = now
        joined = introduces and not record.is_known
        if introduces:
            record.peer = peer
            record.is_known = True
        return Sighting(record.peer, missed, joined)

    def leave(self, instance: str) -> bool:
        """Remove an instance that has said goodbye. Return False if it had never sent a hello."""
        record = self._records.pop(instance, None)
        return record is not None and record.is_known

    def lost(self, now: float) -> list[Peer]:
        """Remove the instances that were silent for three of their intervals. Return those that had sent a hello."""
        silent = [
            instance
            for instance, record in self._records.items()
            if now - record.heard_at > MISSED_HELLOS * record.peer.interval_seconds
        ]
        records = [self._records.pop(instance) for instance in silent]
        return [record.peer for record in records if record.is_known]

    def excuse(self, now: float) -> None:
        """Count every instance's silence from `now`, because this instance could hear nobody until then."""
        for record in self._records.values():
            record.heard_at = now
