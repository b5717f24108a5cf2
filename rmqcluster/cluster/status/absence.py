"""Status checks for members that do not serve, because they are lost, stopped, failed, frozen, held or joining.

If a majority is absent, `majority` gives the advice once for all of them.

A *check* takes a `Picture` of the cluster and yields `Note`s (both in `picture.py`). A note has a fact, what happens
next by itself, and what the operator should do. `summary.py` runs the checks.
"""

from collections.abc import Iterator

from rmqcluster.base.commands import UP, Advice, Command, DeployCommand, ServiceCommand
from rmqcluster.base.hosting import Hosting
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core.disk import CLUSTER_DATA
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind
from rmqcluster.cluster.core.records import DISK_FAILED, EXITING, FROZEN, NO_MAJORITY, STOPPING
from rmqcluster.cluster.core.recovery import other_sound_disks, start_again_empty
from rmqcluster.cluster.core.remarks import Hold, HoldKind
from rmqcluster.cluster.status.causes import CORRECT_CONFIGURATION, fix_of
from rmqcluster.cluster.status.format import duration, in_full, name, names
from rmqcluster.cluster.status.members import known_views
from rmqcluster.cluster.status.model import MemberStatus
from rmqcluster.cluster.status.picture import Note, Picture

TWIN = "twin"  # the state of a supervisor whose node name another instance is using
_STATE_WORDS = {  # Descriptions of the states of members that have announced themselves, but send no heartbeat yet.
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
    """Report each held member. Advice that several of them share is given only once."""
    holds = _holds(picture)
    for node, hold in holds.items():
        if picture.change is not None and node not in picture.listed and hold.kind is HoldKind.FORGOTTEN:
            yield Note(f"{node} is not a member: expected while a change removes or adds it", harmless=True)
            continue
        same_advice = [other for other in holds if holds[other].do == hold.do]
        yield Note(
            f"{node} HELD: {hold.what}",
            f"{node} stays held (out of service) until an operator decides; its data is not touched",
            Advice(f"{', '.join(same_advice)}: ", hold.do or "decide as its HELD line says")
            if node == same_advice[0]
            else "",
            essential=True,
        )


def _holds(picture: Picture) -> dict[str, Hold]:
    """Return the hold of each held member, by node name."""
    return {
        member.node: announced.held
        for member in picture.members
        if (announced := picture.said(member.node)) and announced.held
    }


def failed(picture: Picture) -> Iterator[Note]:
    """Report the supervisors that have exited with an error, even while their containers keep restarting.

    A member that runs again, has a heartbeat or is held is left out. A node that is no known member is reported only
    for a while, and only if the cluster has a place left.
    """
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
            yield Note(reason, "", Advice(f"{name(node)}: ", _fix_and_start(picture, node, fix)), essential=True)
        elif _retries(picture, node):
            yield Note(reason, f"{node} is trying again", f"{node}: unless already done, {fix}", essential=True)


def _fix_and_start(picture: Picture, node: str, fix: str) -> Advice:
    """Advise on a failed start. Where `up` deploys the configuration, a restart would not bring the corrected one."""
    start = Advice("then start it again: ", ServiceCommand("start", node))
    if fix == CORRECT_CONFIGURATION and picture.has_up:
        return steps(Advice(f"{fix}, and test that: ", DeployCommand("check")), Advice("then apply it: ", UP))
    if fix == CORRECT_CONFIGURATION and picture.hosting is Hosting.HOSTS:
        return steps(Advice(f"{fix}, and test that on its host: ", Command("check")), start)
    if fix == CORRECT_CONFIGURATION and picture.hosting.is_docker:
        return Advice(f"{fix}, then build and deploy it again")
    return Advice(f"{fix}, ", start)


def _retries(picture: Picture, node: str) -> bool:
    """Tell whether a supervisor that had failed is starting again, and has no new trouble so far."""
    announced = picture.said(node)
    if announced is None or announced.trouble:  # A current trouble is reported in place of the last attempt's cause.
        return False
    is_starting = announced.state in ("starting", "waiting", "booting", "joining", "founding")
    return is_starting and node in picture.sources.past.retrying


def unresponsive(picture: Picture) -> Iterator[Note]:
    """Report the brokers that have booted, but no longer answer their own supervisor."""
    for member in picture.members:
        node = member.node
        announced = picture.said(member.node)
        if announced is None or member.held is not None or member.has_failed_disk:
            continue
        if announced.state == FROZEN:
            restart_seconds = announced.restart_seconds
            restart = (
                "restart it yourself, as no restart is due"
                if restart_seconds is None
                else "to save the wait, restart it"
            )
            yield Note(
                f"{node} FROZEN{picture.place(node)}: {in_full(announced.trouble) or 'its broker does not answer'}",
                ""
                if restart_seconds is None
                else f"the supervisor of {node} restarts its broker within {duration(restart_seconds)}",
                steps(f"check the load and the disk of {node}", restart),
                essential=True,
            )
        elif announced.answers is False or (_seems_silent(announced) and member.heartbeat_age_seconds is not None):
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
    """Report the members that the platform knows are not running, each with the command that starts it."""
    commands = picture.sources.start_commands
    advised_for_redis = Advice(picture.sources.store_fix).commands  # on the demo, one command starts all
    for node, command in sorted(commands.items()):
        if picture.is_restarted(node) and not picture.is_overdue(node):
            continue
        # Another check reports such a member as lost or stopped, so only the command is added here.
        is_reported = picture.said(node) is None and any(member.node == node for member in picture.members)
        reason = "" if is_reported else f"{node} does not run"
        same_command = ", ".join(other for other in sorted(commands) if commands[other] == command)
        advice = "" if command in advised_for_redis else Advice(f"start {same_command}: ", command)
        yield Note(reason, do=advice, harmless=is_reported, essential=True)


def majority(picture: Picture) -> Iterator[Note]:
    """Report a lost majority: whom the survivors wait for, and how to recover if none of them returns.

    No recovery is suggested without Redis, since a node that hears neither Redis nor its peers may itself be cut off.
    """
    if not picture.majority_lost or picture.cut_off:
        return
    shortfall = picture.shortfall
    absent = [node for node in sorted(picture.listed) if node not in picture.up]
    wiped = [node for node in absent if _without_disk(picture, node)]
    may_return = [node for node in absent if node not in wiped]
    may_recover = picture.sources.store is not None and all(picture.may_be_gone(node) for node in may_return)
    may_recover = may_recover and any(_may_be_kept(picture, node) for node in picture.listed)
    recover = _recovery(picture, absent) if may_recover else _new_start(picture)
    places = [name(node) + picture.place(node) for node in may_return]
    held_for_rollback = {node for node, hold in _holds(picture).items() if hold.kind is HoldKind.ROLLBACK}
    damaged = [node for node in absent if (member := picture.said(node)) is not None and member.damage]
    if len(may_return) < shortfall and held_for_rollback >= set(wiped):
        # No advice is needed here, because the holds of these members name both ways out.
        yield Note(f"{len(wiped)} of {len(picture.listed)} volumes are old copies ({names(wiped)})")
    elif damaged and len(set(may_return) - set(damaged)) < shortfall:
        # The holds of the damaged members name the way out that loses least.
        yield Note(f"{len(damaged)} of {len(picture.listed)} members have damaged files ({names(damaged)})")
    elif len(may_return) < shortfall:
        yield Note(
            f"{len(wiped)} of {len(picture.listed)} disks are gone ({names(wiped)}): a majority of the disks is lost",
            "nothing happens by itself; the remaining disks are kept as they are",
            steps(f"mount the original disks of {names(wiped)}", recover),
        )
    else:
        awaited = _some(shortfall, places)
        silent = [node for node in may_return if not (picture.said(node) or picture.failure(node))]
        unexplained = [node for node in silent if not picture.is_restarted(node) or picture.is_overdue(node)]
        offline = [name(node) + picture.place(node) for node in unexplained]
        hosts = " OR ".join(offline) if shortfall == 1 else _some(shortfall, offline)
        power_on = f"power on {hosts}, or fix the network there"
        for node in picture.up:
            yield Note(f"{node} WAITING for {awaited}")
        returning = "one missing member" if shortfall == 1 else f"{shortfall} missing members"
        announcements = [picture.said(node) for node in picture.up]
        some_boot = any(member is not None and member.broker is BrokerPhase.STARTING for member in announcements)
        # Booting takes longer, because after a simultaneous loss the members first have to find the newest disk.
        delay = "two minutes" if some_boot else "seconds"
        if offline and recover and _holds(picture):
            # The advice for a held member may restore the majority, and gives up less.
            yield Note("", do=recover, essential=True, is_last_resort=True)
            recover = ""
        yield Note(
            "" if picture.up else f"WAITING for {awaited}",
            f"the cluster serves within {delay} of {returning} returning. Running brokers are kept running",
            # A member that announces itself is powered on already, and its own line says what it needs.
            steps(power_on, recover) if offline else "",
        )
    yield Note("", dont="delete volumes or give up members (docker volume rm, clean, forget)")


def _recovery(picture: Picture, absent: list[str]) -> str:
    """Advise `recover`. It keeps only one disk, and is refused while another member with a sound one is present."""
    survivor = next((node for node in picture.up if _may_be_kept(picture, node)), "NODE")
    others = [node for node in picture.up if node != survivor]
    store = picture.sources.store
    if store is not None and survivor in store.announcements:
        others += [node for node in other_sound_disks(store.announcements, survivor) if node not in others]
    stop_others = f", stop {names(others)}, whose data is given up too, and then" if others else ""
    condition = f"only if the disks of {names(absent)} are all gone for good"
    return Advice(f"{condition}{stop_others}: ", Command(f"recover --from {survivor}"))


def _new_start(picture: Picture) -> str:
    """Advise starting again empty if all members are present and none has a member's data, or return "".

    A broker that boots with the data of an unfinished founding or join would wait for ever then, and `recover` does not
    continue from such a disk. It may still have the last copy of the definitions.
    """
    announcements = {node: picture.said(node) for node in sorted({*picture.listed, *picture.up})}
    unconfirmed = [node for node, said in announcements.items() if said and said.disk is DiskKind.UNCOMMITTED]
    lost = {node for node, hold in _holds(picture).items() if hold.kind is HoldKind.BLANK_DISK}
    blank = {node for node, said in announcements.items() if said and said.disk is DiskKind.BLANK}
    if not unconfirmed or not announcements.keys() <= lost | blank | set(unconfirmed):
        return ""
    used = names([node for node in announcements if node not in blank])
    keep = f"Keep the old volume of {names(unconfirmed)}, which may have the only accounts and definitions"
    return f"{start_again_empty(used)}. {keep}"


def _may_be_kept(picture: Picture, node: str) -> bool:
    """Tell whether `recover` might continue from this member. It is not held, nor known to lack a member's data."""
    announced = picture.said(node)
    return node not in _holds(picture) and (announced is None or announced.disk in CLUSTER_DATA)


def _some(needed: int, places: list[str]) -> str:
    """List the members in `places`, preceded by "any N of: " if only some of them are needed."""
    return ("" if len(places) <= needed else f"any {needed} of: ") + ", ".join(places)


def _without_disk(picture: Picture, node: str) -> bool:
    """Tell whether `node` announces that its disk is blank, or has lost its data."""
    announced = picture.said(node)
    return announced is not None and announced.disk in (DiskKind.AMNESIC, DiskKind.BLANK)


def absent(picture: Picture) -> Iterator[Note]:
    """Report the members that have no heartbeat or are stopping, unless another check explains why.

    Nothing is reported while Redis is unreadable.
    """
    store = picture.sources.store
    if store is None:
        return
    # The members that are not ready yet, grouped by their state and by whether they are free of trouble.
    not_ready: dict[tuple[str, bool], list[str]] = {}
    for member in picture.members:
        is_expected = picture.is_restarted(member.node) and member.state not in (NO_MAJORITY, TWIN)
        is_expected = is_expected and not picture.is_overdue(member.node)
        if member.held is not None or is_expected or member.node in picture.unconverted:
            continue
        if member.heartbeat_age_seconds is not None and member.state != STOPPING:
            continue
        if picture.is_wiped(member.node) or picture.is_replaced(member.node) or picture.limps(member.node):
            continue  # `operations.blank` or `links.notes` reports it
        announced = picture.said(member.node)
        if announced is not None and (announced.state in (FROZEN, DISK_FAILED) or announced.answers is False):
            continue
        if not member.running and (picture.failure(member.node) or _retries(picture, member.node)):
            continue  # `failed` reports it, with the cause
        leaving = _leaving(member, announced.broker) if announced is not None else None
        if leaving is not None:
            yield leaving
        elif announced is not None:
            not_ready.setdefault((member.state or "state unknown", not announced.trouble), []).append(member.node)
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
    for (state, is_untroubled), nodes in not_ready.items():
        subject = names(nodes) if len(nodes) == 1 else f"each of {names(nodes)}"
        yield Note(
            f"{names(nodes)} {'are' if len(nodes) > 1 else 'is'} not ready yet: {_STATE_WORDS.get(state, state)}",
            f"{subject} is ready as soon as a majority of the brokers confirms its membership" if is_untroubled else "",
            harmless=is_untroubled and picture.change is not None and picture.listed.isdisjoint(nodes),
        )


def _leaving(member: MemberStatus, broker: BrokerPhase) -> Note | None:
    """Return the note for a member that is stopping, has paused or has a twin, and so will not register now.

    Returns None for any other member.
    """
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
    """Return the note for a member without a supervisor or a running broker, which was either stopped or lost."""
    node = member.node
    stopped_seconds = picture.sources.past.stopped_seconds.get(node)
    if stopped_seconds is not None:
        reason = f"{node} STOPPED {duration(stopped_seconds)} ago{picture.place(node)} on request"
        if picture.majority_lost:
            return Note(reason)
        outlook = f"once started again, {node} rejoins by itself with its disk"
        # A start leaves no trace in the history if it fails before the supervisor has its settings and Redis.
        advice = steps(
            Advice(f"start {node} when it is needed: ", ServiceCommand("start", node)),
            Advice("if a start has failed, read its log: ", Command(f"logs {node}")),
        )
        return Note(reason, outlook, advice)
    peer_views = {other: view for other, view in known_views(picture.sources).items() if other != node}
    blind_count = sum(1 for view in peer_views.values() if node not in view.running)
    lost_seconds = picture.lost_seconds(node)
    lost = "LOST" if lost_seconds is None else f"LOST {duration(lost_seconds)}"
    peer_report = f", {blind_count} of {len(peer_views)} peers do not see it" if peer_views else ""
    reason = f"{node} {lost}{picture.place(node)}: no heartbeat{peer_report}"
    if picture.majority_lost:
        return Note(reason)  # `majority` gives the advice, once for all absent members
    outlook = f"{node} is not removed automatically: it keeps its place until it returns with its disk"
    return Note(reason, outlook, _advice_for_lost(picture, node))


def _seems_silent(said: Announcement) -> bool:
    """Tell whether a broker is announced as ready, but with neither a view nor a word on whether it answers."""
    return said.broker is BrokerPhase.READY and said.view is None and said.answers is None


def _advice_for_lost(picture: Picture, node: str) -> Advice:
    """Advise on a lost member. Replacing or forgetting it is offered only if it may be gone and a majority serves."""
    forget = Command(f"forget {node}")
    holds_with_forget = {hold.kind for hold in _holds(picture).values() if forget.words in hold.commands}
    if HoldKind.RENAMED in holds_with_forget:
        return Advice()  # Its volume runs under another name, whose hold has all the advice.
    actions: list[str] = []
    if node not in picture.sources.start_commands:  # otherwise `startable` has the command
        actions += [
            Advice(f"start the host or container of {node}: ", ServiceCommand("start", node)),
            Advice("if it runs or keeps exiting, check its network and read its log: ", Command(f"logs {node}")),
        ]
    if picture.serving >= picture.needed and picture.may_be_gone(node) and not picture.is_adopting:
        start_blank = f"if its disk is gone for good, start {node} with an empty one. If status then shows it as HELD: "
        actions.append(Advice(start_blank, Command(f"replace {node}")))
        if not holds_with_forget:
            actions.append(Advice("if it is never to return, remove it from the cluster: ", forget))
    return steps(*actions)
