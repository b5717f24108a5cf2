"""Finds the faults in the members' link reports, the member that limps, and whether it may be set aside. Pure.

All supervisors draw the same conclusions from the same reports, so none of this needs Redis or the lease. A member is
*heard* if its report is recent, whether it came directly or through another member. One that nobody hears is simply
lost, and its links are no faults, unless its announcement or the probes show that it runs.
"""

import math
from collections.abc import Iterator

from rmqcluster.cluster.core import evidence, stop_costs
from rmqcluster.cluster.core.hosts import host_name
from rmqcluster.cluster.core.links import (
    REDIS,
    STALLING_PERCENT,
    STEADY_PERCENT,
    FaultKind,
    Link,
    LinkFault,
    LinkFindings,
    LinkReport,
    Needs,
    in_order,
)
from rmqcluster.cluster.core.model import Observation, once
from rmqcluster.cluster.core.stop_costs import Stop
from rmqcluster.cluster.core.versions import has_khepri

HEARD_SECONDS = 9.0  # less than a fault takes to be named, so that a dead host is never named as one
# A member that is known to limp is heard only now and then, so its report counts for longer.
LIMPING_HEARD_SECONDS = 25.0
_SILENCES = (FaultKind.NO_NAME, FaultKind.NO_ANSWER)


def members(o: Observation) -> frozenset[str]:
    """Return the members in the marker, which are known also while the broker is down."""
    return frozenset(o.disk.marker.members if o.disk.marker is not None else ())


@once
def heard(o: Observation) -> dict[str, LinkReport]:
    """Return the reports that are recent enough to count, by node name."""
    return {
        node: report
        for node, report in sorted(o.links.reports.items())
        if o.now - o.links.made_after.get(node, -math.inf)
        <= (LIMPING_HEARD_SECONDS if _is_hard_to_hear(report) else HEARD_SECONDS)
    }


def _is_hard_to_hear(report: LinkReport) -> bool:
    return report.is_aside or report.stalled_percent >= STALLING_PERCENT


def host_of(o: Observation, node: str) -> str:
    """Return the name of the machine that a node runs on, or else the host in its node name."""
    if node != o.me and node in o.links.reports:
        return o.links.reports[node].host
    announced = evidence.others(o).get(node)
    host_id = o.host if node == o.me else announced and announced.host
    return host_name(host_id or node.rpartition("@")[2])


@once
def faults(o: Observation) -> tuple[LinkFault, ...]:
    """Return the lasting faults of links and hosts. A link that both of its ends report is listed once."""
    by_nodes: dict[tuple[str, ...], LinkFault] = {}
    for node, report in heard(o).items():
        if report.stalled_percent >= STALLING_PERCENT:
            by_nodes[(node,)] = LinkFault((node,), (report.host,), FaultKind.STALLING, percent=report.stalled_percent)
        for link in report.links:
            if link.fault and _leads_to_life(o, link):
                ends = (node, REDIS) if link.peer == REDIS else tuple(sorted((node, link.peer)))
                hosts = tuple(host_of(o, end) for end in ends)
                by_nodes.setdefault(ends, LinkFault(ends, hosts, link.fault, link.port, link.loss_percent))
    return in_order(by_nodes.values())


def _leads_to_life(o: Observation, link: Link) -> bool:
    """Tell whether the other end of a bad link is known to be alive."""
    if link.peer == REDIS:
        return link.fault not in _SILENCES or any(report.has_redis for report in heard(o).values())
    if link.peer in heard(o) or (link.has_connected and link.fault not in _SILENCES):
        return True
    if o.store is None or link.peer not in o.store.announcements:
        return False
    # With a long TTL, an announcement outlives its host for longer than a fault takes to be named.
    newest_write = max(o.store.written.values(), default=0.0)
    return newest_write - o.store.written.get(link.peer, newest_write) <= HEARD_SECONDS


@once
def member_faults(o: Observation) -> tuple[LinkFault, ...]:
    """Return the faults that can keep clients waiting: those that concern only members."""
    return tuple(fault for fault in faults(o) if members(o).issuperset(fault.nodes))


def is_accepted(o: Observation, peer: str) -> bool:
    """Tell whether the operator accepts the losses on this member's link to `peer`.

    Any member's settings are enough, so that the fault does not hold up the rest of the rollout that accepts it.
    """
    return any({o.me, peer} == set(ends) for report in heard(o).values() for ends in report.accepted_links)


def has_fault(o: Observation, node: str) -> bool:
    """Tell whether this member stalls, or is at one end of a bad link to another member."""
    return any(node in fault.nodes for fault in member_faults(o))


def stalls(o: Observation) -> bool:
    """Tell whether this member's own stalls are a fault."""
    return any(fault.nodes == (o.me,) for fault in member_faults(o))


@once
def up(o: Observation) -> frozenset[str]:
    """Return the members that are heard, and whose brokers take clients."""
    return frozenset(node for node, report in heard(o).items() if report.is_up and not report.is_aside) & members(o)


def _links_among(o: Observation, nodes: frozenset[str]) -> list[Link]:
    return [link for node in nodes for link in heard(o)[node].links if link.peer in nodes]


def reach_each_other_well(o: Observation, nodes: frozenset[str]) -> bool:
    """Tell whether these members are all heard, hardly stall, and have each measured sound links to all the others."""
    if not nodes <= heard(o).keys() or any(heard(o)[node].stalled_percent >= STEADY_PERCENT for node in nodes):
        return False
    return sum(link.is_sound for link in _links_among(o, nodes)) == len(nodes) * (len(nodes) - 1)


def is_sound(o: Observation) -> bool:
    """Tell whether this member hardly stalls, has measured sound links to all others, and none of them disagrees."""
    own = heard(o).get(o.me)
    if own is None or own.stalled_percent >= STEADY_PERCENT:
        return False
    inbound = (link for report in heard(o).values() for link in report.links if link.peer == o.me)
    reached = {link.peer for link in own.links if link.is_sound}
    return members(o) - {o.me} <= reached and all(link.is_sound for link in inbound)


def is_any_suspected(o: Observation) -> bool:
    """Tell whether there is a fault, or a running member or its links may be about to have one."""
    # A starved supervisor answers too late for anyone to learn that it stalls. Only its broker is still seen.
    unheard = o.links.reports.keys() - heard(o).keys()
    if o.view is not None and unheard & o.view.running:
        return True
    if is_stranded(o) or any(heard(o)[node].stalled_percent >= STEADY_PERCENT for node in up(o)):
        return True
    return bool(member_faults(o)) or not all(link.is_sound for link in _links_among(o, up(o)))


def is_fault_in_service(o: Observation) -> bool:
    """Tell whether there is a fault whose members may all still be taking clients."""
    return any(all(node in up(o) or node not in heard(o) for node in fault.nodes) for fault in member_faults(o))


def is_view_distorted(o: Observation) -> bool:
    """Tell whether a fault, or the suspicion of one, makes the brokers an unreliable source about each other.

    A link on which no probe is answered counts only once it is a fault, because a firewall may stop just the probes.
    """
    if is_fault_in_service(o):
        return True
    return any(not link.is_sound and link.loss_percent < 100 for link in _links_among(o, up(o)))


@once
def aside(o: Observation) -> str | None:
    """Return the member that is set aside, or None."""
    return next((node for node, report in heard(o).items() if report.is_aside), None)


@once
def limping(o: Observation) -> str | None:
    """Return the member that all faults have in common, provided that a majority is up and sound without it.

    Of the two ends of a single bad link, that is the one whose absence costs less, or else the last by name. It may be
    one that is no longer heard, which cannot be set aside.
    """

    def readiness_to_yield(node: str) -> tuple[object, ...]:
        report = heard(o).get(node)
        if report is None:
            return (True, node)
        return False, report.is_aside, not report.is_up, not _needed_for(o, node), not report.has_redis, node

    return max((node for node in o.links.reports if _explains_all(o, node)), key=readiness_to_yield, default=None)


def _explains_all(o: Observation, node: str) -> bool:
    """Tell whether there are faults, and a sound majority would be left without this member."""
    if not member_faults(o) or not all(node in fault.nodes for fault in member_faults(o)):
        return False
    rest = up(o) - {node}
    if len(rest) < evidence.majority_of(len(members(o))) or not reach_each_other_well(o, rest):
        return False
    if any(fault.kind != FaultKind.LOSSY for fault in member_faults(o)):
        return True
    # Where all links lose nearly enough for a fault, chance alone makes one of them the first.
    worst_percent = max(fault.percent for fault in member_faults(o))
    return all(2 * link.loss_percent < worst_percent for link in _links_among(o, rest))


def _needed_for(o: Observation, node: str, stop: Stop = Stop.SET_ASIDE) -> str:
    """Describe a known cost that rules out setting this member aside, or return "" if there is none."""
    all_needs = [report.needs for report in heard(o).values() if report.needs is not None]
    own_needs = heard(o)[node].needs if node in heard(o) else None
    own_needs = own_needs or Needs()
    used_copies = dict(copy for needs in all_needs for copy in needs.used_copies)
    voters = dict(voter for needs in all_needs for voter in needs.voters)
    costs = stop_costs.costs(
        node,
        has_unnamed_links=own_needs.has_unnamed_links,
        only_copy=own_needs.only_copy or used_copies.get(node, ""),
        needed_vote=voters.get(node, ""),
    )
    cost = stop_costs.obstacle(stop, costs)
    return cost.text if cost else ""


def is_drain_requested(o: Observation, node: str) -> bool:
    """Tell whether any member has read in Redis that the operator wants to drain this one."""
    return any(report.drain_of == node for report in heard(o).values())


def why_not_spared(o: Observation, node: str) -> str:
    """Return why the others are not known to take over this member's replicated queues and federation links, or "".

    Not even the operator overrules that.
    """
    return next(_reasons_against_sparing(o, node), "")


def _reasons_against_sparing(o: Observation, node: str) -> Iterator[str]:
    rest = members(o) - {node}
    if len(rest) < evidence.majority_of(len(members(o))):
        yield "the other members are no majority"
    for other in sorted(rest):
        report = heard(o).get(other)
        if report is None:
            yield f"{other} is not heard"
        elif other not in up(o) or report.yields:
            yield f"{other} is out of service"
        elif report.sees is None or not rest <= report.sees:
            yield f"the broker of {other} is not known to see all the others"
        elif report.needs is None:
            yield f"the queues of {other} have not been read"
    if need := _needed_for(o, node, Stop.SET_ASIDE_BY_OPERATOR):
        yield need


def why_not_set_aside(o: Observation) -> str:
    """Return why no member may be set aside without the operator, or "" if the limping one may."""
    return next(filter(None, _reasons_against_setting_aside(o)), "")


def _reasons_against_setting_aside(o: Observation) -> Iterator[str]:
    reports = heard(o).values()
    if not all(report.may_set_aside for report in reports):
        yield "RMQCLUSTER_SET_ASIDE is off"
    if has_khepri(o.disk.flags) is not True:
        yield "that is safe only on Khepri"
    if o.disk.adopting:
        yield "the cluster is not adopted yet"
    # A current reading of Redis outranks what the others remember of it.
    pauses = {report.is_paused for report in reports if report.has_redis} or {report.is_paused for report in reports}
    if True in pauses:
        yield "automatic actions are paused"
    if False not in pauses:
        yield "no member has read from Redis whether automatic actions are paused"
    if unheard := sorted(members(o) - heard(o).keys()):
        yield f"{unheard[0]} is not heard"
    node = limping(o)
    if node is None:
        yield "no sound majority would be left"
        return
    yield _needed_for(o, node)
    yield why_not_spared(o, node)
    if heard(o)[node].needs is None:
        yield f"the queues of {node} have not been read"


def is_stranded(o: Observation) -> bool:
    """Tell whether this member hears neither Redis nor another member, and its links to all its peers have faults."""
    own = o.links.reports.get(o.me)
    if own is None or o.store is not None or len(heard(o)) > 1:
        return False
    peer_links = [link for link in own.links if link.peer != REDIS]
    return bool(peer_links) and all(link.fault for link in peer_links)


def is_cut_off(o: Observation) -> bool:
    """Tell whether this member has peers, and nothing at all answers it: neither their hosts, nor that of Redis."""
    return is_stranded(o) and all(link.fault in _SILENCES for link in o.links.reports[o.me].links)


def findings(o: Observation) -> LinkFindings | None:
    """Return what this member announces about the links, or None if it knows of nothing wrong."""
    if not (faults(o) or aside(o) or is_cut_off(o)):
        return None
    obstacle = why_not_set_aside(o) if member_faults(o) and aside(o) is None else ""
    drainable = tuple(node for node in heard(o) if obstacle and has_fault(o, node) and not why_not_spared(o, node))
    return LinkFindings(faults(o), limping(o), aside(o), obstacle, is_cut_off(o), drainable)
