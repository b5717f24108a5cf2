"""Status checks for operations, pauses, restores, replaced disks, drained members and the state of the queues.

A *check* takes a `Picture` of the cluster and yields `Note`s (both in `picture.py`). A note has a fact, what happens
next by itself, and what the operator should do. `summary.py` runs the checks.
"""

from collections.abc import Iterator

from rmqcluster.base.commands import PROVISION, REMOVE_LEFTOVERS, UP, Advice, Command, DeployCommand
from rmqcluster.base.hosting import Hosting
from rmqcluster.cluster.core.hosts import ClusterKind
from rmqcluster.cluster.core.model import Announcement, BrokerPhase
from rmqcluster.cluster.core.operations import KINDS, OperationKind, in_words
from rmqcluster.cluster.core.queues.helpers import PASSING_NOTES
from rmqcluster.cluster.core.records import OLD_DISK
from rmqcluster.cluster.core.remarks import NoteKind
from rmqcluster.cluster.status.format import clock, duration, names, shown
from rmqcluster.cluster.status.members import known_views
from rmqcluster.cluster.status.model import MemberStatus
from rmqcluster.cluster.status.picture import Note, Picture

REPLACING_STEPS = 5
RESTORED_SHOWN_SECONDS = 86400.0  # how long the status mentions a restore
INSPECTED_SECONDS = 60.0  # how long an inspection of the queues counts as recent
# On Swarm, the advice names `up` in place of these commands. A container only has the definitions that it was
# started with, and only `up` reads the current ones in the stack's directory. The same holds over ssh.
ON_SWARM = {PROVISION: UP, REMOVE_LEFTOVERS: DeployCommand("up --remove-leftovers")}


def paused(picture: Picture) -> Iterator[Note]:
    """Report that the operator has paused automatic actions."""
    store = picture.sources.store
    if store is not None and store.paused:
        yield Note(
            f"PAUSED: {shown(store.paused)}",
            "no automatic action until the pause expires; heartbeats continue",
            Advice("when the pause is no longer needed: ", Command("resume")),
        )


def operation(picture: Picture) -> Iterator[Note]:
    """Report the current operation. Only a conversion degrades the cluster, because it keeps clients out."""
    current = picture.operation
    if current is None:
        return
    yield Note(
        f"OPERATION {shown(in_words(current), 200)} since {clock(current.since)}: {KINDS[current.kind].words}",
        f"the {current.kind} operation ends by itself; other operations wait for it",
        harmless=current.kind is not OperationKind.CONVERT,
    )


def restored(picture: Picture) -> Iterator[Note]:
    """Report that members have recently booted from old copies of their volumes, and what was lost by that.

    This happens only after a deliberate restore of all volumes, so it does not degrade the cluster.
    """
    ages = {node: age for node, age in picture.sources.past.restored_seconds.items() if age < RESTORED_SHOWN_SECONDS}
    if ages:
        yield Note(
            f"RESTORED {duration(max(ages.values()))} ago: {names(sorted(ages))} started from older copies of "
            "their volumes; messages confirmed after those copies are lost",
            harmless=True,
        )


def blank(picture: Picture) -> Iterator[Note]:
    """Report the members whose data is gone, old or damaged, and how far their replacement has come.

    One that is held, and is not being replaced, is left to `absence.held`.
    """
    for member in picture.members:
        announced = picture.said(member.node)
        if picture.is_replaced(member.node):
            yield _progress(picture, member, announced)
        elif picture.is_wiped(member.node) and member.held is None:
            kind = "OLD" if member.state == OLD_DISK else "BLANK"
            problem = f"{kind} DISK under a known name{picture.place(member.node)}"
            if announced is not None and announced.damage:
                problem = f"DAMAGED FILES{picture.place(member.node)}: {shown(announced.damage)}"
            if picture.majority_lost:
                yield Note(f"{member.node} {problem}")
                continue
            obstacle, is_temporary = _blocker(picture, member.node)
            outlook = f"{member.node} is replaced automatically as soon as every queue keeps its majority without it"
            yield Note(
                f"{member.node} {problem}; client ports CLOSED: {obstacle}",
                outlook if is_temporary else "",
                dont="restart the other members: queues need them for a majority",
                by_monitor=True,
            )


def _progress(picture: Picture, member: MemberStatus, announced: Announcement | None) -> Note:
    """Return a note on which of the five steps a replacement has reached, judged by what the brokers report."""
    node = member.node
    views = known_views(picture.sources)
    is_still_listed = any(node in view.members for other, view in views.items() if other != node)
    phase = announced.broker if announced is not None else BrokerPhase.DOWN
    if phase is BrokerPhase.DOWN and is_still_listed:
        step = 1
        progress = "its old membership is being removed; client ports CLOSED"
    elif phase is BrokerPhase.DOWN:
        step = 2
        progress = "old membership removed, it boots next; client ports CLOSED"
    elif phase is BrokerPhase.STARTING or not member.proven:
        step = 3
        progress = "old membership removed, it boots and joins; client ports CLOSED"
    elif not picture.is_fully_replicated:
        step = 4
        progress = "old membership removed, joined, its replicas are being added"
    else:
        step = 5
        progress = "old membership removed, joined, replicas are there"
    others = [other.node for other in picture.members if other.node != node and other.serves]
    return Note(
        f"{node} REPLACING, step {step} of {REPLACING_STEPS}: the others have a majority, {progress}",
        f"{node} gets its queue replicas back, then the operation ends",
        dont=f"restart {names(others, ' or ')}: queues need them for a majority" if others else "",
    )


def _blocker(picture: Picture, node: str) -> tuple[str, bool]:
    """Return why the lease holder has not replaced `node` yet, and whether that obstacle goes away by itself."""
    for blocker in picture.coordinator.findings if picture.coordinator else ():
        if blocker.node == node:
            obstacle = picture.quoted(shown(blocker.what))
            return obstacle or "nothing blocks its replacement", not blocker.kind.holds
    return "its queues have not been inspected yet", True


def maintenance(picture: Picture) -> Iterator[Note]:
    """Report the drained members, except the one that a planned change is restarting."""
    for member in picture.members:
        if member.drained and not picture.is_restarted(member.node):
            yield Note(
                f"{member.node} DRAINED: in maintenance, no clients and no queue leaders on it",
                f"{member.node} stays drained until it is revived or restarted",
                Advice("to end the maintenance: ", Command(f"revive {member.node}")),
            )


def uninspected(picture: Picture) -> Iterator[Note]:
    """Report that the queues have not been inspected recently, without which no cluster counts as healthy.

    This becomes a reason for the verdict only if nothing else is wrong.
    """
    age = picture.inspected_seconds
    if age is None or age > INSPECTED_SECONDS:
        finding = "have not been inspected yet" if age is None else f"were last inspected {duration(age)} ago"
        lease_holder = picture.coordinator if age is not None and picture.operation is None else None
        advice = ""
        if lease_holder is not None:
            overdue = f"see the log of {lease_holder.node}: its inspection is overdue, from overload or a fault: "
            advice = Advice(overdue, Command(f"logs {lease_holder.node}"))
        yield Note(f"the queues {finding}", "the monitor inspects the queues as soon as it is free", advice)


def queues(picture: Picture) -> Iterator[Note]:
    """Report what the lease holder's last inspection of the queues has found.

    Disruptive advice is given only while all members are ready and the inspection is recent. A repair that is due is
    promised even if it has to wait. Any other automatic fix is promised only if nothing stands in its way.
    """
    all_ready = all(member.proven for member in picture.members)
    monitor_is_free = picture.operation is None and all_ready and not picture.alarms
    notes = picture.coordinator.notes if picture.coordinator is not None else ()
    age = picture.inspected_seconds
    is_fresh = age is not None and age <= INSPECTED_SECONDS
    is_converting = picture.operation is not None and picture.operation.kind is OperationKind.CONVERT
    is_stuck = any(note.kind.disruptive or note.kind is NoteKind.REPAIR_DUE for note in notes)
    has_copied_definitions = picture.cluster_kind is ClusterKind.SWARM or picture.hosting is Hosting.SSH
    for note in notes:
        if picture.is_hampered and not note.kind.harmless and note.kind is not NoteKind.CONVERTING:
            continue  # Across a bad link, a queue that serves can look broken.
        if is_converting and note.kind in PASSING_NOTES:
            continue
        advice = _on_swarm(note.do) if has_copied_definitions else note.do
        if note.kind.disruptive and not (all_ready and is_fresh):
            advice = "check these queues again once all members are back" if is_fresh else ""
        outlook = note.kind.follows if note.kind is NoteKind.REPAIR_DUE or (monitor_is_free and not is_stuck) else ""
        if note.kind is NoteKind.SHORT and any(member.drained for member in picture.members):
            outlook = ""  # A drained member's replicas are only stopped, and start again when it is revived.
        fact = picture.quoted(shown(note.what)) if note.kind is NoteKind.LINK_DOWN else shown(note.what)
        is_essential = note.kind is NoteKind.LEADERLESS
        yield Note(fact, outlook, advice, harmless=note.kind.harmless, essential=is_essential, by_monitor=True)


def inspection_found(picture: Picture, kind: NoteKind) -> bool:
    """Tell whether the last inspection of the queues has a note of this kind."""
    notes = picture.coordinator.notes if picture.coordinator is not None else ()
    return any(note.kind is kind for note in notes)


def _on_swarm(advice: str) -> str:
    """Return the advice with each command replaced by its equivalent in `ON_SWARM`, if it has one."""
    return Advice(*(ON_SWARM.get(part, part) if isinstance(part, Command) else part for part in Advice(advice).parts))
