"""What all status checks share: the `Picture` of the cluster that they read, and the `Note`s that they yield.

`summary.py` runs the checks, and combines their notes into the status.
"""

from dataclasses import dataclass

from rmqcluster.base.commands import from_member
from rmqcluster.base.hosting import Hosting
from rmqcluster.cluster.core.adoption import is_pending
from rmqcluster.cluster.core.hosts import ClusterKind, cluster_kind_of, host_name
from rmqcluster.cluster.core.links import LinkFindings, merged
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, ChangeNote, DiskKind
from rmqcluster.cluster.core.operations import Operation, OperationKind
from rmqcluster.cluster.core.progress import COPY, WorkProgress, without_duplicates
from rmqcluster.cluster.core.queues.facts import LASTING_SECONDS
from rmqcluster.cluster.core.queues.plugin_data import PluginData
from rmqcluster.cluster.core.queues.single_copies import SingleCopies
from rmqcluster.cluster.core.sites import SiteRole
from rmqcluster.cluster.core.versions import pending_flags
from rmqcluster.cluster.status.format import in_full, name, short_name, shown
from rmqcluster.cluster.status.members import describe_members, known_views
from rmqcluster.cluster.status.model import MemberStatus, Sources


@dataclass(frozen=True, slots=True)
class Note:
    """One finding of a check: a fact, what happens next by itself, and what the operator should do."""

    reason: str  # the fact; "" for a note that only adds advice
    next: str = ""
    do: str = ""  # an `Advice` if it names a command
    harmless: bool = False  # it is shown, but does not degrade the verdict
    restarts_fix: bool = False  # a restart may fix it, so it is no reason against restarting the members in turn
    # `next` is an action of the monitor, so it is shown only while a majority serves and the monitor may act.
    by_monitor: bool = False
    essential: bool = False  # the operator has to see it, so it is never left out for brevity
    dont: str = ""  # what the operator must not do; given in place of `do`
    is_last_resort: bool = False  # its advice follows that of all other notes
    is_warning: bool = False  # it is harmless today, but will not stay so if it is left alone


@dataclass(frozen=True, slots=True)
class Picture:
    """Everything that was read about the cluster, with the counts and questions that several checks need."""

    sources: Sources
    members: tuple[MemberStatus, ...]  # a row for every known node, whether or not it has joined
    listed: frozenset[str]  # the nodes that any broker lists as members, or else those that the disks remember

    @property
    def total(self) -> int:
        """How many members there should be.

        During a change the configured size may differ from the membership, so only the listed members count then.
        """
        if self.change is not None and self.listed:
            return len(self.listed)
        return max(self.sources.policy.size, len(self.listed))

    @property
    def change(self) -> ChangeNote | None:
        """The planned change, such as a rollout, that is under way."""
        return self.sources.store.change if self.sources.store else None

    @property
    def unfinished_rollout(self) -> str | None:
        """Since when which rollout has been unfinished, by the lease holder's history. None while a change runs."""
        described = self.coordinator.unfinished_rollout if self.coordinator and self.change is None else None
        return shown(described) if described else None

    @property
    def is_adopting(self) -> bool:
        """Whether the cluster is waiting for the operator's consent to its adoption."""
        announced = self.sources.store.announcements if self.sources.store else {}
        return is_pending({**self.sources.reports, **announced}.values())

    @property
    def closed_phase(self) -> str:
        """The phase in which the members admit no application, or "" unless all that tell have such a one."""
        announced = self.sources.store.announcements if self.sources.store else self.sources.reports
        phases = sorted({said.site_phase for said in announced.values()} - {""})
        return "" if SiteRole.SERVING in phases else next(reversed(phases), "")

    @property
    def unconverted(self) -> frozenset[str]:
        """The members that serve without a supervisor, as they may until the cluster is adopted."""
        if self.sources.store is None or not self.is_adopting:
            return frozenset()
        return frozenset(member.node for member in self.members if member.serves and self.said(member.node) is None)

    def is_restarted(self, node: str) -> bool:
        """Tell whether the planned change is restarting this member now."""
        return self.change is not None and self.change.node in (node, short_name(node))

    @property
    def versions(self) -> dict[str, str]:
        """The RabbitMQ version of each listed member that reports one and is not held."""
        members = (member for member in self.members if member.node in self.listed and member.held is None)
        return {member.node: member.version for member in members if member.version}

    @property
    def pending_flags(self) -> frozenset[str] | None:
        """The feature flags that could be enabled now, or None unless all members report the same version."""
        versions = self.versions
        if versions.keys() != self.listed or len(set(versions.values())) != 1:
            return None
        enabled = [
            announced.flags for node in versions if (announced := self.said(node)) and announced.flags is not None
        ]
        return pending_flags(min(versions.values()), frozenset().union(*enabled) if enabled else None)

    @property
    def serving(self) -> int:
        """How many members serve, including any that are drained or refuse logins."""
        return sum(1 for member in self.members if member.serves)

    @property
    def undecided(self) -> int:
        """How many members there are of which it is unknown whether their broker runs."""
        return sum(1 for member in self.members if member.running is None)

    @property
    def needed(self) -> int:
        """How many members make a majority: of those that are listed, or of the expected size while none is."""
        return (len(self.listed) or self.sources.policy.size) // 2 + 1

    @property
    def up(self) -> tuple[str, ...]:
        """The members that are not held, and that serve or have a broker with data that boots or is ready.

        A broker that does not answer its supervisor counts only if it still serves.
        """
        nodes = []
        for member in self.members:
            announced = self.said(member.node)
            is_blank = announced is not None and announced.disk in (DiskKind.BLANK, DiskKind.AMNESIC)
            is_waiting = announced is not None and announced.broker in (BrokerPhase.STARTING, BrokerPhase.READY)
            is_waiting = is_waiting and member.node not in self.unresponsive
            if member.held is None and (member.serves or (is_waiting and not is_blank)):
                nodes.append(member.node)
        return tuple(nodes)

    @property
    def shortfall(self) -> int:
        """How many more members have to be up for a majority. A joiner that nobody lists yet does not count."""
        return self.needed - sum(1 for node in self.up if node in self.listed or not self.listed)

    @property
    def unresponsive(self) -> tuple[str, ...]:
        """The members whose broker has booted, but does not answer its supervisor."""
        announcements = ((member.node, self.said(member.node)) for member in self.members)
        return tuple(node for node, announced in announcements if announced is not None and announced.answers is False)

    @property
    def majority_lost(self) -> bool:
        """Whether a cluster exists and has too few members up, even if those whose state is unknown are counted."""
        return bool(self.listed) and min(self.needed - self.serving, self.shortfall) > self.undecided

    @property
    def alarms(self) -> tuple[str, ...]:
        """The alarms that any broker reports, such as "disk rabbit@a"."""
        views = known_views(self.sources).values()
        return tuple(sorted({shown(alarm, 120) for view in views for alarm in view.alarms}))

    @property
    def links(self) -> LinkFindings:
        """What the members, or a Swarm manager, have found wrong with the links."""
        return merged([*(member.links for member in self.members), LinkFindings(self.sources.overlay.faults)])

    @property
    def is_hampered(self) -> bool:
        """Whether a fault of a link or a host may be keeping clients waiting."""
        findings = self.links
        return findings.has_fault_without(findings.aside)

    @property
    def cut_off(self) -> tuple[str, ...]:
        """The members that reach nothing at all, and so cannot tell what has become of the others."""
        return tuple(member.node for member in self.members if member.links is not None and member.links.is_cut_off)

    def limps(self, node: str) -> bool:
        """Tell whether a fault that the status names explains why this member is silent or absent."""
        findings = self.links
        return node == findings.aside or any(node in fault.nodes for fault in findings.faults)

    @property
    def operation(self) -> Operation | None:
        return self.sources.store.operation if self.sources.store else None

    @property
    def operation_left_seconds(self) -> float:
        """The time from now until the deadline of the current operation."""
        store = self.sources.store
        return max(0.0, store.operation_left_seconds - self.sources.store_age_seconds) if store else 0.0

    def said(self, node: str) -> Announcement | None:
        """Return the announcement of this member's supervisor. A direct answer outranks the copy in Redis."""
        store = self.sources.store
        return self.sources.reports.get(node) or (store.announcements.get(node) if store else None)

    def lost_seconds(self, node: str) -> float | None:
        """Return how long this member has been absent, or None if that is unknown.

        The history may only know of an earlier absence. So this also compares the member's last write to Redis with the
        newest write of a live member, and takes the shorter time.
        """
        store = self.sources.store
        recorded = self.sources.past.lost_seconds.get(node)
        if store is None or node not in store.written:
            return recorded
        ages = [] if recorded is None or node in store.members else [recorded]
        newest_write = max((at for other, at in store.written.items() if other in store.announcements), default=None)
        if newest_write is not None and node not in store.announcements:
            ages.append(max(0.0, newest_write - store.written[node]))
        return min(ages, default=None)

    def is_overdue(self, node: str) -> bool:
        """Tell whether this member's supervisor has been away for longer than a restart takes."""
        return self.said(node) is None and (self.lost_seconds(node) or 0.0) >= LASTING_SECONDS

    def may_be_gone(self, node: str) -> bool:
        """Tell whether the advice may mention giving this member up.

        It may not while the absence is recent, or a restart or a failed start explains it. An absence of unknown length
        does not count as recent.
        """
        seconds = self.lost_seconds(node)
        if self.is_restarted(node):
            return False
        return self.failure(node) is None and (seconds is None or seconds >= LASTING_SECONDS)

    def failure(self, node: str) -> tuple[float, str] | None:
        """Return the age and cause of the failure of this member's supervisor, unless it has been started again."""
        past = self.sources.past
        return None if node in past.retrying else past.failed.get(node)

    def is_wiped(self, node: str) -> bool:
        """Tell whether this member is present without the data that the cluster expects, and is not merely joining."""
        announced = self.said(node)
        store = self.sources.store
        if announced is None or announced.broker is not BrokerPhase.DOWN:
            return False
        committed_id = store.record.cluster_id if store and store.record else None
        is_joining = announced.cluster_id is not None and announced.cluster_id == committed_id
        is_listed = any(node in view.members for other, view in known_views(self.sources).items() if other != node)
        return announced.disk is DiskKind.AMNESIC or (announced.disk is DiskKind.BLANK and is_listed and not is_joining)

    def is_replaced(self, node: str) -> bool:
        """Tell whether the current operation is replacing this member."""
        operation = self.operation
        return operation is not None and operation.kind is OperationKind.REPLACE and name(operation.subject) == node

    @property
    def coordinator(self) -> Announcement | None:
        """The announcement of the lease holder, which carries the results of the queue inspection."""
        store = self.sources.store
        return store.announcements.get(store.lease.node) if store is not None and store.lease is not None else None

    @property
    def progress(self) -> tuple[WorkProgress, ...]:
        """The long boots, and the copies to members that are not known to be down."""
        down = {member.node for member in self.members if member.running is False}
        announcements = filter(None, (self.said(member.node) for member in self.members))
        progress = (work for announced in announcements for work in announced.progress)
        return without_duplicates(work for work in progress if work.kind != COPY or work.node not in down)

    @property
    def single_copies(self) -> SingleCopies | None:
        """The durable queues that have only one copy. This is None before the first inspection."""
        return self.coordinator.single_copies if self.coordinator is not None else None

    @property
    def plugin_data(self) -> PluginData | None:
        """What the inspection found out about the data of plugins. This is None whenever `single_copies` is."""
        return self.coordinator.plugin_data if self.coordinator is not None else None

    @property
    def inspected_seconds(self) -> float | None:
        """The age of the last queue inspection, or None if none is announced."""
        announced_age = self.coordinator.inspected_seconds if self.coordinator is not None else None
        return None if announced_age is None else announced_age + self.sources.store_age_seconds

    @property
    def is_fully_replicated(self) -> bool | None:
        """Whether all replicas were seen caught up while the present supervisors ran. None without a lease holder."""
        store = self.sources.store
        if store is None or self.coordinator is None:
            return None
        return {announced.instance for announced in store.announcements.values()} <= self.coordinator.whole

    @property
    def cluster_kind(self) -> ClusterKind:
        """What runs the members: the demo, Swarm or plain hosts. The advice depends on it."""
        announcements = self.sources.store.announcements if self.sources.store else {}
        return cluster_kind_of(
            *((node, announced.host) for node, announced in (*self.sources.reports.items(), *announcements.items())),
            is_plain_container=self.sources.is_plain_container,
        )

    @property
    def hosting(self) -> Hosting:
        """What runs the members, as the reader knows it even without Redis."""
        return self.sources.operator_shell.hosting

    @property
    def has_up(self) -> bool:
        """Whether the advice may name `up` and `scale`."""
        return self.cluster_kind is not ClusterKind.HOSTS if self.hosting is Hosting.UNKNOWN else self.hosting.has_up

    def quoted(self, text: str) -> str:
        """Make a member's error text safe to show, and rewrite the commands in it for the operator's shell."""
        return from_member(in_full(text), self.sources.operator_shell)

    def place(self, node: str) -> str:
        """Return a suffix such as ` (host manager2)` for a member's name, or "" if its host is unknown.

        That is the host on which its supervisor runs, or else the one on which its good disk was last seen.
        """
        announced = self.said(node)
        store = self.sources.store
        announcements = [*self.sources.reports.values(), *(store.announcements if store else {}).values()]
        last_hosts = dict(pair.split(" ", 1) for peer in announcements for pair in peer.hosts if " " in pair)
        host = (announced.host if announced else None) or last_hosts.get(node)
        return f" (host {shown(host_name(host), 60)})" if host else ""


def picture_of(sources: Sources) -> Picture:
    """Build the picture of the cluster. If no broker answers, the members are those that the disks remember."""
    listed: frozenset[str] = frozenset()
    for view in known_views(sources).values():
        listed |= view.members
    announcements = list(sources.store.announcements.values()) if sources.store is not None else []
    if listed:  # A broker that an unfinished recovery has left alone also announces the members of its disk.
        remembering = [said for said in announcements if said.view is not None and said.view.members < said.listed]
    else:  # The disk of an unfinished join may only list the node itself.
        remembering = [said for said in announcements if said.has_identity] or announcements
    listed = listed.union(*(said.listed for said in remembering))
    return Picture(sources, describe_members(sources), listed)
