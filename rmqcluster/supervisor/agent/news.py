"""Creates the history's events about trouble that leads to no action: of the disk, of links, and deleted queues.

Actions record themselves, so these problems would otherwise be missing from the history.
"""

from collections.abc import Callable, Iterator
from uuid import uuid4

from rmqcluster.base.text import listed
from rmqcluster.cluster.core import limping, upkeep
from rmqcluster.cluster.core.disk import DiskState
from rmqcluster.cluster.core.hosts import host_name
from rmqcluster.cluster.core.model import Decision, Observation
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code, HoldKind
from rmqcluster.supervisor.agent.journal import Journal

# A slow disk is reported again only after this long without slowness, because a disk near the threshold is slow
# on and off.
DISK_CALM_SECONDS = 3600.0
# When a lost host returns, its links look bad for a few rounds. So a fault is reported only once it has lasted.
LASTING_SECONDS = 5.0
LINKS_CALM_SECONDS = 15.0  # how long all faults must be gone before that is reported
DELETED = "deleted"
QUEUE_NAMES_MAX = 20


class DiskNews:
    """Reports damaged files and a slow disk, each once."""

    def __init__(self) -> None:
        self._hold = ""  # the last reported reason for holding this member with damaged files
        self._slow_at: float | None = None  # when the disk was last seen to be slow

    def events(self, o: Observation, decision: Decision) -> Iterator[Event]:
        """Yield an event if this member is newly held for damaged files, and one if its disk has become slow."""
        hold = decision.held
        if o.disk.damage is None:
            self._hold = ""
        elif hold is not None and hold.kind is HoldKind.DAMAGED and hold.what != self._hold:
            self._hold = hold.what
            yield Event(o.me, "held", hold.what, decision.rule)
        if o.disk_health is not None and o.disk_health.state == DiskState.SLOW:
            is_news = self._slow_at is None or o.waited(self._slow_at, DISK_CALM_SECONDS)
            self._slow_at = o.now
            if is_news:
                place = f"{o.me} on {host_name(o.host)}" if o.host else o.me
                topic = f"{o.instance}-slow-{o.now:.0f}"
                yield Event(o.me, "disk", f"{place}: {o.disk_health}", operation=topic, code=Code.SLOW_DISK)


class LinkNews:
    """Reports each bad link, and each member that is set aside, once.

    The lease holder writes these events, because the member that they concern may not reach Redis.
    """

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
        if self._reported and o.waited(self._faulty_at, LINKS_CALM_SECONDS):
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


def report_deleted_queues(
    node: str, journal: Journal, submit: Callable[[Event], None], queues: tuple[str, ...]
) -> None:
    """Log each of these defined queues, and submit one event for all of them, which the members notify.

    Nothing else shows their loss once they are declared again.
    """
    for queue in queues:
        journal.say(_deletion_in_words((queue,)), kind=DELETED)
    submit(
        Event(node, DELETED, _deletion_in_words(queues), operation=f"{DELETED}-{uuid4().hex}", code=Code.QUEUE_DELETED)
    )


def _deletion_in_words(queues: tuple[str, ...]) -> str:
    # The names come last, because the history cuts off a long text.
    if len(queues) == 1:
        return f"a defined queue was deleted, and is declared again without its messages: {queues[0]}"
    names = listed(queues, QUEUE_NAMES_MAX)
    return f"{len(queues)} defined queues were deleted, and are declared again without their messages: {names}"
