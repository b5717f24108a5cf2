"""Makes incidents of the members' absences, and says what those meant for the clients."""

from collections.abc import Sequence

from rmqcluster.cluster.core.sightings import AbsenceCause
from rmqcluster.cluster.status.format import duration
from rmqcluster.cluster.status.incidents.absences import AbsenceTrace, Period, overlap, total_seconds
from rmqcluster.cluster.status.incidents.draft import IncidentDraft, member, members
from rmqcluster.cluster.status.incidents.incident import IncidentKind

FLAPPING_SECONDS = 600.0  # a member that fails again within this time continues its incident
_FAILURES = {
    AbsenceCause.CRASH: "crashed",
    AbsenceCause.ENDED: "had to be stopped",
    AbsenceCause.SILENT: "stopped answering",
    AbsenceCause.CUT_OFF: "lost the link to the other members",
    AbsenceCause.MINORITY: "lost the majority",
}


def place_absences(absences: Sequence[AbsenceTrace], changes: Sequence[IncidentDraft]) -> list[IncidentDraft]:
    """Add each planned absence to the change that has caused it. Return new incidents for all other absences.

    Those that overlap are one incident, and so are the repeated failures of one member.
    """
    drafts: list[IncidentDraft] = []
    for absence in absences:
        causes = (change for change in reversed(changes) if change.may_stop_members and change.covers(absence.began_at))
        change = next(causes, None) if absence.is_planned else None
        draft = change or _continued_by(absence, drafts)
        if draft is None and absence.cause is AbsenceCause.MINORITY:  # it follows from the others' absences
            candidates = (*drafts, *changes)
            draft = next((other for other in candidates if _overlaps(absence, other)), None)
        if draft is None:
            kind = IncidentKind.CHANGE if absence.is_planned else IncidentKind.OUTAGE
            drafts.append(draft := IncidentDraft(kind, absence.began_at, absence.began_at))
        draft.absences.append(absence)
        draft.events += absence.events
        if draft.ended_at is not None and draft not in changes:
            draft.ended_at = None if absence.ended_at is None else max(absence.ended_at, draft.ended_at)
    for draft in drafts:
        _describe(draft)
    return drafts


def _overlaps(absence: AbsenceTrace, draft: IncidentDraft) -> bool:
    began_at, ended_at = absence.period
    # A member may note that it has no majority at the very moment at which it misses the others.
    return any(overlap((began_at, ended_at + 0.001), other.period) for other in draft.absences)


def _continued_by(absence: AbsenceTrace, drafts: Sequence[IncidentDraft]) -> IncidentDraft | None:
    for draft in reversed(drafts):
        if absence.is_planned != (draft.kind is IncidentKind.CHANGE):
            continue
        if draft.ended_at is None or absence.began_at < draft.ended_at:
            return draft
        last = draft.absences[-1]
        is_same_trouble = not (absence.is_planned or absence.has_lost_disk or last.has_lost_disk)
        is_soon = absence.began_at < max(draft.ended_at, last.repeats_until) + FLAPPING_SECONDS
        if is_same_trouble and is_soon and all(other.node == absence.node for other in draft.absences):
            return draft
    return None


def _describe(draft: IncidentDraft) -> None:
    """Fill in the title and the ending of an incident that consists of absences."""
    own = [absence for absence in draft.absences if absence.cause is not AbsenceCause.MINORITY] or draft.absences
    nodes = {absence.node for absence in own}
    if wiped := {absence.node for absence in own if absence.has_lost_disk}:
        draft.kind = IncidentKind.LOST_DISK
        others = f", and {members(nodes - wiped)} went down" if nodes - wiped else ""
        draft.title = f"{members(wiped)} lost {'its disk' if len(wiped) == 1 else 'their disks'}{others}"
    elif draft.kind is IncidentKind.CHANGE:
        is_maintenance = all(absence.cause is AbsenceCause.DRAIN for absence in own)
        what = "drained" if is_maintenance else "stopped on request"
        draft.title = f"{members(nodes)} {'was' if len(nodes) == 1 else 'were'} {what}"
        draft.is_rollout = len(nodes) > 1  # the cluster was stopped, perhaps with its Redis
    else:
        failures = {_failure(absence) for absence in own}
        draft.title = f"{members(nodes)} {failures.pop() if len(failures) == 1 else 'went down'}"
        if len(nodes) == 1 and len(own) > 1:
            at_least = "at least " if any(absence.repeats_until for absence in own) else ""
            draft.title += f" {at_least}{len(own)} times"
    if draft.ended_at is not None:
        draft.ending = _ending(max(own, key=lambda absence: absence.period[1]))


def _failure(absence: AbsenceTrace) -> str:
    if absence.cause in _FAILURES:
        return _FAILURES[absence.cause]
    if absence.was_started:  # it had no time to say that it stops
        return "crashed"
    return "went down" if absence.cause is AbsenceCause.DOWN or absence.was_booted else "became unreachable"


def _ending(last: AbsenceTrace) -> str:
    name = member(last.node)
    if last.has_left:
        return f"{name} was removed from the cluster."
    if last.has_lost_disk:
        return f"{name} joined again with a blank disk, to be filled from the other members' replicas."
    if last.was_started:
        return f"{name} was started again, with its data."
    if last.was_booted:
        return f"The supervisor of {name} restarted its broker."
    return f"{name} came back without a restart."


def describe_effect(draft: IncidentDraft, without_majority: Sequence[Period], now: float) -> None:
    """Fill in how the absences of an incident have affected the clients."""
    absences = draft.absences
    periods = [absence.period for absence in absences]
    span = (min(began_at for began_at, _ in periods), max(ended_at for _, ended_at in periods))
    stops = [
        (max(stop[0], span[0]), min(stop[1], span[1]))
        for stop in without_majority
        if overlap(stop, span) and any(overlap(stop, period) for period in periods)
    ]
    is_known = not any(absence.cause is AbsenceCause.MISSING or absence.repeats_until for absence in absences)
    draft.affected_seconds = total_seconds(periods, now) if is_known else None

    def for_how_long(of_periods: Sequence[Period]) -> str:
        length = duration(max(1.0, total_seconds(of_periods, now)))
        so_far = " so far" if any(ended_at > now for _, ended_at in of_periods) else ""
        in_all = " in all" if len(of_periods) > 1 and not so_far else ""
        return f"for {length}{so_far}{in_all}" if is_known else f"for an unknown time, at least {length}"

    nodes = members(absence.node for absence in absences)
    if stops and all(absence.size == 1 for absence in absences):
        draft.clients = f"No client was served {for_how_long(stops)}."
    elif stops:
        draft.clients = f"No majority was left {for_how_long(stops)}, which stopped all quorum queues and streams."
    elif any(absence.size for absence in absences):
        draft.clients = f"Clients of {nodes} had to use another member {for_how_long(periods)}."
    else:
        draft.clients = f"Clients of {nodes} were disconnected. For how long is unknown."
        draft.affected_seconds = None
