"""What a process remembers of foundings, and the contents found in a founding broker."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class BrokerContents:
    """What my broker held at that time that no founding creates, as text: accounts, virtual hosts, queues."""

    strange: tuple[str, ...]
    at: float


@dataclass(frozen=True, slots=True)
class Founding:
    """What this process remembers of the foundings that it has seen; the first of each pair is a cluster id."""

    company: frozenset[tuple[str, str]] = frozenset()  # nodes that have announced themselves to it
    uninvited_since: float | None = None  # since when my founding broker lists any other node
    spoiled: tuple[tuple[str, str], ...] = ()  # why mine were ended before the commit
    contents: BrokerContents | None = None  # what my broker last held before the commit; None: not asked yet
