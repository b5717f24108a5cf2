"""What a member announces, what it keeps on its disk about the others, and whom it asks directly."""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core import upkeep as u
from rmqcluster.cluster.core.adoption import consent_heard
from rmqcluster.cluster.core.generations import memory
from rmqcluster.cluster.core.hosts import own_address
from rmqcluster.cluster.core.mnesia import has_blank_disk, missed_by, missed_now
from rmqcluster.cluster.core.model import (
    Announcement,
    BrokerPhase,
    Decision,
    DiskKind,
    Marker,
    Observation,
    Purpose,
    Stage,
    View,
)
from rmqcluster.cluster.core.operations import JOINS, Operation, OperationKind
from rmqcluster.cluster.core.queues.single_copies import OnlyCopies, only_on
from rmqcluster.cluster.core.records import DAMAGED, DISK_FAILED, FROZEN, NO_MAJORITY, STOPPING, Heartbeat, Identity
from rmqcluster.cluster.core.remarks import Blocker, BlockerKind, Code, QueueNote
from rmqcluster.cluster.rules.frozen import seconds_until_restart
from rmqcluster.cluster.rules.lost_disks import founded_under_known_name
from rmqcluster.cluster.rules.monitor_operations import cannot_act
from rmqcluster.cluster.rules.recovery import lost, recovered_already, recovering
from rmqcluster.cluster.rules.shared import (
    broker_down,
    broker_ready,
    broker_starting,
    foreign,
    forgotten,
    has_member_data,
)

AGE_STEP_SECONDS = 10
Pairs = tuple[tuple[str, str], ...]
Held = tuple[Operation, float]  # an operation, and when it is overdue
STALLED_SECONDS = 60.0
EXPLAINED = (STOPPING, NO_MAJORITY, DAMAGED, DISK_FAILED, "twin")  # states for which the status has its own advice
_KNOWN_OPERATIONS = frozenset(kind.value for kind in OperationKind)


def announcement(
    o: Observation, decision: Decision, identity: Identity, notes: tuple[QueueNote, ...], trouble: str
) -> Announcement:
    """`notes` are the results of the last queue inspection, which only the lease holder announces."""
    marker, coordinator = o.disk.marker, u.holds_lease(o)
    wiped = u.wiped(o) if coordinator else ()
    return Announcement(
        node=o.me,
        instance=o.instance,
        disk=announced_disk(o),
        broker=o.broker.phase,
        cluster_id=announced_id(o),
        host=o.host,
        version=o.broker.version,
        mutual=e.membership_confirmed(o),
        view=o.view,
        listed=o.view.members if o.view is not None else frozenset(marker.members if marker else ()),
        epoch_high=o.disk.epoch_high,
        management=identity.management,
        http=identity.http,
        state=decision.state,
        held=decision.held,
        wanted=o.wanted_stamp,
        stamp=o.broker.stamp,
        origin=identity.origin,
        covers=o.broker.covers,
        missed=missed_by(o)[o.me],
        drained=o.drained,
        notes=notes if coordinator else (),
        inspected_seconds=inspected_seconds(o),
        hosts=tuple(f"{node} {host}" for node, host in marker.hosts) if marker else (),
        trouble=trouble,
        crash_loop=_is_crash_loop(o, decision),
        cannot_boot=_cannot_boot(o, decision),
        damage=o.disk.damage.evidence if o.disk.damage is not None else "",
        accepted_damage=u.has_accepted_damage(o),
        disk_health=o.disk_health,
        findings=_findings(o, wiped) if coordinator else (),
        only_copies=_only_copies(o, wiped) if coordinator else (),
        whole=fully_replicated_with(o),
        generation=o.disk.generation,
        generations=marker.generations if marker else (),
        size=o.policy.size,
        restart_seconds=_in_steps(seconds_until_restart(o)),
        flags=o.disk.flags,
        operations=_KNOWN_OPERATIONS,
        adopting=o.disk.adopting,
        answers=_answers(o),
        seen_cluster_id=None if o.disk.kind is DiskKind.DATA else o.seen_cluster_id,
    )


def with_standing_blockers(o: Observation, said: Announcement, before: Announcement) -> Announcement:
    """A blocker stands until an inspection lifts it. Otherwise its member's hold would lapse after each operation."""
    if not said.findings or u.is_current(o):
        return said
    standing = {blocker.node: blocker for blocker in before.findings if blocker.kind.holds}
    if operation := e.operation(o):
        standing.pop(operation.subject, None)
    return replace(said, findings=tuple(standing.get(blocker.node, blocker) for blocker in said.findings))


def _findings(o: Observation, wiped: Sequence[str]) -> tuple[Blocker, ...]:
    """A damaged member that does not offer itself for a rebuild has to know too whether queues need its disk."""
    held = (node for node, said in e.others(o).items() if said.damage and said.cannot_boot)
    blockers = {node: u.needed_disk(o, node) for node in held}
    blockers |= {node: u.replacement_blocker(o, node) for node in wiped}
    return tuple(blockers[node] or Blocker(node, kind=BlockerKind.NOTHING) for node in sorted(blockers))


def _only_copies(o: Observation, wiped: Iterable[str]) -> tuple[OnlyCopies, ...]:
    if o.queues is None or not u.is_current(o):
        return ()
    unbootable = (node for node, said in e.others(o).items() if said.cannot_boot)
    return tuple(only_on(o.queues, node) for node in sorted({*wiped, *unbootable}))


def _answers(o: Observation) -> bool | None:
    if o.view is not None:
        return True
    return False if o.probe_failed and o.broker.phase is BrokerPhase.READY else None


def announced_disk(o: Observation) -> DiskKind:
    """What I announce about my disk: a founding under a name that the members list counts as blank, to be replaced."""
    return DiskKind.BLANK if broker_down(o) and founded_under_known_name(o) else o.disk.kind


def announced_id(o: Observation) -> str | None:
    """The cluster id that others may take for committed: an old copy of a joiner's disk proves no commit."""
    return None if o.disk.went_back and e.stage(o) is not Stage.MEMBER else o.disk.cluster_id


def inspected_seconds(o: Observation) -> int | None:
    return _in_steps(o.now - o.queues_at) if u.holds_lease(o) and o.queues_at > 0 else None


def _in_steps(seconds: float | None) -> int | None:
    """In steps, as each change is a write; rounded up, so that nothing seems newer or nearer than it is."""
    return None if seconds is None else AGE_STEP_SECONDS * math.ceil(seconds / AGE_STEP_SECONDS)


def fully_replicated_with(o: Observation) -> frozenset[str]:
    """The instances with which the last inspection found all queues fully replicated; none if a member is missing."""
    complete = o.view is not None and o.view.members <= o.view.running
    if o.store is None or not u.holds_lease(o) or not complete or not u.is_fully_replicated(o):
        return frozenset()
    if u.withholds_redundancy(o):
        return frozenset()
    return frozenset(instance for _, instance in u.serving(o.store))


def _is_crash_loop(o: Observation, decision: Decision) -> bool:
    return decision.state not in (FROZEN, DISK_FAILED) and o.disk.damage is None and len(o.broker.exits) > 1


def _cannot_boot(o: Observation, decision: Decision) -> bool:
    is_down_for_good = o.disk.damage is not None or _is_crash_loop(o, decision) or (broker_down(o) and foreign(o))
    return is_down_for_good and has_member_data(o) and not broker_ready(o)


def troubles(o: Observation, decision: Decision, known: Iterable[str]) -> str:
    """What keeps this member from working, including repeated failures and waits that have a known fix."""
    found, ends = [*known], o.broker.exits
    if decision.state == FROZEN:
        found.append(decision.reason)
    elif _is_crash_loop(o, decision):
        found.append(f"its broker exited {len(ends)} times, last: {ends[-1].reason}")
    elif decision.code is Code.FIXABLE and o.store is not None:
        found.append(decision.reason)
    else:
        found.append(stall(o, decision))
    return "; ".join(text for text in found if text)


def heartbeat(o: Observation, said: Announcement, held: Held | None) -> Heartbeat:
    """What the next write to Redis keeps alive besides the announcement."""
    founding = e.stage(o) is Stage.FOUNDING or o.disk.kind in (DiskKind.BLANK, DiskKind.UNCOMMITTED)
    operation, overdue_at = held if held is not None and held[1] > o.now else (None, o.now)
    keep_claim = founding and o.stop_asked_at is None
    return Heartbeat(said, e.registers(o), not cannot_act(o), keep_claim, operation, overdue_at - o.now)


def held_operation(o: Observation, before: Held | None, left_open: str) -> Held | None:
    """The operation that I carry out, left open or am joining under."""
    mine, starting = e.operation_on_me(o, *JOINS), o.broker.phase is BrokerPhase.STARTING
    if mine is not None and o.store is not None and starting:
        return mine, o.store.at + o.store.operation_left_seconds
    if before is None or o.busy is not None or before[0].id == left_open:
        return before
    boots_for_it = starting and before[0].subject == o.me and before[0].kind in (*JOINS, OperationKind.RECOVER)
    return before if boots_for_it else None


# What is kept on the disk


def marker_due(o: Observation) -> Marker | None:
    """My marker, with the members that my broker lists and their addresses, for use while Redis is away or empty."""
    marker = o.disk.marker
    if marker is None:
        return None
    # Not before the boot: after one that failed, the previous version has to be able to open the disk again.
    version = o.broker.version if o.broker.phase is BrokerPhase.READY else marker.version
    fresh = replace(marker, generations=memory(o), version=version, adopting=marker.adopting and not consent_heard(o))
    if o.view is None or (marker.stage is Stage.MEMBER and e.membership_confirmed(o) is not True):
        return fresh
    return replace(
        fresh,
        members=tuple(sorted(o.view.members)),
        peers=_addresses(o.view, marker.peers, {n: a.management for n, a in e.others(o).items()}),
        supervisors=_addresses(o.view, marker.supervisors, {n: a.http for n, a in e.others(o).items()}),
        hosts=_hosts(o, o.view, marker),
        missed=missed_now(o.view, marker.missed),
    )


def _addresses(view: View, known: Pairs, said: Mapping[str, str | None]) -> Pairs:
    """Addresses of the listed members: announced now, else last known."""
    found = dict(known) | {node: address for node, address in said.items() if address}
    addresses = ((node, own_address(node, found.get(node))) for node in view.members)
    return tuple(sorted((node, address) for node, address in addresses if address))


def _hosts(o: Observation, view: View, marker: Marker) -> Pairs:
    """The host where each member's good disk was last seen, as announced by proven members only."""
    seen = dict(marker.hosts)
    if o.host is not None and marker.stage is Stage.MEMBER:
        seen[o.me] = o.host
    seen |= {n: a.host for n, a in e.others(o).items() if a.host and a.mutual and a.disk is DiskKind.DATA}
    return tuple(sorted((n, host) for n, host in seen.items() if n in view.members))


# Who is asked directly: node -> address


def brokers_to_ask(o: Observation) -> dict[str, str]:
    """The peers' brokers, while Redis does not report whom they list, or may be wrong."""
    silent = o.store is None or bool(o.store.strangers) or e.membership_confirmed(o) is not True
    doubted = broker_starting(o) and has_member_data(o) and (forgotten(o) or foreign(o))
    wanted = doubted or (o.broker.phase is BrokerPhase.READY and silent)
    if o.disk.adopting:
        return _by_command(o) if doubted or o.broker.phase is BrokerPhase.READY else {}
    peers = _others(o, o.disk.marker.peers if o.disk.marker is not None and wanted else ())
    # A booting broker opens its management port before it can list the members, and logs a crash when it is asked to.
    booting = {node for node, said in e.others(o).items() if said.broker is BrokerPhase.STARTING}
    return {node: address for node, address in peers.items() if node not in booting}


def _by_command(o: Observation) -> dict[str, str]:
    """Before consent the supervisors have no account, so no address is of use. Unconverted peers are always asked."""
    listed = o.view.running if o.view is not None else frozenset(o.disk.marker.members if o.disk.marker else ())
    told = {node for node, said in e.others(o).items() if said.view is not None and o.me in said.view.running}
    return dict.fromkeys(sorted(listed - told - {o.me}), "")


def disks_to_ask(o: Observation) -> dict[str, str]:
    """The peers' supervisors, while Redis does not report how new my disk was."""
    wanted = o.store is None or o.disk.went_back
    return _others(o, o.disk.marker.supervisors if o.disk.marker is not None and wanted else ())


def _others(o: Observation, known: Pairs) -> dict[str, str]:
    return {node: address for node, address in known if node != o.me}


def lost_to_ask(o: Observation, http: str | None) -> dict[str, tuple[str, ...]]:
    """Addresses of the members that an operator gave up, to check that they are dead. `http` is my own."""
    asking = recovering(o) and not recovered_already(o)
    return {node: _addresses_of_lost(o, node, http) for node in sorted(lost(o))} if asking else {}


def _addresses_of_lost(o: Observation, node: str, http: str | None) -> tuple[str, ...]:
    """The management API of a lost member; its supervisor, unless that has a blank disk."""
    marker = o.disk.marker
    usual = f"{node.partition('@')[2]}:{(http or '').rpartition(':')[2]}"
    supervisor = dict(marker.supervisors if marker else ()).get(node, usual)
    management = dict(marker.peers if marker else ()).get(node)
    found = (management, None if has_blank_disk(o, node) else supervisor)
    return tuple(where for where in found if where and where != http)


def needs_provisioning_state(o: Observation) -> bool:
    """A member that provisions or adopts has to know what is provisioned; a founder asks early, since clients wait."""
    founds = o.broker.purpose is Purpose.FOUND and (o.store is None or o.store.lease is None)
    return o.broker.phase is BrokerPhase.READY and (founds or u.holds_lease(o) or o.disk.marker is None)


def stall(o: Observation, decision: Decision) -> str:
    """What this member has been waiting for since its broker last changed phase; "" while that is recent."""
    if decision.held is not None or decision.state in EXPLAINED or e.registers(o):
        return ""
    if o.broker.phase is BrokerPhase.DOWN and e.operation(o) is not None:
        return ""  # it waits for its turn, and an operation has a deadline
    is_long = o.waited(max(o.started_at, o.broker.since), STALLED_SECONDS)
    what = "not registered" if o.broker.phase is BrokerPhase.READY else "not ready after more than a minute"
    return f"{what}: {decision.reason}" if is_long else ""
