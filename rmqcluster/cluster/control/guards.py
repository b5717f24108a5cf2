"""Whether an operator's command may be requested at all: each guard returns the reason for a refusal, or None. Pure.

They are a first check, based on Redis, so that nothing hopeless or dangerous is even requested. The executor
checks again right before it acts, with the brokers themselves and every queue.
"""

from collections.abc import Iterable

from rmqcluster.base.commands import ADOPT, STATUS, Command, from_member
from rmqcluster.cluster.control import members as m
from rmqcluster.cluster.core.adoption import is_pending
from rmqcluster.cluster.core.evidence import majority_of
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, StoreView
from rmqcluster.cluster.core.operations import OperationKind, in_words
from rmqcluster.cluster.core.remarks import HoldKind
from rmqcluster.cluster.core.retirement import is_foreign, is_forgotten
from rmqcluster.cluster.core.versions import join_refusal
from rmqcluster.cluster.status.format import duration, shown, utc
from rmqcluster.cluster.status.model import Verdict


def busy(view: StoreView) -> str | None:
    """What is under way, since when, and for how long at most; by the clock of Redis."""
    found = view.operation
    if found is None:
        return None
    left = max(0.0, view.operation_left_seconds)
    ago = duration(found.seconds - left)
    return (
        f"busy: {shown(in_words(found), 300)} since {utc(found.since)} ({ago} ago); its deadline is in {left:.0f} s. "
        f"Nothing was requested. Try again then, or see: {STATUS}"
    )


def failover(view: StoreView, target: str | None) -> str | None:
    """The label may move to a serving member other than the one that has it."""
    candidates = m.serving(view) - {view.master}
    if target is None:
        if candidates:
            return None
        return f"there is no member to fail over to: {_why(view, m.known(view) - {view.master}) or 'no other member'}"
    if target == view.master:
        return f"{target} is already the master"
    return None if target in candidates else f"{target} {m.not_serving(view, target) or 'is listed by no broker'}"


def rebalance(view: StoreView) -> str | None:
    """Moving leaders makes an alarm worse, and is wasted while a member is joining."""
    if m.alarms(view):
        return f"there is an alarm ({', '.join(m.alarms(view))}): moving leaders frees nothing. Fix it first"
    waiting = m.on_the_way(view)
    if waiting:
        return f"{', '.join(waiting)} is joining: leaders are rebalanced automatically once it has caught up"
    return None if m.serving(view) else "no member serves"


def grow(view: StoreView) -> str | None:
    """New replicas take memory and disk space."""
    if m.alarms(view):
        return f"there is an alarm ({', '.join(m.alarms(view))}): new replicas make it worse. Fix it first"
    return None if m.serving(view) else "no member serves"


def drain(view: StoreView, node: str) -> str | None:
    """One member at a time, and a majority of the listed members has to keep serving."""
    trouble = m.not_serving(view, node)
    if trouble:
        return f"{node} {trouble}: only a serving member goes into maintenance"
    others = m.known(view) - {node}
    away = sorted(n for n in others if m.is_drained(view, n))
    if away:
        return f"{', '.join(away)} is already in maintenance, one member at a time: {Command('revive')} {away[0]}"
    stopping = sorted(n for n in others if m.is_stopping(view, n))
    if stopping:
        return f"{', '.join(stopping)} is stopping, one member at a time: wait until it is back"
    return _majority_without(view, node)


def restart_broker(view: StoreView, node: str) -> str | None:
    """Its supervisor has to start it again, and the other members have to serve meanwhile."""
    said = view.announcements.get(node)
    if said is None:
        return f"the supervisor of {node} does not report to Redis: nothing might start its broker again"
    if said.broker is not BrokerPhase.READY:
        return f"the broker of {node} is {said.broker}: only one that has booted can be restarted"
    if absent := m.listed(view) - m.serving(view) - {node}:
        return f"{_why(view, absent)}: one member at a time"
    if older := m.unaware_of(view, OperationKind.RESTART_BROKER):
        return f"an older rmqcluster runs on {', '.join(older)}, which does not know this command: update it first"
    return None


def is_too_small_to_drain(view: StoreView, size: int) -> bool:
    """Whether the majority needs every member, even once all `size` of them have joined."""
    count = max(size, len(m.known(view)))
    return majority_of(count) == count


def revive(view: StoreView, node: str) -> str | None:
    """Its own supervisor does it, on a running broker."""
    said = view.announcements.get(node)
    if said is None:
        return f"the supervisor of {node} does not report to Redis, so it could not carry this out"
    if said.broker is not BrokerPhase.READY:
        return f"the broker of {node} is {said.broker}: maintenance ends with the broker's run"
    return None


def forget(view: StoreView, node: str) -> str | None:
    """Only a node that is down for all that is known, and that a broker still lists."""
    if node in view.heartbeats:
        return f"{node} is alive: it has a heartbeat. Stop it first"
    said = view.announcements.get(node)
    if said is not None and said.broker is not BrokerPhase.DOWN:
        return f"{node} is alive: its supervisor reports that its broker is {said.broker}. Stop it first"
    witnesses = m.seen_running_by(view, node)
    if witnesses:
        return f"{node} is alive: {', '.join(witnesses)} sees its broker run. Stop it first"
    if not m.broker_views(view):
        return "no running broker reports whom it lists, so the effect of a forget is unknown"
    if not any(node in one.members for one in m.broker_views(view).values()):
        return f"no broker lists {node}: there is nothing to forget"
    return _majority_without(view, node)


def replace(view: StoreView, node: str) -> str | None:
    """Only a listed member that announces a disk without its data, or whose broker cannot boot with it.

    A foreign volume need not be listed: `recover` forgets the members that it gives up.
    """
    said = view.announcements.get(node)
    cannot_boot = said is not None and said.cannot_boot
    witnesses = m.seen_running_by(view, node)
    if witnesses and not cannot_boot:  # its peers see each of its attempts for a moment
        return f"{node} runs: {', '.join(witnesses)} sees its broker"
    if said is None:
        return f"{node} does not report to Redis: start it with an empty volume first, then replace it"
    if said.disk not in m.BLANKS and not cannot_boot:
        return (
            f"{node} announces a disk that is not blank ({said.disk}), and does not report that its broker keeps "
            "failing to boot: there is nothing to give up"
        )
    if node not in m.listed(view) and not is_foreign(said):
        return f"no broker lists {node}: " + (f"see {STATUS}" if cannot_boot else "it joins by itself")
    if node not in m.listed(view) and len(m.listed(view)) >= said.size:
        return f"{node} would be one more than the {said.size} members of RMQCLUSTER_SIZE"
    return join_refusal(node, view.announcements.values()) or _majority_without(view, node)


def rejoin(view: StoreView, node: str) -> str | None:
    """Only a member that is held because its peers no longer list it, or because its volume belongs to another name;
    the data is moved aside, never deleted."""
    said = view.announcements.get(node)
    if said is None:
        return f"the supervisor of {node} does not report to Redis, so it could not carry this out"
    if refusal := join_refusal(node, view.announcements.values()):
        return refusal
    if said.disk is DiskKind.RENAMED:
        return f"{node} is listed: mount its own volume" if node in m.listed(view) else None
    if not is_forgotten(said):
        held = f"it is held for another reason: {from_member(str(said.held))}" if said.held else "it is not held"
        return f"{node} was not forgotten by its peers ({held})"
    return None if said.disk is DiskKind.DATA else f"{node} announces no data ({said.disk}): there is nothing to keep"


def accept(view: StoreView, node: str) -> str | None:
    """Only a member that is held for an old disk or damaged files: one that is replaced by itself never votes."""
    said = view.announcements.get(node)
    if said is None:
        return f"the supervisor of {node} does not report to Redis, so it could not carry this out"
    if said.damage and said.held is None:
        return f"the monitor is checking whether {node} can be rebuilt: try again if it is held. See: {STATUS}"
    if said.held is None or said.held.kind not in (HoldKind.OLD_COPY, HoldKind.ROLLBACK, HoldKind.DAMAGED):
        return f"{node} is not held for an old disk or for damaged files ({said.held or 'it is not held'})"
    return None


def accept_must_wait(view: StoreView, node: str) -> bool:
    """Is the monitor still deciding about this damaged member, or is an operation about something else under way?"""
    said = view.announcements.get(node)
    if said is None or not said.damage:
        return False
    return said.held is None if view.operation is None else view.operation.subject != node


def recover(view: StoreView, verdict: Verdict, node: str) -> str | None:
    """Only while no majority is seen serving and too few disks are present to recover by themselves.

    Hosts that are gone cannot report that they do not serve, so unknown does not refuse.
    """
    if verdict not in (Verdict.UNAVAILABLE, Verdict.UNKNOWN):
        return f"the cluster is {verdict}: recover is for a majority that is lost for good"
    said = view.announcements.get(node)
    if said is None:
        return f"the supervisor of {node} does not report to Redis, so it could not carry this out"
    if said.damage:
        return f"the files of {node} are damaged: name another member, or accept them first. See: {STATUS}"
    if said.disk not in m.DATA:
        return f"{node} has no data ({said.disk}): name the member whose disk is to be kept"
    disks = {n for n in said.listed if (a := view.announcements.get(n)) is not None and a.disk in m.DATA} | {node}
    sound = {member for member in disks if not view.announcements[member].damage}
    if said.listed and len(sound) >= majority_of(len(said.listed)):
        return f"{', '.join(sorted(sound))} are present with their disks, a majority: they recover by themselves"
    there = ", ".join(sorted(sound - {node}))
    return f"{there} is not lost, its disk is present: stop it first if it is to be given up as well" if there else None


def adopt(view: StoreView) -> str | None:
    """All members have to be converted and to serve: provisioning and repairs count on a supervisor beside each."""
    listed = m.listed(view)
    if not listed or not is_pending(view.announcements.values()):
        return f"no converted member reports a running broker to Redis. See: {STATUS}"
    if left := sorted(listed - view.announcements.keys()):
        return f"no supervisor runs for {', '.join(left)}: convert or start all members first"
    if older := m.unaware_of(view, OperationKind.ADOPT):
        return f"an older rmqcluster runs on {', '.join(older)}, which does not know this command: update it first"
    away = _why(view, listed)
    return f"all members have to serve, but {away}" if away else None


def by_command(view: StoreView, kind: OperationKind) -> str | None:
    """A member may be away: an unfinished conversion can keep clients out, so it must be possible to finish it."""
    if is_pending(view.announcements.values()):
        return f"this cluster is not adopted yet: {ADOPT}"
    if older := m.unaware_of(view, kind):
        return f"an older rmqcluster runs on {', '.join(older)}, which does not know this command: update it first"
    return None if m.serving(view) else "no member serves"


def _majority_without(view: StoreView, node: str) -> str | None:
    everybody = m.listed(view)
    left, needed = m.serving(view) - {node}, majority_of(len(everybody))
    if len(left) >= needed:
        return None
    why = _why(view, everybody - {node})
    return (
        f"without {node} only {len(left)} of {len(everybody)} members would serve, and {needed} are needed"
        f"{f': {why}' if why else ''}"
    )


def _why(view: StoreView, nodes: Iterable[str]) -> str:
    return "; ".join(f"{node} {words}" for node in sorted(nodes) if (words := m.not_serving(view, node)))
