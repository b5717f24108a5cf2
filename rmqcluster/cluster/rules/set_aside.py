"""Rules that take a member out of service for a lasting fault of its own, and bring it back.

The fault is a failing disk (`failing_disk.py`), or bad links or stalls (`core/limping.py`). Either way the broker is
ended and kept down with its data, because its peers wait for it as long as it runs, even if it is drained.

A limping member first says in its report that it *yields*. It steps aside only once it has later reports of all other
members, in which none does. Of two members that yield at the same time, at least one therefore sees the other.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.cluster.core import evidence, limping, repairs
from rmqcluster.cluster.core.actions import ComeBack, EndOperation, KillBroker, StepAside, StopBroker
from rmqcluster.cluster.core.links import LinkReport
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.records import SET_ASIDE
from rmqcluster.cluster.rules import failing_disk
from rmqcluster.cluster.rules.engine import Outcome, Rule, yielding
from rmqcluster.cluster.rules.shared import (
    broker_down,
    broker_ready,
    broker_up,
    has_member_data,
    idle,
    lease_is_mine,
    store,
    under_way,
    unregister,
)

NAMING_SECONDS = 10.0  # a fault is at least this old when it is named, which counts towards the grace period
MEASURING_SECONDS = 12.0  # a supervisor that has just started reports no stalls, whatever its host does
AWAKE_SECONDS = 4.0  # a member that stalls steps aside only within this time after a stall
HAND_OVER_SECONDS = 3.0  # for moving the leaders away
SOUND_SECONDS = 20.0  # how long the fault must be over before the first return; this doubles with each further one
SOUND_SECONDS_MAX = 1800.0
FORGIVEN_SECONDS = 3600.0  # after this long in service, the returns are counted from one again
DRAIN_SECONDS = 40.0  # how long a requested drain waits for the member to step aside
# These repairs stop nothing, and rest only on what a broker says of itself. A plugin is not among them, because it
# takes over the work of the members that its broker misses.
LOCAL_REPAIRS = (OperationKind.RESTART_LISTENERS, OperationKind.RESTART_REPLICAS, OperationKind.RESTART_VHOSTS)


def is_aside(o: Observation) -> bool:
    """Tell whether this member is set aside because it limps."""
    return o.aside is not None and o.aside.ended_at is None


def out_of_service(o: Observation) -> bool:
    """Tell whether the broker has to stay down: the disk does not work, or this member is set aside."""
    return failing_disk.disk_unusable(o) or is_aside(o)


def drain_on_bad_link(o: Observation) -> bool:
    """Tell whether the operator wants this member drained while it has a fault, across which no drain can be made."""
    # Its own report is one tick behind, in which an ordinary drain would begin.
    is_requested = _requested_aside(o) == o.me or limping.is_drain_requested(o, o.me)
    return is_requested and limping.has_fault(o, o.me)


def yields(o: Observation) -> bool:
    """Tell whether this member should be set aside, as far as the present reports go."""
    if not (broker_up(o) and has_member_data(o)) or o.stop_asked_at is not None:
        return False
    if drain_on_bad_link(o):
        return not limping.why_not_spared(o, o.me)
    is_due = limping.limping(o) == o.me and _has_lasted(o) and o.waited(o.links.newcomer_at, MEASURING_SECONDS)
    return is_due and not limping.why_not_set_aside(o)


def _has_lasted(o: Observation) -> bool:
    """Tell whether this member's fault is old enough. Stalls stay named when they are over, so they must go on."""
    if o.faulty_since is None:
        return False
    seconds = max(failing_disk.ALONE_SECONDS, o.policy.grace_seconds - NAMING_SECONDS)
    if limping.stalls(o):
        return o.links.stalled_at - o.faulty_since >= seconds and not o.waited(o.links.stalled_at, AWAKE_SECONDS)
    return o.waited(o.faulty_since, seconds)


def yields_alone(o: Observation) -> bool:
    """Tell whether every other member has reported since this one began to yield. `yields` checks what they say."""
    since = o.links.yields_since
    others = limping.members(o) - {o.me}
    return since is not None and all(o.links.made_after.get(node, since) > since for node in others)


def own_report(o: Observation, was_paused: bool | None) -> LinkReport:
    """Return this member's report, without what is measured. `was_paused` is what its last report said."""
    is_leaving = o.drained or o.stop_asked_at is not None or failing_disk.disk_unusable(o)
    return LinkReport(
        o.me,
        o.instance,
        limping.host_of(o, o.me),
        is_up=broker_ready(o) and not is_leaving,
        sees=o.view.running if o.view is not None else None,
        has_redis=o.store is not None,
        is_paused=was_paused if o.store is None else o.store.paused is not None,
        may_set_aside=o.policy.set_aside,
        drain_of=_requested_aside(o),
        is_draining=o.busy == OperationKind.DRAIN,
        yields=is_aside(o) or yields(o),
        is_aside=is_aside(o),
        accepted_links=o.policy.accepted_links,
    )


def must_end_broker(o: Observation) -> bool:
    """Tell whether the time has come to end the broker of a member that is out of service."""
    if o.aside is not None and is_aside(o):
        return o.busy != SET_ASIDE or o.waited(o.aside.since, HAND_OVER_SECONDS)
    return failing_disk.alone_for_long(o) and failing_disk.stop_allowed(o)


def may_return(o: Observation) -> bool:
    return bool(_reason_to_return(o))


def _reason_to_return(o: Observation) -> str:
    """Return why the member that is set aside should boot again now, or "" if it should not."""
    if evidence.operation_on_me(o, OperationKind.REVIVE) is not None:
        return "the operator revives it"
    if o.links.is_isolated:
        return "no other member is heard"
    others = limping.members(o) - {o.me}
    heard = others & limping.heard(o).keys()
    for node in sorted(heard):
        report = limping.heard(o)[node]
        # A broker that has lost its majority may not say whom it sees. A member that is not heard then counts as lost.
        present = heard if report.sees is None else report.sees
        if not report.is_up or not others <= present:
            return "another member is out of service"
    if any(_limps_instead(o, node) for node in others):
        return "another member limps"
    if o.waited(o.faulty_at, _sound_seconds(o)) and limping.is_sound(o):
        return f"it has been sound for {_sound_seconds(o):g} s"
    return ""


def _limps_instead(o: Observation, node: str) -> bool:
    """Tell whether a fault lasts without this member, and all would be sound without `node`."""
    has_other_fault = any(node in fault.nodes and o.me not in fault.nodes for fault in limping.member_faults(o))
    return has_other_fault and limping.reach_each_other_well(o, limping.members(o) - {node})


def _sound_seconds(o: Observation) -> float:
    """Return how long the fault must be over before this member returns."""
    doublings = min(o.aside.count - 1, 10) if o.aside is not None else 0
    return min(SOUND_SECONDS_MAX, SOUND_SECONDS * 2.0**doublings)


def step_aside(o: Observation) -> Outcome:
    """Set this member aside, and hand over its leaders.

    One that stalls is killed at once, because it may stand still again before it has stopped.
    """
    last = o.aside
    count = 1 if last is None or o.waited(last.ended_at or o.now, FORGIVEN_SECONDS) else last.count + 1
    causes = "; ".join(str(fault) for fault in limping.member_faults(o) if o.me in fault.nodes)
    text = f"it is set aside: {causes}"
    if limping.stalls(o):
        return Outcome((StepAside(count), KillBroker(text)), text, SET_ASIDE)
    return Outcome((StepAside(count, HAND_OVER_SECONDS if broker_ready(o) else 0.0),), text, SET_ASIDE)


def hand_over(o: Observation) -> Outcome:
    return Outcome(text="it is set aside, and hands over its leaders", state=SET_ASIDE)


def end_broker(o: Observation) -> Outcome:
    """End the broker: in good order, unless its disk does not allow that."""
    if failing_disk.disk_unusable(o):
        return failing_disk.stop_for_disk(o)
    text = "it is set aside: its broker stops, and keeps its data"
    return Outcome((*unregister(o), StopBroker(text)), text, SET_ASIDE)


def stay_down(o: Observation) -> Outcome:
    """Unregister this member, and keep its broker down."""
    if failing_disk.disk_unusable(o):
        return failing_disk.wait_for_disk(o)
    text = f"it is set aside until it has been sound for {_sound_seconds(o):g} s, or another member is lost"
    return Outcome(unregister(o), text, SET_ASIDE)


def come_back(o: Observation) -> Outcome:
    """End the time aside, and the operation that asks for that. Other rules then boot the broker with its data."""
    text = f"{o.me} is no longer set aside: {_reason_to_return(o)}"
    revive = evidence.operation_on_me(o, OperationKind.REVIVE)
    ending = () if revive is None else (EndOperation(revive, "done", f"{o.me} boots again"),)
    return Outcome((ComeBack(), *ending), text, "booting")


def wait_to_yield(o: Observation) -> Outcome:
    obstacle = limping.why_not_spared(o, o.me) or "it asks the other members"
    return Outcome(text=f"it is to be set aside: {obstacle}", state="member")


def _drain_subject(o: Observation) -> str:
    """Return the member whose drain is requested, or ""."""
    operation = evidence.operation(o)
    return operation.subject if operation is not None and operation.kind is OperationKind.DRAIN else ""


def _requested_aside(o: Observation) -> str:
    """Return the member whose drain may stop its broker, because the operator's plan has said so, or ""."""
    operation = evidence.operation(o)
    is_agreed = operation is not None and operation.consent and not evidence.operation_read_late(o)
    return _drain_subject(o) if is_agreed else ""


def drained_aside(o: Observation) -> bool:
    """Tell whether the member that the operator wants drained is set aside, and takes no clients any more."""
    node = _drain_subject(o)
    return node == limping.aside(o) and not limping.heard(o)[node].is_up


def drain_cannot_succeed(o: Observation) -> bool:
    """Tell whether a member with a fault has had its time to step aside for a drain, and has not."""
    node = _drain_subject(o)
    report = limping.heard(o).get(node)
    if report is None or report.yields or report.is_draining:
        return False
    return limping.has_fault(o, node) and store(o).operation_age_seconds >= DRAIN_SECONDS


def complete_drain(o: Observation) -> Outcome:
    text = f"{_drain_subject(o)} is set aside: its broker stops, and boots again once the fault is over"
    return Outcome((EndOperation(under_way(o), "done", text),), text)


def refuse_drain(o: Observation) -> Outcome:
    node = _drain_subject(o)
    obstacle = limping.why_not_spared(o, node) or "it has not taken up the request, which you can repeat"
    text = f"{node} was not set aside: {obstacle}. To take it out regardless, stop its service or its host"
    return Outcome((EndOperation(under_way(o), "refused", text),), text)


def view_distorted(o: Observation) -> bool:
    return limping.is_view_distorted(o)


def no_local_repair_due(o: Observation) -> bool:
    diagnosis = repairs.due(o)
    return diagnosis is None or diagnosis.repair.kind not in LOCAL_REPAIRS


# fmt: off
MEMBER_RULES = (
    Rule(205, (is_aside, broker_down, may_return), come_back, "a member is set aside only while that helps"),
    Rule(221, (out_of_service, broker_down), stay_down,
         "no broker boots, and no data is judged, on a failing disk or while its member is set aside"),
    Rule(503, (out_of_service, broker_up, must_end_broker), end_broker,
         "as long as it runs, it holds up clients of all members"),
    Rule(506, (is_aside,), hand_over, "a leader that moves costs publishers less than an election"),
    Rule(507, (yields, yields_alone), step_aside, "a member that limps costs more than one that is down"),
    Rule(508, (drain_on_bad_link,), wait_to_yield, "a drain needs working links"),
)
MONITOR_RULES = (
    *yielding(
        Rule(706, (drained_aside,), complete_drain, "the member itself may not reach Redis"),
        Rule(707, (drain_cannot_succeed,), refuse_drain, "every wait has a timeout"),
        but_not_to=(707,),
    ),
    Rule(873, (lease_is_mine, view_distorted, no_local_repair_due), idle,
         "nothing is rebuilt or moved on a view across a bad link"),
)
