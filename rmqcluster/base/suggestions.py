"""Suggests the name that an operator has probably meant."""

from collections.abc import Iterable
from difflib import get_close_matches

from rmqcluster.base.text import printable

_LIKENESS_MIN = 0.75
_TYPED_CHARACTERS_MAX = 255  # the longest name in RabbitMQ


def did_you_mean(typed: str, names: Iterable[str]) -> str:
    """Return a sentence to append to an error, with the name that is most like the typed one, or "" if none is."""
    matches = get_close_matches(typed[:_TYPED_CHARACTERS_MAX], set(names) - {typed}, n=1, cutoff=_LIKENESS_MIN)
    return f". Did you mean {printable(matches[0])}?" if matches else ""
