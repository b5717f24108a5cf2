"""Combines the verdict, its headline and all checks into one `Status`.

The text follows the operator's view: facts first, then NEXT, then DO, with "nothing" when nothing is needed.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace

from rmqcluster.base.commands import Advice, Command
from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.cluster.core.operations import OperationKind, in_words
from rmqcluster.cluster.core.records import Moved
from rmqcluster.cluster.core.remarks import NoteKind
from rmqcluster.cluster.status import absence as absence
from rmqcluster.cluster.status import checks as checks
from rmqcluster.cluster.status import disks, logins, notices, risks, single_copies, tasks, warnings
from rmqcluster.cluster.status import operations as acts
from rmqcluster.cluster.status.checks import store_trouble
from rmqcluster.cluster.status.format import advice_for, duration, in_full, name, names, short_name, shown
from rmqcluster.cluster.status.members import known_views
from rmqcluster.cluster.status.model import DONT, MemberStatus, OperationStatus, Sources, Status, Verdict
from rmqcluster.cluster.status.operations import uninspected
from rmqcluster.cluster.status.picture import Note, Picture, picture_of

# In the order in which they are read.
CHECKS: tuple[Callable[[Picture], Iterator[Note]], ...] = (
    notices.change,
    notices.pending,
    acts.paused,
    checks.redis,
    checks.founding_again,
    checks.postgres,
    checks.went_back,
    checks.alarm,
    disks.notes,
    absence.majority,
    absence.held,
    absence.failed,
    absence.unresponsive,
    logins.notes,
    checks.troubled,
    acts.blank,
    acts.restored,
    checks.forming,
    absence.startable,
    absence.absent,
    acts.maintenance,
    acts.operation,
    acts.queues,
    checks.strays,
    checks.unseen,
    checks.identity,
    checks.labels,
    checks.count,
    checks.proxies,
    checks.task_services,
    tasks.notes,
    notices.versions,
    risks.notes,
)
NOT_CAUGHT_UP = "the monitor has not yet seen all replicas caught up"


def lacking(picture: Picture) -> str:
    """Why no member may be stopped; "" when all that the brokers list serve, and all replicas have caught up.

    Only redundancy counts. Sizes, versions, accounts and alarms do not, as a restart may be what fixes them.
    """
    return next(_obstacles(picture), "")


def _obstacles(picture: Picture) -> Iterator[str]:
    if picture.sources.store is None:
        yield store_trouble(picture)
    yield from (note.reason for note in checks.founding_again(picture))
    if not picture.listed:
        yield "no broker lists any member"
    for member in picture.members:
        if member.node in picture.listed and (why := _not_serving(picture, member)):
            yield shown(f"{member.node} {why}")
    for node, view in sorted(known_views(picture.sources).items()):
        for other in sorted(picture.listed - view.running):
            yield f"{name(node)} does not see {name(other)}"
    if picture.operation is not None:
        yield f"an operation is under way: {shown(in_words(picture.operation), 200)}"
    yield from (note.reason for note in uninspected(picture))
    # The lease holder names the instances only after an inspection that began when all of them served.
    inspected = picture.coordinator.whole if picture.coordinator is not None else frozenset()
    if not all(
        (said := picture.said(node)) and said.instance in inspected for node in picture.listed - picture.unconverted
    ):
        yield NOT_CAUGHT_UP


def _not_serving(picture: Picture, member: MemberStatus) -> str:
    said = picture.said(member.node)
    if member.held is not None:
        return f"is held: {member.held}"
    if not (member.serves and member.takes_clients):
        return f"does not serve: {member.state or 'its state is unknown'}"
    if member.node in picture.unconverted:
        return ""
    if said is None or not member.proven:
        return "is not ready (confirmed by peers, registered in Redis)"
    return "" if said.broker is BrokerPhase.READY and said.view is not None else "has a broker that does not answer"


def summarise(sources: Sources) -> Status:
    """Make the status from everything that was read: the only entry of this package."""
    picture = picture_of(sources)
    store = sources.store
    found = [note for check in CHECKS for note in check(picture)]
    if picture.serving < picture.needed or picture.is_adopting or (store is not None and store.paused):
        found = [replace(note, next="") if note.by_monitor else note for note in found]
    bad = [note for note in found if not note.harmless] or list(acts.uninspected(picture))
    verdict = _verdict(picture, bool(bad))
    found += single_copies.notes(picture, verdict is Verdict.HEALTHY)
    record = store.record if store else None
    advice = [_advice(note, sources) for note in (*found, *bad, *_unexplained(found, bad))]
    essential = [note for note in found if note.essential]
    warning_count = warnings.counted(sources.workload)
    if warning_count and not any(note.do for note in bad):  # the line is short, and a repair comes first
        advice.insert(0, Advice("follow the remedy of each warning"))
    return Status(
        verdict=verdict,
        headline=_headline(picture, verdict) + (f" {warning_count}." if warning_count else ""),
        reasons=_unique(note.reason for note in bad),
        next=_unique(note.next for note in (*found, *bad)),
        do=tuple(dict.fromkeys(filter(None, advice))),
        dont=_unique(note.dont for note in found),
        cluster_id=_cluster_id(sources, record.cluster_id if record else None),
        size=sources.policy.size,
        epoch=store.epoch if store else None,
        master=name(store.master) if store and store.master else None,
        paused=shown(store.paused) if store and store.paused else None,
        members=picture.members,
        redis_reachable=store is not None,
        redis_last_contact_seconds=_last_contact(sources),
        redis_warnings=_unique(store.warnings if store else ()),
        redis_trouble="" if store else checks.store_trouble(picture),
        redis_fix="" if store else shown(sources.store_fix),
        queue_notes=picture.coordinator.notes if picture.coordinator else (),
        proxies=sources.proxies,
        tasks=sources.tasks,
        affects_only_tasks=_affects_only_tasks(picture, bad),
        missing_services=(*sources.stopped_services, *(["a proxy"] if any(checks.proxies(picture)) else [])),
        single_copies=picture.single_copies,
        operation=_operation(picture),
        moved=_moved(sources),
        notes=_unique(note.reason for note in found if note.harmless),
        warning_notes=tuple((in_full(note.reason), _advice(note, sources)) for note in found if note.is_warning),
        findings=tuple((in_full(note.reason), _advice(note, sources)) for note in bad if note.reason),
        inspected_seconds=picture.inspected_seconds,
        alarms=picture.alarms,
        risks=risks.judged(picture),
        lacking=lacking(picture),
        not_whole=_not_whole(picture, verdict, bad),
        change=shown(picture.change.text) if picture.change else None,
        versions=frozenset(picture.versions.values()),
        pending_flags=picture.pending_flags,
        unconverted=picture.unconverted,
        operator_shell=sources.operator_shell,
        workload=sources.workload,
        essential=frozenset(text for note in essential for text in (in_full(note.reason), _advice(note, sources))),
    )


def _advice(note: Note, sources: Sources) -> Advice:
    return advice_for(sources.operator_shell, DONT + note.dont if note.dont else note.do)


def _unexplained(found: list[Note], bad: list[Note]) -> Iterator[Note]:
    """There is never nothing to do while something is wrong and nothing is under way."""
    advised = any(note.do for note in bad)
    if bad and not advised and not any(note.next for note in (*found, *bad)):
        yield Note("", do=Advice("see what each member waits for: ", Command("explain")))


def _verdict(picture: Picture, has_reasons: bool) -> Verdict:
    if picture.serving < picture.needed:
        nothing_read = picture.sources.store is None and not picture.members
        may_serve = picture.undecided and picture.serving + picture.undecided >= picture.needed
        return Verdict.UNKNOWN if nothing_read or may_serve else Verdict.UNAVAILABLE
    if logins.is_outage(picture):
        return Verdict.UNAVAILABLE
    return Verdict.DEGRADED if has_reasons else Verdict.HEALTHY


def _affects_only_tasks(picture: Picture, bad: list[Note]) -> bool:
    of_tasks = [*checks.postgres(picture), *tasks.notes(picture)]
    return bool(bad) and all(note in of_tasks for note in bad)


def _not_whole(picture: Picture, verdict: Verdict, bad: Iterable[Note]) -> str:
    reasons = [shown(note.reason) for note in bad if not note.restarts_fix]
    if reasons or verdict in (Verdict.UNKNOWN, Verdict.UNAVAILABLE):
        return reasons[0] if reasons else _headline(picture, verdict)
    return "" if picture.is_fully_replicated else NOT_CAUGHT_UP


def _headline(picture: Picture, verdict: Verdict) -> str:
    locked = logins.locked(picture)
    sources = picture.sources
    open_members = [member for member in picture.members if member.serves and member.takes_clients]
    open_to_clients = [short_name(member.node) for member in open_members if member not in locked]
    count = f"{len(open_to_clients)} of {picture.total}"
    if picture.serving >= picture.needed and (of_logins := logins.headline(picture)):
        return f"{verdict.name}  {of_logins}"
    if verdict is Verdict.UNKNOWN:
        return f"UNKNOWN  {picture.serving} of {picture.total} brokers seen to run; the others could not be read."
    if verdict is Verdict.UNAVAILABLE:
        return f"UNAVAILABLE{_since(_unavailable_seconds(picture))}  {_unavailable(picture)}"
    if picture.alarms:
        return f"BLOCKED  publishers blocked on ALL nodes; consumers work. {count} members serve."
    if sources.store is None:
        clients = ", clients unaffected" if len(open_to_clients) == picture.total else ""
        return f"COORDINATION LOST{_since(sources.store_lost_seconds)}. Brokers {count} serve{clients}."
    if verdict is Verdict.HEALTHY:
        return f"HEALTHY  {count} members serve."
    via = f", clients OK via {' '.join(open_to_clients)}" if 0 < len(open_to_clients) < picture.total else ""
    via = via if _were_vhosts_seen_to_serve(picture) else ""
    last = " One more loss stops all quorum queues." if picture.serving == picture.needed > 1 else ""
    return f"DEGRADED  {count} members serve{via}.{last}"


def _were_vhosts_seen_to_serve(picture: Picture) -> bool:
    if picture.coordinator is None or any(uninspected(picture)):
        return False
    if OperationKind.RESTART_VHOSTS not in picture.coordinator.operations:  # an earlier release does not look
        return False
    return not any(note.kind is NoteKind.REFUSING for note in picture.coordinator.notes)


def _since(seconds: float | None) -> str:
    return "" if seconds is None else f" {duration(seconds)}"


def _unavailable(picture: Picture) -> str:
    store = picture.sources.store
    if not picture.listed and store is not None and store.record is None:
        policy = picture.sources.policy
        return (
            f"no cluster yet: {len(store.announcements)} of {policy.size} nodes have announced themselves, "
            f"and {policy.majority} are needed."
        )
    up = len(picture.up)
    if diskless := [member.node for member in picture.members if member.has_failed_disk]:
        return f"{picture.serving} of {picture.total} serve; the disk of {names(diskless)} takes no writes."
    if frozen := picture.unresponsive:
        return (
            f"{picture.serving} of {picture.total} serve; no answer from the broker of {names(frozen)}. "
            "Data on the disks is kept."
        )
    if up >= picture.needed:
        return f"{up} of {picture.total} up, {picture.serving} serve: the others boot. Data on the disks is kept."
    return f"{up} of {picture.total} up; metadata and quorum queues have no majority. Data on the disks is kept."


def _unavailable_seconds(picture: Picture) -> float | None:
    """Since the majority was lost: the time of the loss that broke it."""
    past = picture.sources.past
    ages = (picture.lost_seconds(node) for node in picture.listed.difference(picture.up))
    losses = sorted((age for age in ages if age is not None), reverse=True)
    decisive = len(picture.listed) - picture.needed
    return losses[decisive] if picture.majority_lost and len(losses) > decisive else past.minority_seconds


def _last_contact(sources: Sources) -> float | None:
    if sources.store is not None:
        return round(sources.store_age_seconds, 1)
    return None if sources.last_contact_seconds is None else round(sources.last_contact_seconds, 1)


def _cluster_id(sources: Sources, recorded: str | None) -> str | None:
    """The record in Redis, else the one id that every disk carries."""
    if recorded:
        return shown(recorded, 120)
    said = [*(sources.store.announcements if sources.store else {}).values(), *sources.reports.values()]
    ids = {one.cluster_id for one in said if one.cluster_id} | ({sources.cluster_id} - {None})
    only = ids.pop() if len(ids) == 1 else None
    return shown(only, 120) if only else None


def _operation(picture: Picture) -> OperationStatus | None:
    found = picture.operation
    if found is None:
        return None
    left = round(picture.operation_left_seconds, 1)
    return OperationStatus(found.kind, name(found.subject), name(found.by), round(found.since, 3), left, found.epoch)


def _moved(sources: Sources) -> Moved | None:
    """The last move, if the label is still there."""
    moved = sources.past.moved
    if moved is None or sources.store is None or sources.store.master != moved.to:
        return None
    return Moved(name(moved.was), name(moved.to), moved.at, moved.epoch)


def _unique(texts: Iterable[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(in_full(text) for text in texts if text))
