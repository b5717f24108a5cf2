"""Sentences on the page, with the commands in them set apart."""

import re
from collections.abc import Sequence
from html import escape

from rmqcluster.base.commands import Advice

SIGNS = {"healthy": "✓", "degraded": "!", "unavailable": "✕", "unknown": "?"}  # for who sees no colours
LOUD = re.compile(r"\b[A-Z]{4,}(?: [A-Z]{4,})*\b")


def loud(text: str) -> str:
    """Escaped, with the words that `status` writes in capitals set apart."""
    return LOUD.sub(r"<b>\g<0></b>", escape(text))


def sentences(texts: Sequence[str], *, can_be_copied: bool = False) -> str:
    """One below the other, or "nothing"; with a button that copies beside each command."""
    return "".join(f"<p>{_sentence(text, can_be_copied)}</p>" for text in texts) or "<p>nothing</p>"


def _sentence(text: str, can_be_copied: bool) -> str:
    advice = text if isinstance(text, Advice) else Advice(text)
    return "".join(
        escape(part) if isinstance(part, str) else _command(part.written_for(advice.shell), can_be_copied)
        for part in advice.parts
    )


def _command(line: str, can_be_copied: bool) -> str:
    button = f'<button type="button" aria-label="copy {escape(line)}">copy</button>' if can_be_copied else ""
    return f"<span><code>{escape(line)}</code>{button}</span>"
