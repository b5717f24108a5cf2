"""Suggests the name that an operator has probably meant."""

from collections.abc import Collection, Iterable
from difflib import get_close_matches

from rmqcluster.base.text import printable

_LIKENESS_MIN = 0.75
_TYPED_CHARACTERS_MAX = 255  # the longest name in RabbitMQ


def did_you_mean(typed: str, names: Iterable[str], prefix: str = "") -> str:
    """Return a sentence to append to an error, with the name that is most like the typed one, or "" if none is.

    `prefix` stands before the name, to say which argument is meant.
    """
    typed = typed[:_TYPED_CHARACTERS_MAX]
    others = set(names) - {typed}
    # In a short name, two swapped letters leave too little likeness.
    swaps = {typed[:at] + typed[at + 1] + typed[at] + typed[at + 2 :] for at in range(len(typed) - 1)}
    matches = sorted(others & swaps) or get_close_matches(typed, others, n=1, cutoff=_LIKENESS_MIN)
    return f". Did you mean {prefix}{printable(matches[0])}?" if matches else ""


def queue_suggestion(name: str | None, vhost: str | None, queues: Collection[tuple[str, str]]) -> str:
    """Suggest another name or virtual host for a choice that fits none of `queues`, which are pairs of vhost and name.

    A choice without a name or a vhost fits any.
    """
    names_there = [its_name for its_vhost, its_name in queues if vhost in (None, its_vhost)]
    if name is not None and (suggestion := did_you_mean(name, names_there)):
        return suggestion
    vhosts_with_it = [its_vhost for its_vhost, its_name in queues if name in (None, its_name)]
    return "" if vhost is None else did_you_mean(vhost, vhosts_with_it, "--vhost ")
