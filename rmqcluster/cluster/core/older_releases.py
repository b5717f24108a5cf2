"""Decodes the holds, notes, blockers and events that members send, including those of older releases. Pure.

Each is sent as text, with a code for its kind beside it. Releases up to commit 3e90991c send no code, and match certain
phrases in the text instead. So our texts keep those phrases, and this module alone recognises them. It is called
wherever such records are read.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from enum import StrEnum
from typing import TypeVar

from rmqcluster.base.commands import Advice, commands_in
from rmqcluster.cluster.core.model import Announcement, BrokerPhase
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remark_parts import RemarkPart, fact_and_advice
from rmqcluster.cluster.core.remarks import DO, Blocker, BlockerKind, Code, Hold, HoldKind, NoteKind, QueueNote

K = TypeVar("K", bound=StrEnum)
# These three tables map a regular expression for the start of a text to its kind. The first match wins.
HOLDS = {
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
    "FULL, ": NoteKind.FULL,
    r"\d+ single-replica queues?\b": NoteKind.SINGLE_REPLICA,
    r"\d+ leftovers?\b": NoteKind.LEFTOVERS,
    r"\d+ dead letters?\b": NoteKind.DEAD_LETTERS,
    "": NoteKind.TROUBLE,
}
# By an event's kind: a regular expression for the start of its text, and its code. The groups become its `values`.
EVENTS = {
    "RemoveMember": (r"LOST ([^\s:]+):", Code.LOST),
    "SetMaster": (r"master (\S+) \(was (\S+)\)", Code.MOVED),
    "pause": (r"until (.{20})", Code.PAUSED),
    "ReleaseLease": (".*majority", Code.MINORITY),
    "stop": ("stop requested$", Code.STOP_REQUESTED),
    "refused": ("it was requested long before", Code.LATE),
    "done": ("more replicas have to move", Code.UNFINISHED),
    "boot": ("this volume was restored from an older copy", Code.RESTORED),
}


def hold(
    text: str, code: str | None = None, commands: Iterable[str] | None = None, parts: Sequence[RemarkPart] | None = None
) -> Hold:
    """Decode a hold from its code and its parts. For an older sender, the text and the commands stand in for those."""
    fact, advice = fact_and_advice(parts) if parts else _from_text(text, commands)
    return Hold(fact, advice, _kind(text, code, HOLDS, HoldKind.OTHER))


def note(
    text: str, code: str | None = None, commands: Iterable[str] | None = None, parts: Sequence[RemarkPart] | None = None
) -> QueueNote:
    """Decode a note about queues, in the same way as a hold."""
    fact, advice = fact_and_advice(parts) if parts else _from_text(text, commands)
    return QueueNote(fact, advice, _kind(text, code, NOTES, NoteKind.UNKNOWN))


def _from_text(text: str, commands: Iterable[str] | None) -> tuple[str, Advice]:
    """Return the fact and the advice in a remark of release 0.15 or earlier, whose advice is always one step.

    Releases up to commit c3048f25 send no commands, so those are found in the text. They also append a hint for Swarm
    in brackets, which is cut off because `status` works that out itself.
    """
    fact, _, advice = text.partition(DO)
    if commands is None:
        advice = advice.partition(" (on Swarm: up")[0]
        commands = commands_in(advice)
    return fact, Advice.restored(advice, commands)


def blocker(text: str, code: str | None = None) -> Blocker:
    """Decode a blocker from its text, which begins with the node's name, and from its code if there is one."""
    node, _, reason = text.partition(" ")
    return Blocker(node, reason, _kind(reason, code, BLOCKERS, BlockerKind.OPERATOR))


def _kind(text: str, code: str | None, phrases: dict[str, K], unknown: K) -> K:
    """Return the kind that `code` names, or `unknown` if there is none such. Without a code, match `phrases`."""
    if code is None:
        return next(kind for phrase, kind in phrases.items() if re.match(phrase, text))
    return next((kind for kind in type(unknown) if kind == code), unknown)


def with_code(event: Event) -> Event:
    """Return an event that was stored without a code, with the code and values that its kind and text imply, if any."""
    phrase, code = EVENTS.get(event.kind, ("", ""))
    match = re.match(phrase, event.text)
    return replace(event, code=code, values=match.groups()) if match else event


def is_crash_loop(trouble: str) -> bool:
    """Tell whether a member's announced trouble says that its broker keeps exiting."""
    return re.search(r"its broker exited \d+ times", trouble) is not None


def redis_trouble(reasons: Iterable[object]) -> tuple[str, str]:
    """Return why a supervisor cannot reach Redis, and the fix, from the `reasons` in its `/status` document.

    Each is "" if the reasons do not say.
    """
    trouble = next((reason for reason in map(str, reasons) if reason.startswith("Redis at ")), "")
    return trouble, trouble.rpartition("; ")[2] if "; " in trouble else ""


def seems_silent(said: Announcement) -> bool:
    """Tell whether a ready broker seems not to answer its supervisor, because no view is announced for it.

    This is for releases up to commit 444c79a, which do not announce whether their broker answers.
    """
    return said.broker is BrokerPhase.READY and said.view is None and said.answers is None
