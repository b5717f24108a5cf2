"""Creates the history's events about bad links, and about a member that is set aside.

The lease holder writes them, because the member that they concern may not reach Redis.
"""

from collections.abc import Iterator

from rmqcluster.cluster.core import limping, upkeep
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code

# When a lost host returns, its links look bad for a few rounds. So a fault is reported only once it has lasted.
LASTING_SECONDS = 5.0
CALM_SECONDS = 15.0  # how long all faults must be gone before that is reported


class LinkNews:
    """Remembers what it has reported, so that each thing is reported once."""

    def __init__(self) -> None:
        self._since: dict[tuple[str, ...], float] = {}  # by the nodes of each present fault
        self._reported: set[tuple[str, ...]] = set()
        self._faulty_at = 0.0
        self._aside: str | None = None

    def events(self, o: Observation) -> Iterator[Event]:
        """Yield an event for each new fault, one when all are over, and one if a member has been set aside."""
        node = limping.aside(o)
        if node is None:
            self._aside = None
        self._since = {fault.nodes: self._since.get(fault.nodes, o.now) for fault in limping.faults(o)}
        if self._since:
            self._faulty_at = o.now
        if self._reported and o.waited(self._faulty_at, CALM_SECONDS):
            self._reported = set()
            yield Event(o.me, "link", "no bad link or stalling host is seen any more")
        if not upkeep.holds_lease(o):
            return
        for fault in limping.faults(o):
            if fault.nodes not in self._reported and o.waited(self._since[fault.nodes], LASTING_SECONDS):
                self._reported.add(fault.nodes)
                yield Event(o.me, "link", str(fault))
        if node is not None and node != self._aside:
            self._aside = node
            needs = limping.heard(o)[node].needs
            clients = "its clients" if needs is None else f"its clients ({needs.clients})"
            causes = "; ".join(str(fault) for fault in limping.member_faults(o))
            text = f"{node} is set aside, which disconnects {clients}. {causes}"
            yield Event(o.me, "aside", text, operation=f"{o.instance}-aside-{o.now:.0f}", code=Code.REPAIR)
