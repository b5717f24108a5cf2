"""Creates the history's events about bad links, and about a member that is set aside.

The lease holder writes them, because the member that they concern may not reach Redis.
"""

from collections.abc import Iterator

from rmqcluster.cluster.core import limping, upkeep
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code

CALM_SECONDS = 600.0  # a fault is reported again only after it was gone for this long


class LinkNews:
    """Remembers what it has reported, so that each thing is reported once."""

    def __init__(self) -> None:
        self._seen_at: dict[tuple[object, ...], float] = {}  # by the nodes and the kind of each reported fault
        self._aside: str | None = None

    def events(self, o: Observation) -> Iterator[Event]:
        """Yield an event for each new fault, and one if a member has been set aside."""
        node = limping.aside(o)
        if node is None:
            self._aside = None
        if not upkeep.holds_lease(o):
            return
        self._seen_at = {key: at for key, at in self._seen_at.items() if o.now - at < CALM_SECONDS}
        for fault in limping.faults(o):
            if (fault.nodes, fault.kind) not in self._seen_at:
                yield Event(o.me, "link", str(fault))
            self._seen_at[fault.nodes, fault.kind] = o.now
        if node is not None and node != self._aside:
            self._aside = node
            needs = limping.heard(o)[node].needs
            clients = "its clients" if needs is None else f"its clients ({needs.clients})"
            causes = "; ".join(str(fault) for fault in limping.member_faults(o))
            text = f"{node} is set aside, which disconnects {clients}. {causes}"
            yield Event(o.me, "aside", text, operation=f"{o.instance}-aside-{o.now:.0f}", code=Code.REPAIR)
