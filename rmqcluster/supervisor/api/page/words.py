"""Turns the text of the status into HTML, with its capitalised words in bold and its commands set as code."""

import re
from collections.abc import Sequence
from html import escape

from rmqcluster.base.steps import LineKind, StepLine, split_steps

# A symbol for each state, for readers who cannot tell the colours apart.
SIGNS = {"healthy": "✓", "degraded": "!", "unavailable": "✕", "unknown": "?"}
LOUD = re.compile(r"\b(?:BAD LINK|SET ASIDE|CUT OFF|[A-Z]{4,}(?: [A-Z]{4,})*)\b")


def loud(text: str) -> str:
    """Escape the text for HTML, and put each word of four or more capitals, such as DEGRADED, in bold."""
    return LOUD.sub(r"<b>\g<0></b>", escape(text))


def sentences(texts: Sequence[str], *, can_be_copied: bool = False) -> str:
    """Return the steps in these texts as HTML, one below the other, or the word "nothing" if there are none.

    With `can_be_copied`, several steps are numbered, and each command gets a button that copies it.
    """
    items = [" ".join(_line(line, can_be_copied) for line in step) for step in split_steps(texts)]
    if can_be_copied and len(items) > 1:
        return f"<ol>{''.join(f'<li>{item}</li>' for item in items)}</ol>"
    return "".join(f"<p>{item}</p>" for item in items) or "<p>nothing</p>"


def where_hint(content: str, where: str) -> str:
    """Return the sentence `where`, which says where to type commands, if this markup has one to copy."""
    return f'<p class="where">{escape(where)}</p>' if "<button" in content else ""


def _line(line: StepLine, can_be_copied: bool) -> str:
    if line.kind is LineKind.PROSE:
        return escape(line.text)
    return _command(line.text, can_be_copied)


def _command(line: str, can_be_copied: bool) -> str:
    button = f'<button type="button" aria-label="copy {escape(line)}">copy</button>' if can_be_copied else ""
    return f"<span><code>{escape(line)}</code>{button}</span>"
