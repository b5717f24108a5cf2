"""Run all status checks, and combine their notes with the verdict and its headline into one `Status`.

A *check* takes a `Picture` of the cluster and yields `Note`s (both in `picture.py`). Their parts are sorted the way an
operator reads them: the facts, then what happens next by itself, then what to do.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace

from rmqcluster.base.commands import Advice, Command
from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.cluster.core.operations import in_words
from rmqcluster.cluster.core.records import Moved
from rmqcluster.cluster.core.remarks import NoteKind
from rmqcluster.cluster.status import (
    absence,
    backups,
    checks,
    disks,
    expiry,
    ineffective,
    links,
    logins,
    notices,
    operations,
    overlay,
    progress,
    risks,
    single_copies,
    sites,
    tasks,
    warnings,
)
from rmqcluster.cluster.status.checks import store_trouble
from rmqcluster.cluster.status.claims import claims_of
from rmqcluster.cluster.status.format import advice_for, duration, in_full, name, names, short_name, shown
from rmqcluster.cluster.status.members import known_views
from rmqcluster.cluster.status.model import DONT, Claims, MemberStatus, OperationStatus, Sources, Status, Verdict
from rmqcluster.cluster.status.operations import uninspected
from rmqcluster.cluster.status.picture import Note, Picture, picture_of

# The operator reads the notes in the order of these checks.
CHECKS: tuple[Callable[[Picture], Iterator[Note]], ...] = (
    sites.notes,
    notices.change,
    notices.unfinished,
    notices.pending,
    operations.paused,
    overlay.notes,
    links.notes,
    expiry.notes,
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
    ineffective.notes,
    operations.blank,
    operations.restored,
    checks.forming,
    absence.startable,
    absence.absent,
    operations.maintenance,
    operations.operation,
    progress.notes,
    operations.queues,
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
# Across a broken overlay, Redis and members look lost although they run. Only these checks may give advice then.
ADVISING_ACROSS_BROKEN_OVERLAY = (operations.paused, overlay.notes, expiry.notes, checks.alarm, disks.notes)
ADVISING_TO_START = (absence.majority, checks.forming, absence.absent, checks.count)
NOT_CAUGHT_UP = "the monitor has not yet seen all replicas caught up"


def lacking(picture: Picture) -> str:
    """Return why no member may be stopped now, or "" if all listed members serve and all replicas have caught up.

    To be sure of that, Redis must be readable, the last inspection recent, and no operation under way. Sizes, versions,
    accounts and alarms do not count, because a restart may be what fixes them.
    """
    return next(_obstacles(picture), "")


def _obstacles(picture: Picture) -> Iterator[str]:
    """Yield every reason against stopping a member, the most fundamental first."""
    if picture.sources.store is None:
        yield store_trouble(picture)
    yield from (note.reason for note in checks.founding_again(picture))
    if not picture.listed:
        yield "no broker lists any member"
    for member in picture.members:
        if member.node in picture.listed and (reason := _not_serving(picture, member)):
            yield shown(f"{member.node} {reason}")
    for node, view in sorted(known_views(picture.sources).items()):
        for other in sorted(picture.listed - view.running):
            yield f"{name(node)} does not see {name(other)}"
    if picture.operation is not None:
        yield f"an operation is under way: {shown(in_words(picture.operation), 200)}"
    yield from (note.reason for note in uninspected(picture))
    # The lease holder announces these instances only after an inspection that began while all of them served.
    inspected_instances = picture.coordinator.whole if picture.coordinator is not None else frozenset()
    if not all(
        (announced := picture.said(node)) and announced.instance in inspected_instances
        for node in picture.listed - picture.unconverted
    ):
        yield NOT_CAUGHT_UP


def _not_serving(picture: Picture, member: MemberStatus) -> str:
    """Return why this member does not fully serve, as the rest of a sentence about it, or "" if it does."""
    announced = picture.said(member.node)
    if member.held is not None:
        return f"is held: {member.held}"
    if not (member.serves and member.takes_clients):
        return f"does not serve: {member.state or 'its state is unknown'}"
    if member.node in picture.unconverted:
        return ""
    if announced is None or not member.proven:
        return "is not ready (confirmed by peers, registered in Redis)"
    return (
        ""
        if announced.broker is BrokerPhase.READY and announced.view is not None
        else "has a broker that does not answer"
    )


def summarise(sources: Sources) -> Status:
    """Build the status from everything that was read. This is the entry point of the package."""
    picture = picture_of(sources)
    store = sources.store
    notes = list(_notes(picture))
    # Do not promise an action of the monitor while it cannot act.
    if picture.serving < picture.needed or picture.is_adopting or (store is not None and store.paused):
        notes = [replace(note, next="") if note.by_monitor else note for note in notes]
    problems = [note for note in notes if not note.harmless] or list(operations.uninspected(picture))
    verdict = _verdict(picture, bool(problems))
    notes += single_copies.notes(picture, verdict is Verdict.HEALTHY)
    notes += backups.notes(picture, verdict is Verdict.HEALTHY)
    claims = claims_of(picture)
    record = store.record if store else None
    advising = sorted((*notes, *problems, *_unexplained(notes, problems)), key=lambda note: note.is_last_resort)
    advice = [_advice(note, sources) for note in advising]
    essential = [note for note in notes if note.essential]
    warning_text = warnings.counted(sources.workload)
    # Only a few pieces of advice are shown, so the warnings give way to the advice for a problem.
    if warning_text and not any(note.do for note in problems):
        advice.insert(0, Advice("follow the remedy of each warning"))
    return Status(
        verdict=verdict,
        headline=_headline(picture, verdict, claims) + (f" {warning_text}." if warning_text else ""),
        reasons=_unique(note.reason for note in problems),
        next=_unique(note.next for note in (*notes, *problems)),
        do=tuple(dict.fromkeys(filter(None, advice))),
        dont=_unique(note.dont for note in notes),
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
        affects_only_tasks=_affects_only_tasks(picture, problems),
        missing_services=(*sources.stopped_services, *(["a proxy"] if any(checks.proxies(picture)) else [])),
        single_copies=picture.single_copies,
        operation=_operation(picture),
        moved=_moved(sources),
        notes=_unique(note.reason for note in notes if note.harmless),
        warning_notes=tuple((in_full(note.reason), _advice(note, sources)) for note in notes if note.is_warning),
        findings=tuple((in_full(note.reason), _advice(note, sources)) for note in problems if note.reason),
        inspected_seconds=picture.inspected_seconds,
        alarms=picture.alarms,
        risks=risks.judged(picture),
        backups=backups.described(picture),
        notifies=picture.coordinator.notifies if picture.coordinator else None,
        lacking=lacking(picture),
        not_whole=_not_whole(picture, verdict, problems),
        change=shown(picture.change.text) if picture.change else None,
        unfinished_rollout=picture.unfinished_rollout,
        closed=picture.closed_phase or None,
        versions=frozenset(picture.versions.values()),
        pending_flags=picture.pending_flags,
        unconverted=picture.unconverted,
        operator_shell=sources.operator_shell,
        workload=sources.workload,
        links=picture.links,
        claims=claims,
        progress=picture.progress,
        essential=frozenset(text for note in essential for text in (in_full(note.reason), _advice(note, sources))),
    )


def _notes(picture: Picture) -> Iterator[Note]:
    """Run all checks, and correct their advice by what a Swarm manager knows."""
    instead_of_starting = overlay.instead_of_starting(picture)
    for check in CHECKS:
        if picture.sources.overlay.faults and check not in ADVISING_ACROSS_BROKEN_OVERLAY:
            if check is not checks.redis:  # Its facts are errors that include their advice.
                yield from (replace(note, do="") for note in check(picture))
        elif instead_of_starting and check in ADVISING_TO_START:
            yield from (replace(note, do=instead_of_starting) if note.do else note for note in check(picture))
        else:
            yield from check(picture)


def _advice(note: Note, sources: Sources) -> Advice:
    """Return what a note says to do, or not to do, written for the operator's shell."""
    return advice_for(sources.operator_shell, DONT + note.dont if note.dont else note.do)


def _unexplained(notes: list[Note], problems: list[Note]) -> Iterator[Note]:
    """Yield the advice to run `explain`, if something is wrong and no note says what to do or what happens next."""
    has_advice = any(note.do for note in problems)
    if problems and not has_advice and not any(note.next for note in (*notes, *problems)):
        yield Note("", do=Advice("see what each member waits for: ", Command("explain")))


def _verdict(picture: Picture, has_reasons: bool) -> Verdict:
    """Choose the verdict. Without a serving majority it is UNAVAILABLE, or UNKNOWN if too little could be read.

    It is also UNAVAILABLE if every member that is open to clients refuses their logins.
    """
    if picture.serving < picture.needed:
        nothing_read = picture.sources.store is None and not picture.members
        may_serve = picture.undecided and picture.serving + picture.undecided >= picture.needed
        return Verdict.UNKNOWN if nothing_read or may_serve else Verdict.UNAVAILABLE
    if logins.is_outage(picture):
        return Verdict.UNAVAILABLE
    return Verdict.DEGRADED if has_reasons else Verdict.HEALTHY


def _affects_only_tasks(picture: Picture, problems: list[Note]) -> bool:
    """Tell whether there are problems, and all of them concern tasks or their database."""
    task_notes = [*checks.postgres(picture), *tasks.notes(picture)]
    return bool(problems) and all(note in task_notes for note in problems)


def _not_whole(picture: Picture, verdict: Verdict, problems: Iterable[Note]) -> str:
    """Return what `wait --whole` still waits for, or "" if nothing. Problems that a restart may fix do not count."""
    reasons = [shown(note.reason) for note in problems if not note.restarts_fix]
    if reasons or verdict in (Verdict.UNKNOWN, Verdict.UNAVAILABLE):
        return reasons[0] if reasons else _headline(picture, verdict, claims_of(picture))
    return "" if picture.is_fully_replicated else NOT_CAUGHT_UP


def _headline(picture: Picture, verdict: Verdict, claims: Claims) -> str:
    """Return the first line of the status: a word for the overall state, and what is known about clients."""
    sources = picture.sources
    count = f"{len(claims.open_members)} of {picture.total}"
    verb = "run" if claims.doubt else "serve"
    doubt = f" {claims.doubt}" if claims.doubt else ""
    if picture.closed_phase and verdict in (Verdict.HEALTHY, Verdict.DEGRADED):
        known = backups.described(picture)
        return sites.headline(picture, known.standby_behind_seconds if known else None)
    if picture.serving >= picture.needed and (login_headline := logins.headline(picture)):
        return f"{verdict.name}  {login_headline}"
    if picture.cut_off:
        return f"{verdict.name}  {names(picture.cut_off)} is CUT OFF, and cannot tell whether the others serve."
    if verdict is Verdict.UNKNOWN:
        return f"UNKNOWN  {picture.serving} of {picture.total} brokers seen to run; the others could not be read."
    if verdict is Verdict.UNAVAILABLE:
        return f"UNAVAILABLE{_since(_unavailable_seconds(picture))}  {_unavailable(picture)}"
    if picture.alarms:
        consumers = "; consumers work" if claims.can_consume else ""
        return f"BLOCKED  publishers blocked on ALL nodes{consumers}. {count} members {verb}.{doubt}"
    if picture.is_hampered:
        return f"DEGRADED  {count} members run, but a bad link or host may keep clients waiting."
    if sources.store is None:
        clients = ", clients unaffected by the loss of Redis" if claims.is_unaffected else ""
        return f"COORDINATION LOST{_since(sources.store_lost_seconds)}. Brokers {count} {verb}{clients}.{doubt}"
    if verdict is Verdict.HEALTHY:
        reservation = "as far as tested: " if doubt else ""
        return f"HEALTHY  {reservation}{count} members {verb}.{doubt}"
    via = ""
    may_be_stalled = operations.inspection_found(picture, NoteKind.STUCK)
    if operations.inspection_found(picture, NoteKind.LEADERLESS):
        via = ", but some queues stand still"
    elif claims.can_publish and len(claims.open_members) < picture.total and not may_be_stalled:
        via = f", clients OK via {' '.join(map(short_name, claims.serving))}"
    last_loss_warning = " One more loss stops all quorum queues." if picture.serving == picture.needed > 1 else ""
    return f"DEGRADED  {count} members {verb}{via}.{last_loss_warning}{doubt}"


def _since(seconds: float | None) -> str:
    """Return a duration with a space before it, or "" if it is unknown."""
    return "" if seconds is None else f" {duration(seconds)}"


def _unavailable(picture: Picture) -> str:
    """Return the rest of the headline of an unavailable cluster, which says why it does not serve."""
    store = picture.sources.store
    if not picture.listed and store is not None and store.record is None:
        policy = picture.sources.policy
        return (
            f"no cluster yet: {len(store.announcements)} of {policy.size} nodes have announced themselves, "
            f"and {policy.majority} are needed."
        )
    up_count = len(picture.up)
    serving = f"at most {picture.serving}" if picture.serving else "0"
    if failed_disks := [member.node for member in picture.members if member.has_failed_disk]:
        return f"{serving} of {picture.total} serve; the disk of {names(failed_disks)} takes no writes."
    if frozen := picture.unresponsive:
        return (
            f"{serving} of {picture.total} serve; no answer from the broker of {names(frozen)}. "
            "Data on the disks is kept."
        )
    if picture.shortfall <= 0:
        booting = "the others boot" if picture.serving else "they are booting"
        return f"{up_count} of {picture.total} up, {serving} serve: {booting}. Data on the disks is kept."
    return f"{up_count} of {picture.total} up; metadata and quorum queues have no majority. Data on the disks is kept."


def _unavailable_seconds(picture: Picture) -> float | None:
    """Return how long the cluster has been without a majority, counted from the loss that broke it."""
    past = picture.sources.past
    ages = (picture.lost_seconds(node) for node in picture.listed.difference(picture.up))
    loss_ages = sorted((age for age in ages if age is not None), reverse=True)
    tolerated_losses = len(picture.listed) - picture.needed
    return (
        loss_ages[tolerated_losses]
        if picture.majority_lost and len(loss_ages) > tolerated_losses
        else past.minority_seconds
    )


def _last_contact(sources: Sources) -> float | None:
    """Return the seconds since Redis last answered, or None if that is unknown."""
    if sources.store is not None:
        return round(sources.store_age_seconds, 1)
    return None if sources.last_contact_seconds is None else round(sources.last_contact_seconds, 1)


def _cluster_id(sources: Sources, recorded: str | None) -> str | None:
    """Return the cluster's id: the one recorded in Redis, or else the one on which all disks agree, if they do."""
    if recorded:
        return shown(recorded, 120)
    announcements = [*(sources.store.announcements if sources.store else {}).values(), *sources.reports.values()]
    ids = {announced.cluster_id for announced in announcements if announced.cluster_id} | (
        {sources.cluster_id} - {None}
    )
    only_id = ids.pop() if len(ids) == 1 else None
    return shown(only_id, 120) if only_id else None


def _operation(picture: Picture) -> OperationStatus | None:
    operation = picture.operation
    if operation is None:
        return None
    seconds_left = round(picture.operation_left_seconds, 1)
    return OperationStatus(
        operation.kind,
        name(operation.subject),
        name(operation.by),
        round(operation.since, 3),
        seconds_left,
        operation.epoch,
    )


def _moved(sources: Sources) -> Moved | None:
    """Return the last move of the master label, if the label is still where that move put it."""
    moved = sources.past.moved
    if moved is None or sources.store is None or sources.store.master != moved.to:
        return None
    return Moved(name(moved.was), name(moved.to), moved.at, moved.epoch)


def _unique(texts: Iterable[str]) -> tuple[str, ...]:
    """Return the texts in their order, made safe to show, without empty ones and duplicates."""
    return tuple(dict.fromkeys(in_full(text) for text in texts if text))
