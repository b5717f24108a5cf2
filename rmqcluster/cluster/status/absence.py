"""Members that are absent: lost, stopped, joining, held; and what it means when a majority is."""

from collections.abc import Iterator

from rmqcluster.base.commands import Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind
from rmqcluster.cluster.core.older_releases import seems_silent
from rmqcluster.cluster.core.records import DISK_FAILED, EXITING, FROZEN, NO_MAJORITY, STOPPING
from rmqcluster.cluster.core.remarks import Hold, HoldKind
from rmqcluster.cluster.status.causes import fix_of
from rmqcluster.cluster.status.format import duration, in_full, name, names
from rmqcluster.cluster.status.members import known_views
from rmqcluster.cluster.status.model import MemberStatus
from rmqcluster.cluster.status.picture import Note, Picture

TWIN = "twin"
_STATE_WORDS = {  # of members that have announced themselves, and send no heartbeat yet
    "starting": "the supervisor is starting",
    "waiting": "waiting to start the broker",
    "booting": "the broker is booting",
    "crashed": "the broker has crashed",
    "joining": "joining the cluster",
    "founding": "creating a new cluster",
    "unproven": "the broker runs, but a majority has not confirmed its membership",
    "member": "the broker runs, but Redis has no heartbeat from its supervisor",
}
STRANGER_SECONDS = 600.0  # how long the failed start of a node that is not a member is shown


def held(picture: Picture) -> Iterator[Note]:
    """Advice that several members share is given once."""
    holds = _holds(picture)
    for node, hold in holds.items():
        if picture.change is not None and node not in picture.listed and hold.kind is HoldKind.FORGOTTEN:
            yield Note(f"{node} is not a member: expected while a change removes or adds it", harmless=True)
            continue
        alike = [other for other in holds if holds[other].do == hold.do]
        yield Note(
            f"{node} HELD: {hold.what}",
            f"{node} stays held (out of service) until an operator decides; its data is not touched",
            Advice(f"{', '.join(alike)}: ", hold.do or "decide as its HELD line says") if node == alike[0] else "",
            essential=True,
        )


def _holds(picture: Picture) -> dict[str, Hold]:
    return {row.node: said.held for row in picture.members if (said := picture.said(row.node)) and said.held}


def failed(picture: Picture) -> Iterator[Note]:
    """Supervisors that exited with an error, also while their container is started over and over."""
    members = {member.node: member for member in picture.members}
    for node, (age, cause) in sorted(picture.sources.past.failed.items()):
        member = members.get(node)
        if member is None and (age > STRANGER_SECONDS or len(members) >= picture.total):
            continue
        if member is not None and (member.running or member.held or member.heartbeat_age_seconds is not None):
            continue
        fix = fix_of(cause) or "fix the cause on its FAILED line"
        reason = f"{name(node)} FAILED {duration(age)} ago{picture.place(node)}: {picture.quoted(cause)}"
        if picture.failure(node) is not None:
            yield Note(reason, "", f"{name(node)}: {fix}, then start it again", essential=True)
        elif _retries(picture, node):
            yield Note(reason, f"{node} is trying again", f"{node}: unless already done, {fix}", essential=True)


def _retries(picture: Picture, node: str) -> bool:
    said = picture.said(node)
    if said is None or said.trouble:  # a present trouble replaces the cause of the last attempt
        return False
    boots = said.state in ("starting", "waiting", "booting", "joining", "founding")
    return boots and node in picture.sources.past.retrying


def unresponsive(picture: Picture) -> Iterator[Note]:
    """Brokers that have booted and no longer answer their own supervisor."""
    for member in picture.members:
        node, said = member.node, picture.said(member.node)
        if said is None or member.held is not None or member.has_failed_disk:
            continue
        if said.state == FROZEN:
            due = said.restart_seconds
            restart = "restart it yourself, as no restart is due" if due is None else "to save the wait, restart it"
            yield Note(
                f"{node} FROZEN{picture.place(node)}: {in_full(said.trouble) or 'its broker does not answer'}",
                "" if due is None else f"the supervisor of {node} restarts its broker within {duration(due)}",
                steps(f"check the load and the disk of {node}", restart),
                essential=True,
            )
        elif said.answers is False or (seems_silent(said) and member.heartbeat_age_seconds is not None):
            yield Note(
                f"{node} UNRESPONSIVE{picture.place(node)}: its broker runs, but does not answer its supervisor",
                do=steps(
                    f"check the load and the disk of {node}",
                    "restart it if this lasts, unless it is only overloaded. Its supervisor cannot tell a hang from "
                    "overload, so it restarts the broker only after a majority of the members has lost contact with it",
                ),
                essential=True,
            )


def startable(picture: Picture) -> Iterator[Note]:
    """Members that the platform knows not to run, each with the command that starts it."""
    commands = picture.sources.start_commands
    for node, command in sorted(commands.items()):
        if picture.is_restarted(node) and not picture.is_overdue(node):
            continue
        is_reported = picture.said(node) is None and any(member.node == node for member in picture.members)
        reason = "" if is_reported else f"{node} does not run"
        started = ", ".join(other for other in sorted(commands) if commands[other] == command)
        yield Note(reason, do=Advice(f"start {started}: ", command), harmless=is_reported, essential=True)


def majority(picture: Picture) -> Iterator[Note]:
    """The members that the survivors wait for, and the one command for the case that none returns.

    Without Redis no recovery is suggested: a node that hears neither Redis nor the others may itself be cut off.
    """
    if not picture.majority_lost:
        return
    wanted = picture.needed - len(picture.up)
    absent = [node for node in sorted(picture.listed) if node not in picture.up]
    gone = [node for node in absent if _without_disk(picture, node)]
    useful = [node for node in absent if node not in gone]
    survivor = picture.up[0] if picture.up else None
    asked = Command(f"recover --from {survivor or 'NODE'}")
    lasts = picture.sources.store is not None and all(picture.may_be_gone(node) for node in useful)
    recover = Advice(f"only if the disks of {names(absent)} are all gone for good: ", asked) if lasts else ""
    places = [name(node) + picture.place(node) for node in useful]
    choosing = {node for node, hold in _holds(picture).items() if hold.kind is HoldKind.ROLLBACK}
    damaged = [node for node in absent if (disk := picture.said(node)) is not None and disk.damage]
    if len(useful) < wanted and choosing >= set(gone):  # their holds name both ways out
        yield Note(f"{len(gone)} of {len(picture.listed)} volumes are old copies ({names(gone)})")
    elif damaged and len(set(useful) - set(damaged)) < wanted:  # their holds name the way that loses least
        yield Note(f"{len(damaged)} of {len(picture.listed)} members have damaged files ({names(damaged)})")
    elif len(useful) < wanted:
        yield Note(
            f"{len(gone)} of {len(picture.listed)} disks are gone ({names(gone)}): a majority of the disks is lost",
            "nothing happens by itself; the remaining disks are kept as they are",
            steps(f"mount the original disks of {names(gone)}", recover),
        )
    else:
        whom = _some(wanted, places)
        silent = [node for node in useful if not (picture.said(node) or picture.failure(node))]
        unexplained = [node for node in silent if not picture.is_restarted(node) or picture.is_overdue(node)]
        off = [name(node) + picture.place(node) for node in unexplained]
        power = f"power on {' OR '.join(off) if wanted == 1 else _some(wanted, off)}, or fix the network there"
        for node in picture.up:
            yield Note(f"{node} WAITING for {whom}")
        returning = "one missing member" if wanted == 1 else f"{wanted} missing members"
        said = [picture.said(node) for node in picture.up]
        boots = any(one is not None and one.broker is BrokerPhase.STARTING for one in said)
        soon = "two minutes" if boots else "seconds"  # after a simultaneous loss the newest disk is determined first
        yield Note(
            "" if picture.up else f"WAITING for {whom}",
            f"the cluster serves within {soon} of {returning} returning. Running brokers are kept running",
            # A member that announces itself is powered on: its own line says what it needs.
            steps(power, recover) if off else "",
        )
    yield Note("", dont="delete volumes or give up members (docker volume rm, clean, forget)")


def _some(wanted: int, places: list[str]) -> str:
    return ("" if len(places) <= wanted else f"any {wanted} of: ") + ", ".join(places)


def _without_disk(picture: Picture, node: str) -> bool:
    said = picture.said(node)
    return said is not None and said.disk in (DiskKind.AMNESIC, DiskKind.BLANK)


def absent(picture: Picture) -> Iterator[Note]:
    """Members without a heartbeat, and members that are joining."""
    store = picture.sources.store
    if store is None:
        return
    on_the_way: dict[tuple[str, bool], list[str]] = {}  # by state, and whether they have no trouble
    for member in picture.members:
        expected = picture.is_restarted(member.node) and member.state not in (NO_MAJORITY, TWIN)
        expected = expected and not picture.is_overdue(member.node)
        if member.held is not None or expected or member.node in picture.unconverted:
            continue
        if member.heartbeat_age_seconds is not None and member.state != STOPPING:
            continue
        if picture.is_wiped(member.node) or picture.is_replaced(member.node):
            continue  # reported as a blank disk
        said = picture.said(member.node)
        if said is not None and (said.state in (FROZEN, DISK_FAILED) or said.answers is False):
            continue
        if not member.running and (picture.failure(member.node) or _retries(picture, member.node)):
            continue  # reported with its cause
        leaving = _leaving(member, said.broker) if said is not None else None
        if leaving is not None:
            yield leaving
        elif said is not None:
            on_the_way.setdefault((member.state or "state unknown", not said.trouble), []).append(member.node)
        elif member.running:
            yield Note(
                f"{member.node} has no heartbeat, but its broker runs: its supervisor hangs or cannot reach Redis",
                f"{member.node} stays a member, and is registered in Redis again with its next heartbeat",
                Advice(
                    f"check the supervisor of {member.node}, and whether it can reach Redis: ",
                    Command(f"logs {member.node}"),
                ),
            )
        else:
            yield _lost(picture, member)
    for (state, free), nodes in on_the_way.items():
        subject = names(nodes) if len(nodes) == 1 else f"each of {names(nodes)}"
        yield Note(
            f"{names(nodes)} {'are' if len(nodes) > 1 else 'is'} not ready yet: {_STATE_WORDS.get(state, state)}",
            f"{subject} is ready as soon as a majority of the brokers confirms its membership" if free else "",
            harmless=free and picture.change is not None and picture.listed.isdisjoint(nodes),
        )


def _leaving(member: MemberStatus, broker: BrokerPhase) -> Note | None:
    """Announced members that will not register now; None for those that will."""
    if member.state == STOPPING or (broker is BrokerPhase.STOPPING and member.state != EXITING):
        return Note(
            f"{member.node} is STOPPING on request",
            f"{member.node} shuts down; once started again, it rejoins by itself with its disk",
        )
    if member.state == NO_MAJORITY:
        return Note(
            f"{member.node} has PAUSED: its broker sees no majority",
            f"{member.node} resumes by itself when it sees a majority again",
            f"check the network between {member.node} and the others (ports 4369 and 25672)",
        )
    if member.state == TWIN:
        return Note(
            f"{member.node} is not registered: another instance sends heartbeats under its name",
            "only the first instance is counted as the member",
            f"stop one of the two instances of {member.node}, or give it its own host name",
        )
    return None


def _lost(picture: Picture, member: MemberStatus) -> Note:
    node = member.node
    stopped = picture.sources.past.stopped_seconds.get(node)
    if stopped is not None:
        reason = f"{node} STOPPED {duration(stopped)} ago{picture.place(node)} on request"
        if picture.majority_lost:
            return Note(reason)
        then = f"once started again, {node} rejoins by itself with its disk"
        return Note(reason, then, f"start {node} when it is needed")
    peers = {other: view for other, view in known_views(picture.sources).items() if other != node}
    blind = sum(1 for view in peers.values() if node not in view.running)
    since = picture.lost_seconds(node)
    lost = "LOST" if since is None else f"LOST {duration(since)}"
    seen = f", {blind} of {len(peers)} peers do not see it" if peers else ""
    reason = f"{node} {lost}{picture.place(node)}: no heartbeat{seen}"
    if picture.majority_lost:
        return Note(reason)  # what to do is reported once for all of them
    then = f"{node} is not removed automatically: it keeps its place until it returns with its disk"
    return Note(reason, then, _advice_for_lost(picture, node))


def _advice_for_lost(picture: Picture, node: str) -> Advice:
    actions: list[str] = []
    if node not in picture.sources.start_commands:  # otherwise `startable` has the command
        actions += [
            f"start the host or container of {node}",
            Advice("if it runs or keeps exiting, check its network and read its log: ", Command(f"logs {node}")),
        ]
    if picture.serving >= picture.needed and picture.may_be_gone(node) and not picture.is_adopting:
        blank = f"if its disk is gone for good, start {node} with an empty one. If status then shows it as HELD: "
        actions += [
            Advice(blank, Command(f"replace {node}")),
            Advice("if it is never to return, remove it from the cluster: ", Command(f"forget {node}")),
        ]
    return steps(*actions)
