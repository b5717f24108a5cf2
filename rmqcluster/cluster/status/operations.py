"""Operations under way, the replacement of blank disks, maintenance, pauses, and the state of the queues."""

from collections.abc import Iterator

from rmqcluster.base.commands import PROVISION, REMOVE_LEFTOVERS, UP, Advice, Command, DeployCommand
from rmqcluster.cluster.core.hosts import ClusterKind
from rmqcluster.cluster.core.model import Announcement, BrokerPhase
from rmqcluster.cluster.core.operations import KINDS, By, OperationKind, in_words
from rmqcluster.cluster.core.queues.helpers import PASSING_NOTES
from rmqcluster.cluster.core.records import OLD_DISK
from rmqcluster.cluster.core.remarks import NoteKind
from rmqcluster.cluster.status.format import clock, duration, names, shown
from rmqcluster.cluster.status.members import known_views
from rmqcluster.cluster.status.model import MemberStatus
from rmqcluster.cluster.status.picture import Note, Picture

REPLACING_STEPS = 5
RESTORED_SHOWN_SECONDS = 86400.0
INSPECTED_SECONDS = 60.0  # how long an inspection of the queues counts
# A container has the definitions that it was started with. Only `up` reads those in the stack's directory.
ON_SWARM = {PROVISION: UP, REMOVE_LEFTOVERS: DeployCommand("up --remove-leftovers")}


def paused(picture: Picture) -> Iterator[Note]:
    store = picture.sources.store
    if store is not None and store.paused:
        yield Note(
            f"PAUSED: {shown(store.paused)}",
            "no automatic action until the pause expires; heartbeats continue",
            Advice("when the pause is no longer needed: ", Command("resume")),
        )


def operation(picture: Picture) -> Iterator[Note]:
    """An operation under way is not a trouble by itself, unless it keeps clients out."""
    found = picture.operation
    if found is None:
        return
    is_renewed = KINDS[found.kind].by is By.COMMAND
    left = "" if is_renewed else f"; at most {duration(picture.operation_left_seconds)} left"
    yield Note(
        f"OPERATION {shown(in_words(found), 200)} since {clock(found.since)}: {KINDS[found.kind].words}{left}",
        f"the {found.kind} operation ends by itself; other operations wait for it",
        harmless=found.kind is not OperationKind.CONVERT,
    )


def restored(picture: Picture) -> Iterator[Note]:
    """Old copies of all volumes are a deliberate restore: it serves, and the status says what was lost."""
    lately = {node: age for node, age in picture.sources.past.restored_seconds.items() if age < RESTORED_SHOWN_SECONDS}
    if lately:
        yield Note(
            f"RESTORED {duration(max(lately.values()))} ago: {names(sorted(lately))} started from older copies of "
            "their volumes; messages confirmed after those copies are lost",
            harmless=True,
        )


def blank(picture: Picture) -> Iterator[Note]:
    """A member whose disk is gone: a new node with an old name."""
    for member in picture.members:
        said = picture.said(member.node)
        if picture.is_replaced(member.node):
            yield _progress(picture, member, said)
        elif picture.is_wiped(member.node) and member.held is None:
            kind = "OLD" if member.state == OLD_DISK else "BLANK"
            disk = f"{kind} DISK under a known name{picture.place(member.node)}"
            if said is not None and said.damage:
                disk = f"DAMAGED FILES{picture.place(member.node)}: {shown(said.damage)}"
            if picture.majority_lost:
                yield Note(f"{member.node} {disk}")
                continue
            why_not, passes = _blocker(picture, member.node)
            then = f"{member.node} is replaced automatically as soon as every queue keeps its majority without it"
            yield Note(
                f"{member.node} {disk}; client ports CLOSED: {why_not}",
                then if passes else "",
                dont="restart the other members: queues may have their only other replicas there",
                by_monitor=True,
            )


def _progress(picture: Picture, member: MemberStatus, said: Announcement | None) -> Note:
    """Which of the five steps is under way, from what the brokers list."""
    node = member.node
    views = known_views(picture.sources)
    listing = any(node in view.members for other, view in views.items() if other != node)
    phase = said.broker if said is not None else BrokerPhase.DOWN
    if phase is BrokerPhase.DOWN and listing:
        step, now = 1, "its old membership is being removed; client ports CLOSED"
    elif phase is BrokerPhase.DOWN:
        step, now = 2, "old membership removed, it boots next; client ports CLOSED"
    elif phase is BrokerPhase.STARTING or not member.proven:
        step, now = 3, "old membership removed, it boots and joins; client ports CLOSED"
    elif not picture.is_fully_replicated:
        step, now = 4, "old membership removed, joined, its replicas are being added"
    else:
        step, now = 5, "old membership removed, joined, replicas are there"
    others = [one.node for one in picture.members if one.node != node and one.serves]
    return Note(
        f"{node} REPLACING {step}/{REPLACING_STEPS}: the others have a majority, {now}",
        f"{node} gets its queue replicas back, then the operation ends",
        dont=f"restart {names(others, ' or ')}: queues may have their only replicas there" if others else "",
    )


def _blocker(picture: Picture, node: str) -> tuple[str, bool]:
    """Why it is not replaced yet, as the lease holder announces it, and whether that passes by itself."""
    for blocker in picture.coordinator.findings if picture.coordinator else ():
        if blocker.node == node:
            what = picture.quoted(shown(blocker.what))
            return what or "nothing blocks its replacement", not blocker.kind.holds
    return "its queues have not been inspected yet", True


def maintenance(picture: Picture) -> Iterator[Note]:
    for member in picture.members:
        if member.drained and not picture.is_restarted(member.node):
            yield Note(
                f"{member.node} DRAINED: in maintenance, no clients and no queue leaders on it",
                f"{member.node} stays drained until it is revived or restarted",
                Advice("to end the maintenance: ", Command(f"revive {member.node}")),
            )


def uninspected(picture: Picture) -> Iterator[Note]:
    """Checked last, when nothing else is wrong: without a recent queue inspection no cluster is healthy."""
    age = picture.inspected_seconds
    if age is None or age > INSPECTED_SECONDS:
        since = "have not been inspected yet" if age is None else f"were last inspected {duration(age)} ago"
        holder = picture.coordinator if age is not None and picture.operation is None else None
        do = ""
        if holder is not None:
            overdue = f"see the log of {holder.node}: its inspection is overdue, from overload or a fault: "
            do = Advice(overdue, Command(f"logs {holder.node}"))
        yield Note(f"the queues {since}", "the monitor inspects the queues as soon as it is free", do)


def queues(picture: Picture) -> Iterator[Note]:
    """The result of the last queue inspection."""
    everybody = all(member.proven for member in picture.members)
    by_itself = picture.operation is None and everybody and not picture.alarms
    notes = picture.coordinator.notes if picture.coordinator is not None else ()
    age = picture.inspected_seconds
    is_fresh = age is not None and age <= INSPECTED_SECONDS
    is_converting = picture.operation is not None and picture.operation.kind is OperationKind.CONVERT
    is_stuck = any(note.kind.disruptive or note.kind is NoteKind.REPAIR_DUE for note in notes)
    for note in notes:
        if is_converting and note.kind in PASSING_NOTES:
            continue
        if note.kind is NoteKind.SINGLE_REPLICA and picture.single_copies is not None:
            continue  # it is for older releases; `single_copies` says more
        command = _on_swarm(note.do) if picture.cluster_kind is ClusterKind.SWARM else note.do
        if note.kind.disruptive and not (everybody and is_fresh):
            command = "check these queues again once all members are back" if is_fresh else ""
        then = note.kind.follows if note.kind is NoteKind.REPAIR_DUE or (by_itself and not is_stuck) else ""
        if note.kind is NoteKind.SHORT and any(member.drained for member in picture.members):
            then = ""  # its replicas are only stopped, and start when it is revived
        what = picture.quoted(shown(note.what)) if note.kind is NoteKind.LINK_DOWN else shown(note.what)
        yield Note(what, then, command, harmless=note.kind.harmless, by_monitor=True)


def _on_swarm(do: str) -> str:
    return Advice(*(ON_SWARM.get(part, part) if isinstance(part, Command) else part for part in Advice(do).parts))
