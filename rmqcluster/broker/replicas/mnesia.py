"""Loads the Mnesia tables of a booting member from its own disk, when a majority waits for an absent one."""

from rmqcluster.broker.erlang import function, json_call
from rmqcluster.broker.replicas.commands import Tools
from rmqcluster.cluster.core.mnesia import Missed, TableFacts, why_not_load

FACTS_SECONDS = 15.0
LOAD_SECONDS = 60.0

_FACTS = json_call(function("recovery/waiting_tables"))
_LOAD = json_call(function("recovery/load_tables"))


class Tables:
    """For a worker thread; raises CommandFailed."""

    def __init__(self, tools: Tools, node: str) -> None:
        self._tools, self._node = tools, node

    def load(self, missed: Missed) -> str:
        """Load them if this member should. Returns why it should not, "" when they were loaded."""
        found = self._tools.read_json(_FACTS, deadline_seconds=FACTS_SECONDS)
        why_not = why_not_load(parse(found), missed, self._node)
        if not why_not:
            self._tools.eval_json(_LOAD, deadline_seconds=LOAD_SECONDS)
        return why_not


def parse(found: object) -> TableFacts:
    """The broker's answer; missing parts are unknown."""
    row = found if isinstance(found, dict) else {}
    waiting = row.get("waiting")
    return TableFacts(
        _names(row.get("members")),
        _names(row.get("connected")),
        {str(n): count if isinstance(count, int) else None for n, count in _items(waiting)},
        row.get("stands") is True,
        row.get("partitioned") is True,
    )


def _items(found: object) -> list[tuple[object, object]]:
    return list(found.items()) if isinstance(found, dict) else []


def _names(found: object) -> frozenset[str]:
    return frozenset(map(str, found)) if isinstance(found, list) else frozenset()
