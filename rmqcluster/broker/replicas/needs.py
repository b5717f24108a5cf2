"""Asks a broker which members the queues need, in a way that works while its links are bad."""

from collections.abc import Callable
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.broker.erlang import function, json_call
from rmqcluster.cluster.core.links import Needs

LABEL_CHARACTERS = 120
_NEEDS = json_call(function("replicas/needs"))


def read_needs(read_json: Callable[[str], Any]) -> Needs:
    """Return the answer of this member's broker. Raises CommandFailed."""
    answer = read_json(_NEEDS)
    voters = tuple((node, printable(label, LABEL_CHARACTERS)) for node, label in sorted(dict(answer["voters"]).items()))
    return Needs(voters, printable("".join(answer["only_copies"]), LABEL_CHARACTERS), answer["clients"])
