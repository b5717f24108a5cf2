"""Suggests the name that an operator has probably meant."""

from collections.abc import Iterable
from difflib import get_close_matches

from rmqcluster.base.text import printable

_LIKENESS_MIN = 0.75
_TYPED_CHARACTERS_MAX = 255  # the longest name in RabbitMQ


def did_you_mean(typed: str, names: Iterable[str]) -> str:
    """Return a sentence to append to an error, with the name that is most like the typed one, or "" if none is."""
    typed = typed[:_TYPED_CHARACTERS_MAX]
    others = set(names) - {typed}
    # In a short name, two swapped letters leave too little likeness.
    swaps = {typed[:at] + typed[at + 1] + typed[at] + typed[at + 2 :] for at in range(len(typed) - 1)}
    matches = sorted(others & swaps) or get_close_matches(typed, others, n=1, cutoff=_LIKENESS_MIN)
    return f". Did you mean {printable(matches[0])}?" if matches else ""
