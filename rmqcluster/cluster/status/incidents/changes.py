"""Makes incidents of what was done on purpose: the founding, operators' commands, rollouts and operations."""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from rmqcluster.base.commands import REMOVE_LEFTOVERS, UP, Advice, DeployCommand
from rmqcluster.base.steps import steps
from rmqcluster.base.text import is_node_name
from rmqcluster.cluster.core.operations import KINDS, OperationKind
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.sightings import IS_ROLLOUT, CommandOutcome, number_in, operation_in
from rmqcluster.cluster.status.format import shown, utc
from rmqcluster.cluster.status.incidents.draft import IncidentDraft, member, sentence, who
from rmqcluster.cluster.status.incidents.incident import IncidentKind

COMMAND_CODES = frozenset({Code.COMMAND, Code.ROLLOUT})  # of the events that `commands` reads
FINISH_ROLLOUT = steps(Advice("see what is left of it: ", DeployCommand("up --plan")), Advice("finish it: ", UP))
SILENT_SECONDS = 60.0  # a rollout that has had no note for this long, and has reported no end, was interrupted
_STOPPING = (OperationKind.STOP, OperationKind.DRAIN, OperationKind.RETIRE, OperationKind.RESTART_BROKER)
_COMMANDS: dict[str, str] = {  # for the operations that do not have the name of the command that requests them
    OperationKind.APPLY: "provision",
    OperationKind.PRUNE: REMOVE_LEFTOVERS.words,
    OperationKind.GROW: "queues --repair",
    OperationKind.SPREAD: "rebalance --replicas",
}
_ENDS = ("done", "failed", "refused", "StartOver")
_OUTCOMES = {CommandOutcome.DONE: "It finished.", CommandOutcome.INTERRUPTED: "It was interrupted."}


def commands(events: Sequence[Event], now: float) -> list[IncidentDraft]:
    """Return the commands, oldest first. A rollout that has not reported its end is known by its notes."""
    drafts = [_command(event) for event in events if event.code == Code.COMMAND and len(event.values) > 2]
    reported = [draft for draft in drafts if draft.is_rollout]
    rollout: IncidentDraft | None = None  # the last one that has not reported its end
    for event in (event for event in events if event.code == Code.ROLLOUT):
        if owner := next((draft for draft in reversed(reported) if draft.covers(event.at)), None):
            owner.events += [event] if event.values else []
            if rollout is not None and rollout.ended_at is None:
                rollout.ended_at = max(rollout.began_at, owner.began_at)
            rollout = None
        elif event.values:
            if rollout is None or not rollout.covers(event.at, SILENT_SECONDS):
                drafts.append(rollout := _rollout(event.at, ""))
            rollout.title = f"A rollout reached this step: {shown(event.text, 300)}"
            rollout.ended_at = None
            rollout.events.append(event)
        elif rollout is not None and rollout.ended_at is None:
            rollout.ended_at = event.at
    for draft in drafts:
        if draft.by or draft.ended_at is None:
            continue
        if draft is rollout and now - draft.ended_at < SILENT_SECONDS:  # it checks the cluster's health without a note
            draft.ended_at = None
        else:
            draft.is_unfinished = True
            draft.ending = "It stopped without reporting its end."
    drafts.sort(key=lambda draft: draft.began_at)
    _advise_on_unfinished([draft for draft in drafts if draft.is_rollout])
    return drafts


def unfinished_rollout(events: Sequence[Event], now: float) -> str | None:
    """Describe the rollout that the operator still has to finish, or return None if there is none."""
    left = next((draft for draft in commands(events, now) if draft.do), None)
    return None if left is None else f"since {utc(left.ended_at or now)}: {left.title}"


def _rollout(began_at: float, title: str) -> IncidentDraft:
    return IncidentDraft(IncidentKind.CHANGE, began_at, None, title, may_stop_members=True, is_rollout=True)


def _command(end: Event) -> IncidentDraft:
    command, outcome = end.values[:2]
    by = who(end.actor)
    what = "restarted the members in turn" if command == "restart" else f"ran `{shown(command, 60)}`"
    if command == "restart" and outcome != CommandOutcome.DONE:
        what = "began a rolling restart"
    draft = _rollout(end.at - number_in(end, 2), f"{by} {what}")
    draft.is_rollout = draft.may_stop_members = end.values[3:4] == (IS_ROLLOUT,)
    draft.ended_at = end.at
    draft.by = by
    draft.events.append(end)
    draft.is_unfinished = outcome != CommandOutcome.DONE
    draft.ending = next((words for known, words in _OUTCOMES.items() if known == outcome), "It failed.")
    return draft


def _advise_on_unfinished(rollouts: Sequence[IncidentDraft]) -> None:
    """Say of each unfinished rollout that a later one has finished, or else how to continue the last."""
    finished: IncidentDraft | None = None
    for draft in reversed(rollouts):
        if not draft.is_unfinished:
            finished = draft if draft.ended_at is not None else finished
        elif finished is not None:
            draft.ending += f" A later rollout finished at {utc(finished.ended_at or 0.0)}."
        elif draft is rollouts[-1]:
            draft.do = FINISH_ROLLOUT


def foundings(events: Sequence[Event]) -> Iterator[IncidentDraft]:
    """Yield each founding of the cluster, with all attempts that led to it."""
    draft: IncidentDraft | None = None
    for event in events:
        if event.kind in ("ClaimFounding", "CommitFounding"):
            if draft is None or draft.ended_at is not None:
                yield (draft := _rollout(event.at, "The cluster is being founded"))
            draft.events.append(event)
            if event.kind == "CommitFounding":
                draft.title = "The cluster was founded"
                draft.ended_at = event.at


def operations(events: Sequence[Event]) -> Iterator[IncidentDraft]:
    """Yield each operation. One that a member has begun by itself is a notice."""
    by_id = defaultdict[str, list[Event]](list)
    for event in events:
        if event.operation:
            by_id[event.operation].append(event)
    starts = [event for event in events if event.kind == "operation"]
    for start, following in zip(starts, [*starts[1:], None], strict=False):
        if start is not next(event for event in by_id.get(start.operation, [start]) if event.kind == "operation"):
            continue  # its record was written again, after Redis had lost it
        draft = _operation(start, by_id.get(start.operation, [start]))
        if draft.ended_at is None and following is not None and following.operation != start.operation:
            draft.ended_at = draft.events[-1].at  # only one runs at a time
            draft.is_unfinished = True
            draft.ending = "Its end was not recorded."
        yield draft


def _operation(start: Event, events: Sequence[Event]) -> IncidentDraft:
    kind, subject = operation_in(start)
    if is_node_name(start.actor.removeprefix("monitor ")):  # the lease holder signs its requests so
        words = next((row.words for known, row in KINDS.items() if known == kind), shown(kind, 60))
        title = f"Automatically, {words}" + (f" ({member(subject)})" if subject else "")
        draft = IncidentDraft(IncidentKind.NOTICE, start.at, None, title, list(events))
    else:
        by = who(start.actor)
        command = f"{_COMMANDS.get(kind, shown(kind, 60))} {member(subject)}".rstrip()
        draft = IncidentDraft(IncidentKind.CHANGE, start.at, None, f"{by} ran `{command}`", list(events), by=by)
        draft.may_stop_members = kind in _STOPPING
    if end := next((event for event in reversed(events) if event.kind in _ENDS), None):
        draft.ended_at = max(end.at, start.at)
        draft.is_unfinished = end.kind != "done"
        draft.ending = sentence(f"{end.shown_kind.capitalize() if end.kind != 'StartOver' else 'Dropped'}: {end.text}")
    if kind == OperationKind.CONVERT:
        draft.clients = "Clients of the converted queues' vhosts had to wait. For how long is unknown."
        draft.affected_seconds = None
    return draft


def is_part_of(operation: IncidentDraft, command: IncidentDraft) -> bool:
    """Tell whether a command has requested an operation. A rollout may do so under another user's name."""
    return command.covers(operation.began_at, 0.0) and (command.is_rollout or command.by == operation.by)
