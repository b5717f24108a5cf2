"""What a member announces in Redis, what it records on its disk about the others, and whom it asks directly.

The agent calls these functions in every tick. Unlike its neighbours, this file has no numbered rules.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from rmqcluster import __version__
from rmqcluster.cluster.core import evidence, limping, renewal, upkeep
from rmqcluster.cluster.core.adoption import consent_heard
from rmqcluster.cluster.core.generations import memory
from rmqcluster.cluster.core.hosts import own_address
from rmqcluster.cluster.core.mnesia import announced_missed, has_blank_disk, missed_now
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
from rmqcluster.cluster.core.operations import JOINS, Operation, OperationKind, deadline_seconds
from rmqcluster.cluster.core.queues.single_copies import OnlyCopies, only_on
from rmqcluster.cluster.core.records import (
    DAMAGED,
    DISK_FAILED,
    FROZEN,
    NO_MAJORITY,
    SET_ASIDE,
    STOPPING,
    Heartbeat,
    Identity,
)
from rmqcluster.cluster.core.remarks import Blocker, BlockerKind, Code, QueueNote
from rmqcluster.cluster.rules.frozen import seconds_until_restart
from rmqcluster.cluster.rules.lost_disks import founded_under_known_name, holds_nothing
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

AGE_STEP_SECONDS = 10  # announced durations are rounded up to a multiple of this
Pairs = tuple[tuple[str, str], ...]  # node names, each with an address or a host
Held = tuple[Operation, float]  # an operation whose record this member keeps alive, and the time of its deadline
STALLED_SECONDS = 60.0  # a member that has not registered after this long reports what it waits for
# The states for which the status has its own advice.
EXPLAINED = (STOPPING, NO_MAJORITY, DAMAGED, DISK_FAILED, SET_ASIDE, "twin")
_KNOWN_OPERATIONS = frozenset(kind.value for kind in OperationKind)


def announcement(
    o: Observation, decision: Decision, identity: Identity, notes: tuple[QueueNote, ...], trouble: str
) -> Announcement:
    """Build this member's announcement from its observation and its decision.

    `notes` are the results of the last queue inspection, which only the lease holder announces.
    """
    marker = o.disk.marker
    holds_lease = upkeep.holds_lease(o)
    wiped = upkeep.wiped(o) if holds_lease else ()
    recorded_members = frozenset(marker.members if marker else ())
    return Announcement(
        node=o.me,
        instance=o.instance,
        disk=announced_disk(o),
        broker=o.broker.phase,
        cluster_id=announced_id(o),
        host=o.host,
        version=o.broker.version,
        mutual=evidence.membership_confirmed(o),
        view=o.view,
        listed=recorded_members if o.view is None or _is_half_recovered(o) else o.view.members,
        epoch_high=o.disk.epoch_high,
        management=identity.management,
        http=identity.http,
        notifies=identity.notifies,
        accepted_rabbitmq=o.policy.accepted_rabbitmq,
        state=decision.state,
        held=decision.held,
        wanted=o.wanted_stamp,
        stamp="" if o.was_unprovisioned else o.broker.stamp,
        origin=identity.origin,
        applications=identity.applications,
        covers=o.broker.covers,
        missed=announced_missed(o),
        drained=o.drained,
        notes=notes if holds_lease else (),
        inspected_seconds=inspected_seconds(o),
        hosts=tuple(f"{node} {host}" for node, host in marker.hosts) if marker else (),
        trouble=trouble,
        crash_loop=_is_crash_loop(o, decision),
        cannot_boot=_cannot_boot(o, decision),
        damage=o.disk.damage.evidence if o.disk.damage is not None else "",
        accepted_damage=upkeep.has_accepted_damage(o),
        was_killed_before=o.broker.was_killed_before,
        disk_health=o.disk_health,
        findings=_findings(o, wiped) if holds_lease else (),
        only_copies=_only_copies(o, wiped) if holds_lease else (),
        whole=fully_replicated_with(o),
        generation=o.disk.generation,
        generations=marker.generations if marker else (),
        size=o.policy.size,
        restart_seconds=_in_steps(seconds_until_restart(o)),
        flags=o.disk.flags,
        operations=_KNOWN_OPERATIONS,
        release=__version__,
        adopting=o.disk.adopting,
        answers=_answers(o),
        seen_cluster_id=None if o.disk.kind is DiskKind.DATA else o.seen_cluster_id,
        links=limping.findings(o),
        reaches=o.links.reports[o.me].reaches if o.me in o.links.reports else None,
        progress=() if o.broker.boot is None else (o.broker.boot,),
    )


def with_standing_blockers(o: Observation, said: Announcement, before: Announcement) -> Announcement:
    """Return the new announcement `said`, but keep the blockers from `before` for which a member is held.

    Such a blocker stands until a current queue inspection lifts it, or until an operation concerns its member.
    Otherwise the member's hold would lapse after each operation.
    """
    if not said.findings or upkeep.is_current(o):
        return said
    standing = {blocker.node: blocker for blocker in before.findings if blocker.kind.holds}
    if operation := evidence.operation(o):
        standing.pop(operation.subject, None)
    return replace(said, findings=tuple(standing.get(blocker.node, blocker) for blocker in said.findings))


def _findings(o: Observation, wiped: Sequence[str]) -> tuple[Blocker, ...]:
    """Return what blocks the replacement of each wiped or damaged member, with the kind NOTHING if nothing does.

    A damaged member that does not offer itself for a rebuild is included, because it too has to know whether queues
    need its disk.
    """
    blockers = {node: upkeep.needed_disk(o, node) for node in upkeep.damaged(o)}
    blockers |= {node: upkeep.replacement_blocker(o, node) for node in wiped}
    return tuple(blockers[node] or Blocker(node, kind=BlockerKind.NOTHING) for node in sorted(blockers))


def _only_copies(o: Observation, wiped: Iterable[str]) -> tuple[OnlyCopies, ...]:
    """Return, for each member that is wiped or cannot boot, what has its only copy on that member's disk."""
    if o.queues is None or not upkeep.is_current(o):
        return ()
    unbootable = (node for node, peer in evidence.others(o).items() if peer.cannot_boot)
    return tuple(only_on(o.queues, node) for node in sorted({*wiped, *unbootable}))


def _answers(o: Observation) -> bool | None:
    """Tell whether this member's broker answers its supervisor, or return None if that is unknown."""
    if o.view is not None:
        return True
    return False if o.probe_failed and o.broker.phase is BrokerPhase.READY else None


def _is_half_recovered(o: Observation) -> bool:
    """Tell whether this member's broker is alone without being proven so, and no other member serves.

    A `recover` that ended after its broker had dropped the others leaves it so. The members on its disk then still
    count, so that the operator can give them up by repeating the command.
    """
    is_member = o.disk.kind is DiskKind.DATA and o.disk.marker is not None and o.me in o.disk.marker.members
    is_left_alone = evidence.stands_alone(o) and evidence.membership_confirmed(o) is False
    return is_member and is_left_alone and not any(peer.mutual for peer in evidence.others(o).values())


def announced_disk(o: Observation) -> DiskKind:
    """Return the kind of disk that this member announces.

    An unfinished founding under a name that an existing cluster lists is announced as blank, so that it gets replaced.
    So is the data of a joiner that has strayed, so that nobody waits for it to complete a majority.
    """
    return DiskKind.BLANK if broker_down(o) and (holds_nothing(o) or founded_under_known_name(o)) else o.disk.kind


def announced_id(o: Observation) -> str | None:
    """Return the cluster id that this member announces, which others may take as proof of a commit.

    An old copy of a founder's or joiner's disk proves no commit, so it announces no id.
    """
    return None if o.disk.went_back and evidence.stage(o) is not Stage.MEMBER else o.disk.cluster_id


def inspected_seconds(o: Observation) -> int | None:
    """Return the age of the last queue inspection, or None unless this member holds the lease and has made one."""
    return _in_steps(o.now - o.queues_at) if upkeep.holds_lease(o) and o.queues_at > 0 else None


def _in_steps(seconds: float | None) -> int | None:
    """Round a duration up to a multiple of `AGE_STEP_SECONDS`.

    Coarse steps save writes, because each change of an announcement is one. Rounding up keeps an event from seeming
    more recent or more imminent than it is.
    """
    return None if seconds is None else AGE_STEP_SECONDS * math.ceil(seconds / AGE_STEP_SECONDS)


def fully_replicated_with(o: Observation) -> frozenset[str]:
    """Return the instance ids of the serving supervisors, if the last inspection found all queues fully replicated.

    The set is empty if it did not, if a member is missing, if a replica that is needed for redundancy is withheld, or
    if this member does not hold the lease.
    """
    all_run = o.view is not None and o.view.members <= o.view.running
    if o.store is None or not upkeep.holds_lease(o) or not all_run or not upkeep.is_fully_replicated(o):
        return frozenset()
    if upkeep.withholds_redundancy(o):
        return frozenset()
    return frozenset(instance for _, instance in upkeep.serving(o.store))


def _is_crash_loop(o: Observation, decision: Decision) -> bool:
    """Tell whether the broker has exited repeatedly, and neither a freeze, a failed disk nor damage explains it."""
    return decision.state not in (FROZEN, DISK_FAILED) and o.disk.damage is None and len(o.broker.exits) > 1


def _cannot_boot(o: Observation, decision: Decision) -> bool:
    """Tell whether this disk has a member's data, but is damaged or foreign, or its broker keeps crashing."""
    is_down_for_good = o.disk.damage is not None or _is_crash_loop(o, decision) or (broker_down(o) and foreign(o))
    return is_down_for_good and has_member_data(o) and not broker_ready(o)


def troubles(o: Observation, decision: Decision, known: Iterable[str]) -> str:
    """Describe what keeps this member from working, or return "" if nothing does.

    `known` are the problems that the caller has found. To these it adds a frozen broker, repeated exits, a wait that
    the operator can end, or any long wait.
    """
    problems = [*known]
    exits = o.broker.exits
    if decision.state == FROZEN:
        problems.append(decision.reason)
    elif _is_crash_loop(o, decision):
        problems.append(f"its broker exited {len(exits)} times, last: {exits[-1].reason}")
    elif decision.code is Code.FIXABLE and o.store is not None:
        problems.append(decision.reason)
    else:
        problems.append(stall(o, decision))
    return "; ".join(text for text in problems if text)


def heartbeat(o: Observation, said: Announcement, held: Held | None) -> Heartbeat:
    """Build the next write to Redis: the announcement `said`, and what is kept alive with it.

    That may be this member's registration, its lease, its founding claim, and the record of an operation. The
    record of the one that is `held` is also restored if Redis has lost it.
    """
    may_found = evidence.stage(o) is Stage.FOUNDING or o.disk.kind in (DiskKind.BLANK, DiskKind.UNCOMMITTED)
    operation, overdue_at = held if held is not None and held[1] > o.now else (None, o.now)
    keep_claim = may_found and o.stop_asked_at is None
    renewed = renewal.to_renew(o, held[0] if held is not None else None, is_held=said.held is not None)
    return Heartbeat(
        said,
        evidence.registers(o),
        not cannot_act(o),
        keep_claim,
        operation,
        overdue_at - o.now,
        renews=renewed.id if renewed is not None else "",
    )


def held_operation(o: Observation, before: Held | None, left_open: str = "") -> Held | None:
    """Return the operation whose record this member would restore, with its deadline, or None.

    That is an operation which it is carrying out, which it has left open (`left_open` is its id), or for which its
    broker boots or stops. `before` is what it held until now.
    """
    own_join = evidence.operation_on_me(o, *JOINS)
    is_starting = o.broker.phase is BrokerPhase.STARTING
    if own_join is not None and o.store is not None and is_starting:
        # A changed heartbeat is written at once, so it must not have what its own renewal changes.
        unrenewed = replace(own_join, seconds=deadline_seconds(own_join.kind, o.policy), renewals=0)
        return unrenewed, o.store.at + o.store.operation_left_seconds
    if before is None:
        return None
    if o.operation_watch is not None and o.operation_watch.record.id == before[0].id:
        before = (before[0], o.operation_watch.expires_at)
    if o.busy is not None or before[0].id == left_open:
        return before
    boots_for_it = is_starting and before[0].subject == o.me and before[0].kind in (*JOINS, OperationKind.RECOVER)
    stops_for_it = before[0].kind is OperationKind.STOP and (o.stop_prepared or o.stop_signalled)
    return before if boots_for_it or stops_for_it else None


# What this member records on its disk


def marker_due(o: Observation) -> Marker | None:
    """Return the marker as it should be now, or None if the disk has none.

    It records the members that the broker lists, and their addresses, for use while Redis is unreachable or empty. Once
    this node is a member, those are updated only while its membership is confirmed. The generations, RabbitMQ's
    version, the evidence of damage and the consent to an adoption are updated regardless.
    """
    marker = o.disk.marker
    if marker is None:
        return None
    # Record the version only after a boot: if that fails, the previous version must still be able to open the
    # disk.
    version = o.broker.version if o.broker.phase is BrokerPhase.READY else marker.version
    adopting = marker.adopting and not consent_heard(o)
    updated = replace(marker, generations=memory(o), version=version, adopting=adopting, damage=_damage(o, marker))
    is_confirmed = evidence.membership_confirmed(o) is True
    if o.view is None or (marker.stage is Stage.MEMBER and not is_confirmed):
        return updated
    return replace(
        updated,
        members=tuple(sorted(o.view.members)),
        peers=_addresses(o.view, marker.peers, {node: peer.management for node, peer in evidence.others(o).items()}),
        supervisors=_addresses(
            o.view, marker.supervisors, {node: peer.http for node, peer in evidence.others(o).items()}
        ),
        hosts=_hosts(o, o.view, marker),
        missed=missed_now(o.view, marker.missed, is_confirmed=is_confirmed),
    )


def _damage(o: Observation, marker: Marker) -> str:
    """Return the damage on which boots have failed, which is kept until one succeeds.

    A loss that the check of the files finds needs no record, because the next check finds it again.
    """
    if o.disk.damage is not None and o.files is not None and not o.files.loss:
        return o.disk.damage.evidence
    return "" if o.broker.phase is BrokerPhase.READY else marker.damage


def _addresses(view: View, recorded: Pairs, announced: Mapping[str, str | None]) -> Pairs:
    """Return the address of each member that `view` lists: the announced one, or else the last recorded one."""
    by_node = dict(recorded) | {node: address for node, address in announced.items() if address}
    addresses = ((node, own_address(node, by_node.get(node))) for node in view.members)
    return tuple(sorted((node, address) for node, address in addresses if address))


def _hosts(o: Observation, view: View, marker: Marker) -> Pairs:
    """Return the host on which each member's good disk was last seen. Only confirmed members are believed."""
    hosts = dict(marker.hosts)
    if o.host is not None and marker.stage is Stage.MEMBER:
        hosts[o.me] = o.host
    hosts |= {
        node: peer.host
        for node, peer in evidence.others(o).items()
        if peer.host and peer.mutual and peer.disk is DiskKind.DATA
    }
    return tuple(sorted((node, host) for node, host in hosts.items() if node in view.members))


# Whom this member asks directly. These functions return addresses by node name.


def brokers_to_ask(o: Observation) -> dict[str, str]:
    """Return the management addresses of the peers' brokers that should be asked whom they list.

    They are asked while this broker is ready, if Redis is unreadable, has announcements without our signature, or the
    membership is not confirmed. They are also asked during a boot while Redis says that this member is forgotten or
    foreign, which may be wrong. While an adoption is pending, `_by_command` chooses the peers instead.
    """
    is_unconfirmed = o.store is None or bool(o.store.strangers) or evidence.membership_confirmed(o) is not True
    is_doubted = broker_starting(o) and has_member_data(o) and (forgotten(o) or foreign(o))
    should_ask = is_doubted or (o.broker.phase is BrokerPhase.READY and is_unconfirmed)
    if o.disk.adopting:
        return _by_command(o) if is_doubted or o.broker.phase is BrokerPhase.READY else {}
    peers = _others(o, o.disk.marker.peers if o.disk.marker is not None and should_ask else ())
    # A booting broker opens its management port before it can list the members, and logs a crash when it is asked to.
    booting = {node for node, peer in evidence.others(o).items() if peer.broker is BrokerPhase.STARTING}
    return {node: address for node, address in peers.items() if node not in booting}


def _by_command(o: Observation) -> dict[str, str]:
    """Return the peers to ask while the adoption is pending, each with an empty address.

    The supervisors have no account for the management API yet, so they ask with a command. A peer is left out if it
    announces that it sees this node running. One without a supervisor is therefore always asked.
    """
    recorded_members = frozenset(o.disk.marker.members if o.disk.marker else ())
    members = o.view.running if o.view is not None else recorded_members
    see_this_node = {
        node for node, peer in evidence.others(o).items() if peer.view is not None and o.me in peer.view.running
    }
    return dict.fromkeys(sorted(members - see_this_node - {o.me}), "")


def disks_to_ask(o: Observation) -> dict[str, str]:
    """Return the addresses of the peers' supervisors that should be asked which generation of this disk they know.

    They are asked while Redis is unreachable, and while this disk seems to be an old copy.
    """
    should_ask = o.store is None or o.disk.went_back
    return _others(o, o.disk.marker.supervisors if o.disk.marker is not None and should_ask else ())


def _others(o: Observation, addresses: Pairs) -> dict[str, str]:
    """Return the addresses by node name, without this member's own."""
    return {node: address for node, address in addresses if node != o.me}


def lost_to_ask(o: Observation, http: str | None) -> dict[str, tuple[str, ...]]:
    """Return the addresses of the members that the operator has named as lost, to check that they really are dead.

    The result is empty unless `recover` is under way on this member. `http` is this supervisor's own address.
    """
    should_ask = recovering(o) and not recovered_already(o)
    return {node: _addresses_of_lost(o, node, http) for node in sorted(lost(o))} if should_ask else {}


def _addresses_of_lost(o: Observation, node: str, http: str | None) -> tuple[str, ...]:
    """Return the addresses of a lost member's management API and of its supervisor.

    The supervisor is left out if it announces a blank disk, since it may then answer although the member's data is
    lost.
    """
    marker = o.disk.marker
    # Unless the marker knows better, assume the host in the node's name, and the same port as this supervisor's.
    default_address = f"{node.partition('@')[2]}:{(http or '').rpartition(':')[2]}"
    supervisor = dict(marker.supervisors if marker else ()).get(node, default_address)
    management = dict(marker.peers if marker else ()).get(node)
    addresses = (management, None if has_blank_disk(o, node) else supervisor)
    return tuple(address for address in addresses if address and address != http)


def needs_provisioning_state(o: Observation) -> bool:
    """Tell whether this supervisor has to read from its broker what has been provisioned.

    The lease holder needs that, and so does a member that is about to adopt data without a marker. A founder reads it
    before it has the lease, because clients are waiting.
    """
    is_founder = o.broker.purpose is Purpose.FOUND and (o.store is None or o.store.lease is None)
    return o.broker.phase is BrokerPhase.READY and (is_founder or upkeep.holds_lease(o) or o.disk.marker is None)


def stall(o: Observation, decision: Decision) -> str:
    """Describe what this member waits for, if it is still unregistered long after its broker last changed phase.

    Returns "" while the wait is short, and if the status explains it in another way.
    """
    if decision.held is not None or decision.state in EXPLAINED or evidence.registers(o):
        return ""
    if o.broker.phase is BrokerPhase.DOWN and evidence.operation(o) is not None:
        return ""  # It is waiting for its turn, which will come, because every operation has a deadline.
    if o.broker.boot is not None and o.broker.boot.total and not o.broker.boot.is_stalled:
        return ""  # It is recovering its queues, and the status shows how far it has come.
    returned_at = o.started_at if o.aside is None else o.aside.ended_at or o.now
    is_long = o.waited(max(returned_at, o.broker.since), STALLED_SECONDS)
    symptom = "not registered" if o.broker.phase is BrokerPhase.READY else "not ready after more than a minute"
    return f"{symptom}: {decision.reason}" if is_long else ""
