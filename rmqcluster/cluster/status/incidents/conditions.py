"""Makes incidents of the troubles in which every member stays up: alarms, and a Redis that is away or emptied."""

from collections.abc import Iterator, Sequence

from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.sightings import AbsenceCause
from rmqcluster.cluster.status.format import duration, shown
from rmqcluster.cluster.status.incidents.absences import Period, total_seconds
from rmqcluster.cluster.status.incidents.draft import NOT_AFFECTED, IncidentDraft, members
from rmqcluster.cluster.status.incidents.incident import IncidentKind

ALARMS_APART_SECONDS = 600.0  # an alarm that returns within this time continues its incident
REDIS_APART_SECONDS = 60.0  # the same for Redis, whose contents are also rebuilt within this time
_REBUILT = "The members rebuilt its contents from the brokers."


def alarms(events: Sequence[Event], now: float) -> Iterator[IncidentDraft]:
    """Yield an incident for each series of resource alarms."""
    series: list[tuple[IncidentDraft, list[Period]]] = []
    for event in (event for event in events if event.code == Code.ALARMS):
        if event.values and not (series and series[-1][0].covers(event.at, ALARMS_APART_SECONDS)):
            series.append((IncidentDraft(IncidentKind.ALARM, event.at, event.at), []))
        if not series:
            continue
        draft, periods = series[-1]
        if event.values and draft.ended_at is not None:
            periods.append((event.at, now))
            draft.ended_at = None
        elif not event.values and draft.ended_at is None:
            periods[-1] = (periods[-1][0], event.at)
            draft.ended_at = event.at
        elif not event.values:
            continue
        draft.events.append(event)
    for draft, periods in series:
        raised = [alarm.partition(" ") for event in draft.events for alarm in event.values]
        resources = shown(" and ".join(sorted({resource for resource, _, _ in raised})), 60)
        draft.title = f"A {resources} alarm on {members(node for _, _, node in raised)} blocked all publishers"
        draft.affected_seconds = total_seconds(periods, now)
        so_far = " so far" if draft.ended_at is None else ""
        draft.clients = f"Publishers were blocked for {duration(draft.affected_seconds)}{so_far}; consumers went on."
        draft.ending = "" if draft.ended_at is None else "The alarm cleared."
        yield draft


def redis_troubles(events: Sequence[Event]) -> list[IncidentDraft]:
    """Return an incident for each time that members could not use Redis, or that it lost its contents."""
    drafts: list[IncidentDraft] = []
    waiting: set[str] = set()  # the members that have not said yet that Redis is back
    for event in events:
        if event.code == Code.REDIS_AWAY or event.kind in ("RestoreRecord", "StartOver"):
            if not drafts or not drafts[-1].covers(event.at, REDIS_APART_SECONDS):
                drafts.append(IncidentDraft(IncidentKind.REDIS, event.at, event.at, clients=NOT_AFFECTED))
            waiting |= {event.actor} if event.code == Code.REDIS_AWAY else set()
            drafts[-1].events.append(event)
        elif (witness := _no_longer_waiting(event)) in waiting:
            waiting.remove(witness)
            drafts[-1].events += [event] if event.code == Code.REDIS_BACK else []
        else:
            continue
        drafts[-1].ended_at = None if waiting else event.at
    for draft in drafts:
        _describe_redis(draft)
    return drafts


def _no_longer_waiting(event: Event) -> str:
    """Return the member that has reached Redis with this event, or will never say so. Otherwise return ""."""
    if event.code == Code.REDIS_BACK or event.kind == "start":
        return event.actor
    is_gone = event.code == Code.LEFT or (event.code == Code.AWAY and AbsenceCause.UNSEEN in event.values)
    return event.values[0] if is_gone and event.values else ""


def _describe_redis(draft: IncidentDraft) -> None:
    kinds = {event.kind for event in draft.events}
    witnesses = {event.actor for event in draft.events if event.code == Code.REDIS_AWAY}
    loss = "went back to an older copy" if "StartOver" in kinds else "lost its contents"
    has_lost = bool(kinds & {"RestoreRecord", "StartOver"})
    if not witnesses:
        draft.title = f"Redis {loss}"
    else:
        draft.title = f"Redis was out of reach of {members(witnesses)}" + (f", and {loss}" if has_lost else "")
    if draft.ended_at is not None and has_lost:
        draft.ending = _REBUILT
    elif draft.ended_at is not None and draft.events[-1].code == Code.REDIS_BACK:
        draft.ending = "Redis answered again."
