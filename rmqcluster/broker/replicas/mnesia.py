"""Makes a booting member load its Mnesia tables from its own disk, when a majority waits for an absent member.

After all members have crashed together, Mnesia would otherwise wait until every one of them is back.
"""

from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.replicas.commands import Tools
from rmqcluster.cluster.core.mnesia import Missed, TableFacts, why_not_load

FACTS_SECONDS = 15.0
LOAD_SECONDS = 60.0

_TABLES = Modules("rmqcluster_waiting_tables")
_FACTS = _TABLES.call("facts")
_LOAD = _TABLES.call("load")


class Tables:
    """The Mnesia tables of the broker `node`. Call it on a worker thread. It raises CommandFailed."""

    def __init__(self, tools: Tools, node: str) -> None:
        self._tools = tools
        self._node = node

    def load(self, missed: Missed) -> str:
        """Force the tables to load if this member is the one to do so. Return why it is not, or "" if they were
        loaded.

        `missed` has, for each member, the peers that it saw as down when it last ran with a majority.
        """
        answer = self._tools.read_json(_FACTS, deadline_seconds=FACTS_SECONDS)
        why_not = why_not_load(parse(answer), missed, self._node)
        if not why_not:
            self._tools.eval_json(_LOAD, deadline_seconds=LOAD_SECONDS)
        return why_not


def parse(found: object) -> TableFacts:
    """Parse `found`, the broker's answer about its waiting tables. Parts that are missing count as unknown."""
    row = found if isinstance(found, dict) else {}
    waiting = row.get("waiting")
    return TableFacts(
        _names(row.get("members")),
        _names(row.get("connected")),
        {str(member): count if isinstance(count, int) else None for member, count in _items(waiting)},
        row.get("stands") is True,
        row.get("partitioned") is True,
        {str(node): _names(connected) for node, connected in _items(row.get("reaches"))},
        _names(row.get("running")),
    )


def _items(value: object) -> list[tuple[object, object]]:
    return list(value.items()) if isinstance(value, dict) else []


def _names(value: object) -> frozenset[str]:
    return frozenset(map(str, value)) if isinstance(value, list) else frozenset()
