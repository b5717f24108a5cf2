"""Reads the events of the history as incidents.

The other modules each pick out the events of one kind of incident. Here the remaining events become details of the
incident during which they happened, or notices of their own. Routine that belongs to no incident is left out.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from rmqcluster.base.text import is_node_name
from rmqcluster.cluster.core.history_days import identity
from rmqcluster.cluster.core.operations import JOINS, OperationKind
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.sightings import SIGHTINGS, operation_in, subject_of
from rmqcluster.cluster.status.format import shown
from rmqcluster.cluster.status.incidents import changes, conditions, outages
from rmqcluster.cluster.status.incidents.absences import trace_absences, without_majority
from rmqcluster.cluster.status.incidents.draft import IncidentDraft, who
from rmqcluster.cluster.status.incidents.incident import Absence, Incident, IncidentKind
from rmqcluster.cluster.status.incidents.losses import losses

AFTERMATH_SECONDS = 90.0  # for this long, what the members do still belongs to the incident that has ended
REPEATED_SECONDS = 3600.0  # a notice that returns within this time continues its entry
# Events that are never notices of their own. Those of the store's actions, which are capitalised, are neither.
_ROUTINE = frozenset(
    {"start", "boot", "stop", "stopped", "crash", "kill", "founding", "joining", "member", "begin", "done", "report"}
    | {"waiting", "provision", "join", "notified", "omitted", "return", "unsigned"}
)
_ALWAYS_NOTICES = frozenset({"warning", "cleared", "deleted", "disk", "undelivered"})
_ABOUT_CLUSTER = frozenset({"warning", "cleared", "deleted", "link", "aside", "operation"})  # whoever has written them
_ROUTINE_OPERATIONS = (OperationKind.REBALANCE, OperationKind.STOP)
_COMMAND_WORDS = {"pause": "paused the automatic actions", "resume": "resumed the automatic actions"}


def read_incidents(events: Sequence[Event], now: float, *, names_clients: bool = False) -> list[Incident]:
    """Return the incidents in these events, both oldest first. Only with `names_clients` do they name accounts."""
    commands = changes.commands(events, now)
    for founding in list(changes.foundings(events)):
        _merge_or_add(founding, commands, [draft for draft in commands if draft.is_rollout])
    automatic = []
    requested: list[IncidentDraft] = []
    for operation in changes.operations(events):
        if operation.kind is IncidentKind.NOTICE:
            automatic.append(operation)
        else:
            _merge_or_add(operation, requested, [draft for draft in commands if changes.is_part_of(operation, draft)])
    absences = trace_absences(events)
    drafts = sorted([*commands, *requested], key=lambda draft: draft.began_at)
    drafts += outages.place_absences(absences, drafts)
    stops = list(without_majority(absences))
    for draft in drafts:
        if draft.absences:
            outages.describe_effect(draft, stops, now)
    rollouts = [draft for draft in drafts if draft.is_rollout]
    for trouble in conditions.redis_troubles(events):
        _merge_or_add(trouble, drafts, rollouts if trouble.ended_at is not None else [])
    drafts += conditions.alarms(events, now)
    others = losses(events, names_clients=names_clients)
    placed = {id(event) for draft in (*drafts, *others, *automatic) for event in draft.events}
    leftovers = [event for event in events if id(event) not in placed and event.code not in SIGHTINGS]
    others += _folded(_unclaimed(drafts, [*automatic, *map(_notice, leftovers)]))
    positions = {id(event): position for position, event in enumerate(events)}
    return sorted((_finished(draft, positions) for draft in (*drafts, *others)), key=lambda found: found.began_at)


def _merge_or_add(draft: IncidentDraft, drafts: list[IncidentDraft], wholes: Sequence[IncidentDraft]) -> None:
    """Make `draft` a part of the last of `wholes` within which it lies, or else add it to `drafts`."""
    for whole in reversed(wholes):
        if whole.covers(draft.began_at):
            whole.events += draft.events
            return
    drafts.append(draft)


def _notice(event: Event) -> IncidentDraft:
    """Return the entry that an event would be on its own."""
    if is_node_name(event.actor) or event.kind in _ROUTINE:
        title = shown(event.text) if event.kind in _ABOUT_CLUSTER else f"{who(event.actor)}: {shown(event.text)}"
        return IncidentDraft(IncidentKind.NOTICE, event.at, event.at, title, [event])
    by = who(event.actor)
    what = _COMMAND_WORDS.get(event.kind, f"ran `{shown(event.kind, 60)}`")
    return IncidentDraft(IncidentKind.CHANGE, event.at, event.at, f"{by} {what}: {shown(event.text)}", [event], by=by)


def _unclaimed(drafts: Sequence[IncidentDraft], candidates: Sequence[IncidentDraft]) -> Iterator[IncidentDraft]:
    """Add each candidate's events to the latest incident that covers it. Yield those that deserve their own entry."""
    waiting = sorted(drafts, key=lambda draft: draft.began_at, reverse=True)
    begun: list[IncidentDraft] = []
    for candidate in sorted(candidates, key=lambda draft: draft.began_at):
        at = candidate.began_at
        while waiting and waiting[-1].began_at <= at + 0.5:
            begun.append(waiting.pop())
        begun = [draft for draft in begun if draft.covers(at, AFTERMATH_SECONDS)]
        first = candidate.events[0]
        # Replacing a member is notified as a repair, but it is how the loss of a disk ends.
        is_repair = candidate.events[-1].code == Code.REPAIR and operation_in(first)[0] not in ("", *JOINS)
        stands_alone = candidate.kind is IncidentKind.CHANGE or first.kind in _ALWAYS_NOTICES or is_repair
        if begun and not stands_alone:
            current = [draft for draft in begun if draft.covers(at, 0.0)]
            (current or begun)[-1].events += candidate.events
        elif not (first.kind in _ROUTINE or first.kind[:1].isupper() or operation_in(first)[0] in _ROUTINE_OPERATIONS):
            yield candidate


def _folded(notices: Iterator[IncidentDraft]) -> list[IncidentDraft]:
    """Return the notices, with those that repeat an earlier one added to that. A warning's end is added to it too."""
    drafts = []
    latest: dict[tuple[object, ...], IncidentDraft] = {}
    for notice in notices:
        first = notice.events[0]
        has_cleared = first.kind == "cleared"
        topic = (first.code or first.kind, first.values, first.rule, first.kind in _ABOUT_CLUSTER or first.actor)
        earlier = latest.get(topic) if notice.kind is IncidentKind.NOTICE else None
        if earlier is None or not (has_cleared or earlier.covers(notice.began_at, REPEATED_SECONDS)):
            drafts.append(notice)
            latest[topic] = notice
            continue
        earlier.events += notice.events
        earlier.ended_at = notice.ended_at
        earlier.is_unfinished = notice.is_unfinished
        earlier.ending = "The warning has ended." if has_cleared else notice.ending
    return drafts


def _finished(draft: IncidentDraft, positions: dict[int, int]) -> Incident:
    """Return the incident with its details in order. Of several members' equal sightings, it keeps the first."""
    details: list[Event] = []
    last_sightings: dict[str, str] = {}
    for event in sorted({id(event): event for event in draft.events}.values(), key=lambda event: positions[id(event)]):
        if event.code in SIGHTINGS:
            topic = subject_of(event) if event.code in (Code.SERVES, Code.AWAY) else event.kind
            if last_sightings.get(topic) == event.text:
                continue
            last_sightings[topic] = event.text
        details.append(replace(event, losses=()) if event.losses else event)
    return Incident(
        id=identity(details[0]),
        kind=draft.kind,
        state=draft.state,
        began_at=draft.began_at,
        ended_at=draft.ended_at,
        title=draft.title,
        clients=draft.clients,
        affected_seconds=draft.affected_seconds,
        ending=draft.ending,
        by=draft.by,
        do=draft.do,
        absences=tuple(Absence(one.node, one.began_at, one.ended_at, one.is_planned) for one in draft.absences),
        events=tuple(details),
    )
