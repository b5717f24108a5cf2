"""What the status checks share: the note that each yields, and the counts that several need."""

from dataclasses import dataclass

from rmqcluster.base.commands import from_member
from rmqcluster.cluster.core.adoption import is_pending
from rmqcluster.cluster.core.hosts import ClusterKind, cluster_kind_of, host_name
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, ChangeNote, DiskKind
from rmqcluster.cluster.core.operations import Operation, OperationKind
from rmqcluster.cluster.core.queues.facts import LASTING_SECONDS
from rmqcluster.cluster.core.queues.plugin_data import PluginData
from rmqcluster.cluster.core.queues.single_copies import SingleCopies
from rmqcluster.cluster.core.versions import pending_flags
from rmqcluster.cluster.status.format import in_full, name, short_name, shown
from rmqcluster.cluster.status.members import describe_members, known_views
from rmqcluster.cluster.status.model import MemberStatus, Sources


@dataclass(frozen=True, slots=True)
class Note:
    """One thing to report. A `harmless` one is shown and degrades nothing.

    `restarts_fix` it: no reason against restarting members one after another. `by_monitor`: what comes next is an
    automatic action, which happens only while a majority serves and automatic actions are not paused. An
    `essential` one is a cause that the operator has to act on: it is never left out for brevity.
    """

    reason: str
    next: str = ""
    do: str = ""  # an `Advice` if it names a command
    harmless: bool = False
    restarts_fix: bool = False
    by_monitor: bool = False
    essential: bool = False
    dont: str = ""  # in place of `do`
    is_warning: bool = False  # harmless today, but not if it is left alone


@dataclass(frozen=True, slots=True)
class Picture:
    """The rows, and the union of what the brokers list."""

    sources: Sources
    members: tuple[MemberStatus, ...]
    listed: frozenset[str]

    @property
    def total(self) -> int:
        """How many members there should be. The size may be ahead of a change, or behind it."""
        if self.change is not None and self.listed:
            return len(self.listed)
        return max(self.sources.policy.size, len(self.listed))

    @property
    def change(self) -> ChangeNote | None:
        return self.sources.store.change if self.sources.store else None

    @property
    def is_adopting(self) -> bool:
        """Does the cluster wait for the operator's consent?"""
        announced = self.sources.store.announcements if self.sources.store else {}
        return is_pending({**self.sources.reports, **announced}.values())

    @property
    def unconverted(self) -> frozenset[str]:
        """Members that serve without a supervisor, as they may until the cluster is adopted."""
        if self.sources.store is None or not self.is_adopting:
            return frozenset()
        return frozenset(one.node for one in self.members if one.serves and self.said(one.node) is None)

    def is_restarted(self, node: str) -> bool:
        """Does the running change restart this member now?"""
        return self.change is not None and self.change.node in (node, short_name(node))

    @property
    def versions(self) -> dict[str, str]:
        """The RabbitMQ of each listed member that reports one and is not kept from starting it."""
        members = (member for member in self.members if member.node in self.listed and member.held is None)
        return {member.node: member.version for member in members if member.version}

    @property
    def pending_flags(self) -> frozenset[str] | None:
        """Feature flags that can be enabled. Unknown unless all members report the same version."""
        versions = self.versions
        if versions.keys() != self.listed or len(set(versions.values())) != 1:
            return None
        known = [said.flags for node in versions if (said := self.said(node)) and said.flags is not None]
        return pending_flags(min(versions.values()), frozenset().union(*known) if known else None)

    @property
    def serving(self) -> int:
        return sum(1 for member in self.members if member.serves)

    @property
    def undecided(self) -> int:
        return sum(1 for member in self.members if member.running is None)

    @property
    def needed(self) -> int:
        """A majority of what the brokers list; of the expected size while nothing is listed."""
        return (len(self.listed) or self.sources.policy.size) // 2 + 1

    @property
    def up(self) -> tuple[str, ...]:
        """Members whose broker serves, or boots with its data and waits for others."""
        found = []
        for member in self.members:
            said = self.said(member.node)
            blank = said is not None and said.disk in (DiskKind.BLANK, DiskKind.AMNESIC)
            waits = said is not None and said.broker in (BrokerPhase.STARTING, BrokerPhase.READY)
            waits = waits and member.node not in self.unresponsive
            if member.held is None and (member.serves or (waits and not blank)):
                found.append(member.node)
        return tuple(found)

    @property
    def unresponsive(self) -> tuple[str, ...]:
        """Members whose broker has booted, and does not answer its supervisor."""
        announced = ((member.node, self.said(member.node)) for member in self.members)
        return tuple(node for node, said in announced if said is not None and said.answers is False)

    @property
    def majority_lost(self) -> bool:
        """A cluster exists, and fewer of its members are known to be up than it needs."""
        may_serve = max(self.serving, len(self.up)) + self.undecided
        return bool(self.listed) and may_serve < self.needed

    @property
    def alarms(self) -> tuple[str, ...]:
        views = known_views(self.sources).values()
        return tuple(sorted({shown(alarm, 120) for view in views for alarm in view.alarms}))

    @property
    def operation(self) -> Operation | None:
        return self.sources.store.operation if self.sources.store else None

    @property
    def operation_left_seconds(self) -> float:
        store = self.sources.store
        return max(0.0, store.operation_left_seconds - self.sources.store_age_seconds) if store else 0.0

    def said(self, node: str) -> Announcement | None:
        """The announcement of this member's supervisor."""
        store = self.sources.store
        return self.sources.reports.get(node) or (store.announcements.get(node) if store else None)

    def lost_seconds(self, node: str) -> float | None:
        """How long its present absence has lasted. The history may only know of an earlier one."""
        store, recorded = self.sources.store, self.sources.past.lost_seconds.get(node)
        if store is None or node not in store.written:
            return recorded
        ages = [] if recorded is None or node in store.members else [recorded]
        newest = max((at for other, at in store.written.items() if other in store.announcements), default=None)
        if newest is not None and node not in store.announcements:
            ages.append(max(0.0, newest - store.written[node]))
        return min(ages, default=None)

    def is_overdue(self, node: str) -> bool:
        """Has its supervisor been away for longer than a restart takes?"""
        return self.said(node) is None and (self.lost_seconds(node) or 0.0) >= LASTING_SECONDS

    def may_be_gone(self, node: str) -> bool:
        """May giving it up be mentioned? Not while a restart or a failed start explains its absence."""
        seconds = self.lost_seconds(node)
        if self.is_restarted(node):
            return False
        return self.failure(node) is None and (seconds is None or seconds >= LASTING_SECONDS)

    def failure(self, node: str) -> tuple[float, str] | None:
        """Age and cause of its supervisor's failure, unless it has been started again."""
        past = self.sources.past
        return None if node in past.retrying else past.failed.get(node)

    def is_wiped(self, node: str) -> bool:
        """Is it present without the data that the cluster expects, and not merely joining?"""
        said, store = self.said(node), self.sources.store
        if said is None or said.broker is not BrokerPhase.DOWN:
            return False
        committed = store.record.cluster_id if store and store.record else None
        joins = said.cluster_id is not None and said.cluster_id == committed
        listing = any(node in view.members for other, view in known_views(self.sources).items() if other != node)
        return said.disk is DiskKind.AMNESIC or (said.disk is DiskKind.BLANK and listing and not joins)

    def is_replaced(self, node: str) -> bool:
        """Is an operation under way that replaces this member?"""
        found = self.operation
        return found is not None and found.kind is OperationKind.REPLACE and name(found.subject) == node

    @property
    def coordinator(self) -> Announcement | None:
        """The member whose inspection of the queues counts: the lease holder."""
        store = self.sources.store
        return store.announcements.get(store.lease.node) if store is not None and store.lease is not None else None

    @property
    def single_copies(self) -> SingleCopies | None:
        """None before the first inspection, and while a member of an older release holds the lease."""
        return self.coordinator.single_copies if self.coordinator is not None else None

    @property
    def plugin_data(self) -> PluginData | None:
        """None whenever `single_copies` is."""
        return self.coordinator.plugin_data if self.coordinator is not None else None

    @property
    def inspected_seconds(self) -> float | None:
        """Since the last queue inspection; None if none is announced."""
        said = self.coordinator.inspected_seconds if self.coordinator is not None else None
        return None if said is None else said + self.sources.store_age_seconds

    @property
    def is_fully_replicated(self) -> bool | None:
        """Were all replicas seen caught up with the instances that run now? None if not announced."""
        store = self.sources.store
        if store is None or self.coordinator is None:
            return None
        return {said.instance for said in store.announcements.values()} <= self.coordinator.whole

    @property
    def cluster_kind(self) -> ClusterKind:
        announced = self.sources.store.announcements if self.sources.store else {}
        return cluster_kind_of(
            *((node, said.host) for node, said in (*self.sources.reports.items(), *announced.items())),
            is_plain_container=self.sources.is_plain_container,
        )

    def quoted(self, text: str) -> str:
        """A member's error or trouble, which may name a command."""
        return from_member(in_full(text), self.sources.operator_shell)

    def place(self, node: str) -> str:
        """` (host manager2)`: where its supervisor runs, else where its good disk was last seen; or nothing."""
        said, store = self.said(node), self.sources.store
        announced = [*self.sources.reports.values(), *(store.announcements if store else {}).values()]
        seen = dict(pair.split(" ", 1) for one in announced for pair in one.hosts if " " in pair)
        host = (said.host if said else None) or seen.get(node)
        return f" (host {shown(host_name(host), 60)})" if host else ""


def picture_of(sources: Sources) -> Picture:
    listed: frozenset[str] = frozenset()
    for view in known_views(sources).values():
        listed |= view.members
    if not listed and sources.store is not None:
        for said in sources.store.announcements.values():
            listed |= said.listed
    return Picture(sources, describe_members(sources), listed)
