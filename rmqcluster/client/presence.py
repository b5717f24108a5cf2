"""Who is on the bus: decided from what was heard, and when. Nothing here talks to anybody."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from rmqcluster.base.text import printable

PROTOCOL = 1
NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,99}", re.ASCII)
INSTANCE = re.compile(r"[0-9a-f]{32}", re.ASCII)
MISSED_HELLOS = 3
INTERVAL_MAX = 600.0  # seconds
PEERS_MAX = 10_000
YEAR_3000 = 32_503_680_000  # in seconds since 1970
INFO_LIMIT = 200  # characters of each word that a peer says of itself


@dataclass(frozen=True, slots=True)
class Peer:
    """A process that runs an application, as it describes itself: data from a stranger, checked and escaped."""

    instance: str  # of this process alone
    name: str  # stays when the application is started again
    account: str = field(default="", compare=False)  # the broker refuses a false one; an instance does not know its own
    host: str = ""
    version: str = ""
    started_at: float = 0.0  # seconds since 1970
    configuration: str = ""  # the beginning of a hash
    console: str = ""  # a URL
    capabilities: tuple[str, ...] = ()
    info: Mapping[str, Any] = field(default_factory=dict, compare=False)
    interval_seconds: float = 5.0  # between two hellos
    is_self: bool = field(default=False, compare=False)

    def hello(self) -> dict[str, Any]:
        """What it says of itself on the bus."""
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
    """The sender as its hello describes it. Raises ValueError when that is none."""
    started, info, capabilities, interval = (hello.get(key) for key in ("started", "info", "capabilities", "interval"))
    if not isinstance(capabilities, list):
        raise ValueError("no hello")
    console = _word(hello.get("console"))
    return Peer(
        sender.instance,
        sender.name,
        sender.account,
        host=_word(hello.get("host")),
        version=_word(hello.get("version")),
        started_at=started if isinstance(started, int | float) and 0 <= started < YEAR_3000 else 0.0,
        configuration=_word(hello.get("configuration")),
        console=console if console.startswith(("http://", "https://")) else "",
        capabilities=tuple(_word(one) for one in capabilities[:100]),
        info=info if isinstance(info, dict) else {},
        interval_seconds=interval if isinstance(interval, int | float) and 0 < interval <= INTERVAL_MAX else 5.0,
    )


def _word(value: object) -> str:
    return printable(value, INFO_LIMIT) if isinstance(value, str) else ""


@dataclass(slots=True)
class _Record:
    peer: Peer
    sequence: int
    heard_at: float
    is_known: bool = False  # it has introduced itself


@dataclass(frozen=True, slots=True)
class Sighting:
    """What one message says about its sender."""

    peer: Peer
    missed: bool  # something that it sent before did not arrive
    joined: bool = False


class Roster:
    """The other instances. Times are seconds of any clock that only goes forward."""

    def __init__(self) -> None:
        self._records: dict[str, _Record] = {}

    @property
    def peers(self) -> list[Peer]:
        """Those that have introduced themselves, by name."""
        found = [record.peer for record in list(self._records.values()) if record.is_known]
        return sorted(found, key=lambda peer: (peer.name, peer.instance))

    def hear(self, peer: Peer, sequence: int, now: float, *, introduces: bool) -> Sighting:
        """A letter of this sender arrived. Raises ValueError when it cannot be from there."""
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
        record.sequence, record.heard_at = sequence, now
        joined = introduces and not record.is_known
        if introduces:
            record.peer, record.is_known = peer, True
        return Sighting(record.peer, missed, joined)

    def leave(self, instance: str) -> bool:
        """It said good-bye. False when it had never introduced itself."""
        record = self._records.pop(instance, None)
        return record is not None and record.is_known

    def lost(self, now: float) -> list[Peer]:
        """Take out those that were silent for three of their own intervals."""
        silent = [
            instance
            for instance, record in self._records.items()
            if now - record.heard_at > MISSED_HELLOS * record.peer.interval_seconds
        ]
        records = [self._records.pop(instance) for instance in silent]
        return [record.peer for record in records if record.is_known]

    def excuse(self, now: float) -> None:
        """Nobody could be heard until now: their silence says nothing."""
        for record in self._records.values():
            record.heard_at = now
