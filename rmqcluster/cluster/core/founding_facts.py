"""What a supervisor remembers about foundings, so that it commits only a cluster that is really new.

A founding is *spoiled* if its broker holds accounts, queues or members that no founding creates.
`cluster/rules/founding.py` then ends it.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class BrokerContents:
    """The result of asking a founding broker what it holds."""

    strange: tuple[str, ...]  # a description of each account, virtual host or queue that no founding creates
    at: float  # when it was asked, in monotonic seconds


@dataclass(frozen=True, slots=True)
class Founding:
    """What this process remembers of the foundings that it has seen."""

    company: frozenset[tuple[str, str]] = frozenset()  # the cluster ids and nodes that were announced together
    uninvited_since: float | None = None  # since when our founding broker lists a node that is not in its `company`
    spoiled: tuple[tuple[str, str], ...] = ()  # the cluster id of each spoiled founding of ours, and what it held
    contents: BrokerContents | None = None  # what our broker last held before the commit; None if it was not asked yet
