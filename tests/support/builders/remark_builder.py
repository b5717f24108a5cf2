"""Remarks for tests: made from their text, or with nonsense for their text."""

import string
from collections.abc import Mapping
from dataclasses import fields, is_dataclass, replace

from rmqcluster.base.commands import Advice
from rmqcluster.cluster.core import older_releases
from rmqcluster.cluster.core.model import Announcement
from rmqcluster.cluster.core.queues.notes import in_words
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Blocker, Hold, QueueNote

SIGNS = string.ascii_letters + string.digits + " :"
NONSENSE = str.maketrans(SIGNS, SIGNS[::-1])  # applied twice, it gives the text back
TEXTS = {Hold: ("what", "do"), QueueNote: ("what", "do"), Blocker: ("what",), Event: ("text",)}


def as_read(changes):
    """Fields of an announcement, with the remarks that are given as text read like those of an older member."""

    def read(decode, remark):
        return decode(remark) if isinstance(remark, str) else remark

    made = dict(changes)
    if "held" in made:
        made["held"] = read(older_releases.hold, made["held"])
    for name, decode in (("notes", older_releases.note), ("findings", older_releases.blocker)):
        if name in made:
            made[name] = tuple(read(decode, remark) for remark in made[name])
    return made


def notes_as_sent(*arguments, **named):
    notes = in_words(*arguments, **named)
    assert tuple(older_releases.note(str(note)) for note in notes) == notes, "older releases misread them"
    return tuple(map(str, notes))


def older_event(*arguments, **named):
    return older_releases.with_code(Event(*arguments, **named))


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
