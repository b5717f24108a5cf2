"""Reads remarks as they travel: as text, with a code beside it. Pure.

Releases up to 3e90991c send no code, and match on these phrases themselves. So our texts keep the phrases, and only
this module recognises them. It is called where records are read.
"""

import re
from collections.abc import Iterable
from dataclasses import replace
from enum import StrEnum
from typing import TypeVar

from rmqcluster.base.commands import Advice, commands_in
from rmqcluster.cluster.core.model import Announcement, BrokerPhase
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import DO, Blocker, BlockerKind, Code, Hold, HoldKind, NoteKind, QueueNote

K = TypeVar("K", bound=StrEnum)
HOLDS = {  # how the text begins; the first match wins
    "FORGOTTEN": HoldKind.FORGOTTEN,
    ".*to keep the newer data.*rmqcluster accept": HoldKind.ROLLBACK,
    ".*rmqcluster accept": HoldKind.OLD_COPY,
    "": HoldKind.OTHER,
}
BLOCKERS = {"$": BlockerKind.NOTHING, "waits for": BlockerKind.WAITS, "": BlockerKind.OPERATOR}
NOTES = {
    "STUCK": NoteKind.STUCK,
    "no leader ": NoteKind.LEADERLESS,
    r"\d+ queues? at \d+/\d+ replicas": NoteKind.SHORT,
    r"\d+ replicas? still listed": NoteKind.STRAYS,
    r"\d+ queues? of the definitions file": NoteKind.DELETED,
    r"\d+ single-replica queues?\b": NoteKind.SINGLE_REPLICA,
    r"\d+ leftovers?\b": NoteKind.LEFTOVERS,
    r"\d+ dead letters?\b": NoteKind.DEAD_LETTERS,
    "": NoteKind.TROUBLE,
}
EVENTS = {  # by the event's kind
    "RemoveMember": (r"LOST ([^\s:]+):", Code.LOST),
    "SetMaster": (r"master (\S+) \(was (\S+)\)", Code.MOVED),
    "pause": (r"until (.{20})", Code.PAUSED),
    "ReleaseLease": (".*majority", Code.MINORITY),
    "stop": ("stop requested$", Code.STOP_REQUESTED),
    "refused": ("it was requested long before", Code.LATE),
    "done": ("more replicas have to move", Code.UNFINISHED),
    "boot": ("this volume was restored from an older copy", Code.RESTORED),
}


def hold(text: str, code: str | None = None, commands: Iterable[str] | None = None) -> Hold:
    what, _, do = text.partition(DO)
    return Hold(what, _advice(do, commands), _kind(text, code, HOLDS, HoldKind.OTHER))


def note(text: str, code: str | None = None, commands: Iterable[str] | None = None) -> QueueNote:
    what, _, do = text.partition(DO)
    return QueueNote(what, _advice(do, commands), _kind(text, code, NOTES, NoteKind.UNKNOWN))


def _advice(text: str, commands: Iterable[str] | None) -> Advice:
    """Releases up to c3048f25 send no commands beside the text, and add in brackets what `status` works out itself."""
    if commands is None:
        text = text.partition(" (on Swarm: up")[0]
        commands = commands_in(text)
    return Advice.restored(text, commands)


def blocker(text: str, code: str | None = None) -> Blocker:
    node, _, what = text.partition(" ")
    return Blocker(node, what, _kind(what, code, BLOCKERS, BlockerKind.OPERATOR))


def _kind(text: str, code: str | None, phrases: dict[str, K], unknown: K) -> K:
    if code is None:
        return next(kind for phrase, kind in phrases.items() if re.match(phrase, text))
    return next((kind for kind in type(unknown) if kind == code), unknown)


def with_code(event: Event) -> Event:
    phrase, code = EVENTS.get(event.kind, ("", ""))
    match = re.match(phrase, event.text)
    return replace(event, code=code, values=match.groups()) if match else event


def is_crash_loop(trouble: str) -> bool:
    return re.search(r"its broker exited \d+ times", trouble) is not None


def redis_trouble(reasons: Iterable[object]) -> tuple[str, str]:
    """Why a supervisor does not hear Redis, and the fix, among the reasons of its /status."""
    trouble = next((reason for reason in map(str, reasons) if reason.startswith("Redis at ")), "")
    return trouble, trouble.rpartition("; ")[2] if "; " in trouble else ""


def seems_silent(said: Announcement) -> bool:
    """Releases up to 444c79a do not announce whether their broker answers."""
    return said.broker is BrokerPhase.READY and said.view is None and said.answers is None
