"""Remarks for tests: made from their text, or with nonsense for their text."""

import re
import string
from collections.abc import Mapping
from dataclasses import fields, is_dataclass, replace

from rmqcluster.base.commands import PLAIN, Advice, Command
from rmqcluster.cluster.core.model import Announcement
from rmqcluster.cluster.core.queues.notes import in_words
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Blocker, BlockerKind, Hold, HoldKind, NoteKind, QueueNote
from rmqcluster.cluster.store.events import with_code
from tests.support.printed_commands import commands_in

SIGNS = string.ascii_letters + string.digits + " :"
NONSENSE = str.maketrans(SIGNS, SIGNS[::-1])  # applied twice, it gives the text back
TEXTS = {Hold: ("what", "do"), QueueNote: ("what", "do"), Blocker: ("what",), Event: ("text",)}
# A shorthand: the start of a remark's text gives it its kind. The first match wins.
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
    r"\d+ leftovers?\b": NoteKind.LEFTOVERS,
    r"\d+ dead letters?\b": NoteKind.DEAD_LETTERS,
    "": NoteKind.TROUBLE,
}


def _kind(text, phrases):
    return next(kind for phrase, kind in phrases.items() if re.match(phrase, text))


def _fact_and_advice(text):
    fact, _, rest = text.partition(" DO: ")
    parts = []
    for command in map(Command, commands_in(rest)):
        before, _, rest = rest.partition(command.written_for(PLAIN))
        parts += [before, command]
    return fact, Advice(*parts, rest)


def hold_of(text):
    return Hold(*_fact_and_advice(text), _kind(text, HOLDS))


def note_of(text):
    return QueueNote(*_fact_and_advice(text), _kind(text, NOTES))


def blocker_of(text):
    node, _, reason = text.partition(" ")
    return Blocker(node, reason, _kind(reason, BLOCKERS))


def as_read(changes):
    """Fields of an announcement, in which a remark may be given as its text."""

    def read(decode, remark):
        return decode(remark) if isinstance(remark, str) else remark

    made = dict(changes)
    if "held" in made:
        made["held"] = read(hold_of, made["held"])
    for name, decode in (("notes", note_of), ("findings", blocker_of)):
        if name in made:
            made[name] = tuple(read(decode, remark) for remark in made[name])
    return made


def notes_as_sent(*arguments, **named):
    notes = in_words(*arguments, **named)
    assert tuple(note_of(str(note)) for note in notes) == notes, "the shorthand gives other notes"
    return tuple(map(str, notes))


def older_event(*arguments, **named):
    return with_code(Event(*arguments, **named))


def _nonsense(text):
    """Scramble the whole text, also where it spells out a command. The objects in an `Advice` are data, and stay."""
    if not isinstance(text, Advice):
        return text.translate(NONSENSE)
    advice = str.__new__(Advice, text.translate(NONSENSE))
    advice.parts = tuple(part.translate(NONSENSE) if isinstance(part, str) else part for part in text.parts)
    advice.shell = text.shell
    return advice


def garbled(value):
    """A copy in which every remark and trouble, however deep, is nonsense."""
    if is_dataclass(value):
        parts = {part.name: garbled(getattr(value, part.name)) for part in fields(value) if part.init}
        texts = ("trouble",) if isinstance(value, Announcement) else TEXTS.get(type(value), ())
        return replace(value, **parts | {name: _nonsense(parts[name]) for name in texts})
    if isinstance(value, Mapping):
        return {key: garbled(part) for key, part in value.items()}
    return tuple(map(garbled, value)) if type(value) is tuple else value


def without_words(decision):
    actions = [type(action) for action in decision.actions]
    return decision.rule, decision.state, decision.held and decision.held.kind, decision.code, actions
