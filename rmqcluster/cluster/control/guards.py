"""The *guards*, which check whether an operator's command may be requested at all. Pure.

Most are named after their command. A guard returns the reason for a refusal, or None; the two functions that return a
bool are helpers for commands. A guard is only a first check, based on one reading of Redis (`view`), so that what is
plainly hopeless or dangerous is not even requested. It knows nothing of single queues. Before an operation that could
harm them, such as a drain or a forget, the executor inspects them and checks again.
"""

from collections.abc import Iterable

from rmqcluster.base.commands import ADOPT, STATUS, Command, from_member
from rmqcluster.cluster.control import members
from rmqcluster.cluster.core.adoption import is_pending
from rmqcluster.cluster.core.evidence import majority_of
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, StoreView
from rmqcluster.cluster.core.operations import OperationKind, in_words
from rmqcluster.cluster.core.recovery import other_sound_disks
from rmqcluster.cluster.core.remarks import HoldKind
from rmqcluster.cluster.core.retirement import is_foreign, is_forgotten
from rmqcluster.cluster.core.versions import join_refusal
from rmqcluster.cluster.status.format import duration, shown, utc
from rmqcluster.cluster.status.model import Verdict


def busy(view: StoreView) -> str | None:
    """Refuse while an operation is under way, and say what it is and since when it runs, by Redis' clock."""
    operation = view.operation
    if operation is None:
        return None
    seconds_left = max(0.0, view.operation_left_seconds)
    age = duration(operation.seconds - seconds_left)
    return (
        f"busy: {shown(in_words(operation), 300)} since {utc(operation.since)} ({age} ago). "
        f"Nothing was requested. Try again when it has ended, or see: {STATUS}"
    )


def failover(view: StoreView, target: str | None) -> str | None:
    """Refuse a failover unless `target`, or without one any member, serves and is not the master already."""
    candidates = members.serving(view) - {view.master}
    if target is None:
        if candidates:
            return None
        problems = _why(view, members.known(view) - {view.master})
        return f"there is no member to fail over to: {problems or 'no other member'}"
    if target == view.master:
        return f"{target} is already the master"
    return None if target in candidates else f"{target} {members.not_serving(view, target) or 'is listed by no broker'}"


def rebalance(view: StoreView) -> str | None:
    """Refuse a rebalance during an alarm, while a node boots or is not confirmed yet, or if no member serves.

    Moving leaders makes an alarm worse, and is wasted before a joiner has caught up.
    """
    if members.alarms(view):
        return f"there is an alarm ({', '.join(members.alarms(view))}): moving leaders frees nothing. Fix it first"
    joining = members.on_the_way(view)
    if joining:
        return f"{', '.join(joining)} is joining: leaders are rebalanced automatically once it has caught up"
    return None if members.serving(view) else "no member serves"


def grow(view: StoreView) -> str | None:
    """Refuse to add replicas if no member serves, or during an alarm, since replicas take memory and disk space."""
    if members.alarms(view):
        return f"there is an alarm ({', '.join(members.alarms(view))}): new replicas make it worse. Fix it first"
    return None if members.serving(view) else "no member serves"


def drain(view: StoreView, node: str) -> str | None:
    """Refuse a drain unless `node` serves, no other member is drained or stopping, and a majority keeps serving.

    A member with a bad link need not serve, since that fault is the reason to drain it.
    """
    trouble = members.not_serving(view, node)
    links = members.links(view)
    if links.limping not in (None, node, links.aside) and links.has_fault_without(node):
        return f"the majority would then depend on {links.limping}, which has a bad link or host: drain that one"
    if trouble and not links.has_fault(node):
        return f"{node} {trouble}: only a serving member goes into maintenance"
    others = members.known(view) - {node}
    drained = sorted(other for other in others if members.is_drained(view, other))
    if drained:
        return f"{', '.join(drained)} is already in maintenance, one member at a time: {Command('revive')} {drained[0]}"
    stopping = sorted(other for other in others if members.is_stopping(view, other))
    if stopping:
        return f"{', '.join(stopping)} is stopping, one member at a time: wait until it is back"
    return _majority_without(view, node)


def failing_logins(view: StoreView, node: str) -> str | None:
    """Refuse to drain a member that lets clients in while another does not, as after its restart with a bad edit.

    A member whose own logins fail may always go, so that restarts can cure all of them.
    """
    failing = sorted(
        member
        for member in members.serving(view)
        if any(check.affects_clients for check in view.announcements[member].logins or ())
    )
    if not failing or node in failing:
        return None
    return f"clients cannot log in on {', '.join(failing)}. Correct that before {node} is drained. See: {STATUS}"


def restart_broker(view: StoreView, node: str) -> str | None:
    """Refuse to restart a broker unless it has booted, its supervisor can start it again, and all others serve."""
    announcement = view.announcements.get(node)
    if announcement is None:
        return f"the supervisor of {node} does not report to Redis: nothing might start its broker again"
    if announcement.broker is not BrokerPhase.READY:
        return f"the broker of {node} is {announcement.broker}: only one that has booted can be restarted"
    if absent := members.listed(view) - members.serving(view) - {node}:
        return f"{_why(view, absent)}: one member at a time"
    return None


def is_too_small_to_drain(view: StoreView, size: int) -> bool:
    """Tell whether a majority needs every member, even once all `size` of them have joined."""
    count = max(size, len(members.known(view)))
    return majority_of(count) == count


def revive(view: StoreView, node: str) -> str | None:
    """Refuse to end a member's maintenance unless it is ready or set aside, and its supervisor is there to do it."""
    announcement = view.announcements.get(node)
    if announcement is None:
        return f"the supervisor of {node} does not report to Redis, so it could not carry this out"
    if announcement.broker is not BrokerPhase.READY and members.links(view).aside != node:
        return f"the broker of {node} is {announcement.broker}: maintenance ends with the broker's run"
    return None


def forget(view: StoreView, node: str) -> str | None:
    """Refuse to forget a node unless it is down as far as anybody knows, and a broker still lists it.

    A majority also has to serve without it.
    """
    if members.links(view).aside == node:
        return f"{node} is alive: it is only set aside. Stop it first"
    if node in view.heartbeats:
        return f"{node} is alive: it has a heartbeat. Stop it first"
    announcement = view.announcements.get(node)
    if announcement is not None and announcement.broker is not BrokerPhase.DOWN:
        return f"{node} is alive: its supervisor reports that its broker is {announcement.broker}. Stop it first"
    witnesses = members.seen_running_by(view, node)
    if witnesses:
        return f"{node} is alive: {', '.join(witnesses)} sees its broker run. Stop it first"
    if not members.broker_views(view):
        return "no running broker reports whom it lists, so the effect of a forget is unknown"
    if not any(node in broker_view.members for broker_view in members.broker_views(view).values()):
        return f"no broker lists {node}: there is nothing to forget"
    return _majority_without(view, node)


def replace(view: StoreView, node: str) -> str | None:
    """Refuse to replace a member unless it announces a disk without its data, or cannot boot with that data.

    A broker must still list it, except if its volume is foreign and the cluster has a place left: `recover` forgets the
    members that it gives up. Its version must be able to join, and a majority has to serve without it.
    """
    announcement = view.announcements.get(node)
    cannot_boot = announcement is not None and announcement.cannot_boot
    witnesses = members.seen_running_by(view, node)
    if witnesses and not cannot_boot:  # A broker that cannot boot is seen running for a moment at each attempt.
        return f"{node} runs: {', '.join(witnesses)} sees its broker"
    if announcement is None:
        return f"{node} does not report to Redis: start it with an empty volume first, then replace it"
    if announcement.disk not in members.BLANKS and not cannot_boot:
        return (
            f"{node} announces a disk that is not blank ({announcement.disk}), and does not report that its broker "
            "keeps failing to boot: there is nothing to give up"
        )
    if node not in members.listed(view) and not is_foreign(announcement):
        return f"no broker lists {node}: " + (f"see {STATUS}" if cannot_boot else "it joins by itself")
    if node not in members.listed(view) and len(members.listed(view)) >= announcement.size:
        return f"{node} would be one more than the {announcement.size} members of RMQCLUSTER_SIZE"
    return join_refusal(node, view.announcements.values()) or _majority_without(view, node)


def rejoin(view: StoreView, node: str) -> str | None:
    """Refuse a rejoin unless the node is held because it was forgotten, or its volume belongs to another node name.

    A forgotten node must still have its data, and one with another name's volume must not be listed. Its version must
    be able to join. A rejoin moves the node's data aside, and never deletes it.
    """
    announcement = view.announcements.get(node)
    if announcement is None:
        return f"the supervisor of {node} does not report to Redis, so it could not carry this out"
    if refusal := join_refusal(node, view.announcements.values()):
        return refusal
    if announcement.disk is DiskKind.RENAMED:
        return f"{node} is listed: mount its own volume" if node in members.listed(view) else None
    if not is_forgotten(announcement):
        hold_text = (
            f"it is held for another reason: {from_member(str(announcement.held))}"
            if announcement.held
            else "it is not held"
        )
        return f"{node} was not forgotten by its peers ({hold_text})"
    return (
        None
        if announcement.disk is DiskKind.DATA
        else f"{node} announces no data ({announcement.disk}): there is nothing to keep"
    )


def accept(view: StoreView, node: str) -> str | None:
    """Refuse to accept a member's disk unless the member is held for an old copy or for damaged files.

    A member that is not held may still be rebuilt automatically, so it must not vote with those files.
    """
    announcement = view.announcements.get(node)
    if announcement is None:
        return f"the supervisor of {node} does not report to Redis, so it could not carry this out"
    if announcement.damage and announcement.held is None:
        return f"the monitor is checking whether {node} can be rebuilt: try again if it is held. See: {STATUS}"
    if announcement.held is None or announcement.held.kind not in (
        HoldKind.OLD_COPY,
        HoldKind.ROLLBACK,
        HoldKind.DAMAGED,
    ):
        return f"{node} is not held for an old disk or for damaged files ({announcement.held or 'it is not held'})"
    return None


def accept_must_wait(view: StoreView, node: str) -> bool:
    """Tell whether `accept` should wait before it checks this damaged member.

    That is so while the lease holder is still deciding whether to rebuild it, or while an operation about something
    else is under way.
    """
    announcement = view.announcements.get(node)
    if announcement is None or not announcement.damage:
        return False
    return announcement.held is None if view.operation is None else view.operation.subject != node


def recover(view: StoreView, verdict: Verdict, node: str) -> str | None:
    """Refuse to let `node` continue alone unless the majority is lost, and it has the only sound disk present.

    No majority may be seen serving. An UNKNOWN verdict does not refuse, because hosts that are gone cannot report that
    they do not serve.
    """
    if verdict not in (Verdict.UNAVAILABLE, Verdict.UNKNOWN):
        return f"the cluster is {verdict}: recover is for a majority that is lost for good"
    announcement = view.announcements.get(node)
    if announcement is None:
        return f"the supervisor of {node} does not report to Redis, so it could not carry this out"
    if announcement.damage:
        return f"the files of {node} are damaged: name another member, or accept them first. See: {STATUS}"
    if announcement.disk not in members.DATA:
        return f"{node} has no data ({announcement.disk}): name the member whose disk is to be kept"
    with_data = {
        member
        for member in announcement.listed
        if (peer := view.announcements.get(member)) is not None and peer.disk in members.DATA
    } | {node}
    sound = {member for member in with_data if not view.announcements[member].damage}
    if announcement.listed and len(sound) >= majority_of(len(announcement.listed)):
        return f"{', '.join(sorted(sound))} are present with their disks, a majority: they recover by themselves"
    other_disks = ", ".join(other_sound_disks(view.announcements, node))
    return (
        f"{other_disks} is not lost, its disk is present: stop it first if it is to be given up as well"
        if other_disks
        else None
    )


def adopt(view: StoreView) -> str | None:
    """Refuse an adoption unless the cluster waits for consent to one, and every member serves under a supervisor.

    Provisioning and repairs count on a supervisor beside each broker.
    """
    listed = members.listed(view)
    if not listed or not is_pending(view.announcements.values()):
        return f"no converted member reports a running broker to Redis. See: {STATUS}"
    if unsupervised := sorted(listed - view.announcements.keys()):
        return f"no supervisor runs for {', '.join(unsupervised)}: convert or start all members first"
    problems = _why(view, listed)
    return f"all members have to serve, but {problems}" if problems else None


def by_command(view: StoreView, kind: OperationKind) -> str | None:
    """Guard an operation that the command carries out itself, such as a conversion or a migration.

    The cluster must be adopted, all nodes must know this kind, and a member must serve. Others may be away: an
    unfinished conversion can keep clients out, so it must be possible to finish it.
    """
    if is_pending(view.announcements.values()):
        return f"this cluster is not adopted yet: {ADOPT}"
    if older := members.unaware_of(view, kind):
        return f"an older rmqcluster runs on {', '.join(older)}, which does not know this command: update it first"
    return None if members.serving(view) else "no member serves"


def _majority_without(view: StoreView, node: str) -> str | None:
    """Refuse unless a majority of the listed members would serve without `node`."""
    listed = members.listed(view)
    remaining = members.serving(view) - {node}
    needed = majority_of(len(listed))
    if len(remaining) >= needed:
        return None
    problems = _why(view, listed - {node})
    return (
        f"without {node} only {len(remaining)} of {len(listed)} members would serve, and {needed} are needed"
        f"{f': {problems}' if problems else ''}"
    )


def _why(view: StoreView, nodes: Iterable[str]) -> str:
    """Say for each of `nodes` that does not serve why it does not, or return "" if all serve."""
    return "; ".join(f"{node} {reason}" for node in sorted(nodes) if (reason := members.not_serving(view, node)))
