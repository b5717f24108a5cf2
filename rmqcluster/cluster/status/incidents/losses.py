"""Makes incidents of purges and deletions, and names the command that undoes one."""

from collections.abc import Sequence

from rmqcluster.base.amounts import quantity
from rmqcluster.base.commands import Advice, Command
from rmqcluster.cluster.core.queues.purges import LossKind, QueueLoss
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.sightings import HAS_POINTS, LOSS_CODES, number_in
from rmqcluster.cluster.status.format import shown, utc
from rmqcluster.cluster.status.incidents.draft import IncidentDraft
from rmqcluster.cluster.status.incidents.incident import IncidentKind

SERIES_SECONDS = 600.0  # an account's small losses are one incident while they follow each other this closely
REDECLARED_SECONDS = 120.0  # a defined queue is declared again within this time


def losses(events: Sequence[Event], *, names_clients: bool) -> list[IncidentDraft]:
    """Return an incident for each large loss, and for each series of small ones."""
    drafts: list[IncidentDraft] = []
    series: dict[tuple[str, str], IncidentDraft] = {}
    last_deletion: IncidentDraft | None = None
    for event in events:
        if event.code == Code.QUEUE_DELETED and last_deletion and last_deletion.covers(event.at, REDECLARED_SECONDS):
            last_deletion.events.append(event)
            last_deletion.ending = "The queues of the definitions were declared again, without their messages."
        if event.code not in LOSS_CODES or not event.losses:
            continue
        source = (event.losses[0].kind, event.losses[0].account)
        draft = series.get(source) if event.code == Code.LOSS else None
        if draft is None or not draft.covers(event.at, SERIES_SECONDS):
            drafts.append(draft := IncidentDraft(IncidentKind.LOSS, event.at, event.at, do=restoring(event)))
            draft.by = shown(event.losses[0].account, 120) if names_clients else ""
        if event.code == Code.LOSS:
            series[source] = draft
        draft.events.append(event)
        draft.ended_at = max(draft.ended_at or 0.0, number_in(event, 2))
        last_deletion = draft if source[0] is LossKind.DELETION else last_deletion
    for draft in drafts:
        draft.title = in_words([event for event in draft.events if event.losses], names_clients=names_clients)
    return drafts


def in_words(events: Sequence[Event], *, names_clients: bool) -> str:
    """Say what events of one kind and account report, as in "app purged 20,500 messages from the queue a in /"."""
    named = [loss for event in events for loss in event.losses]
    largest = max(named, key=lambda loss: loss.messages or 0)
    count = sum(number_in(event, 0) for event in events)
    total = sum(number_in(event, 1) for event in events)
    messages = quantity(total, "message")
    if any(loss.messages is None for loss in named):
        messages = f"at least {messages}" if total else "an unknown number of messages"
    actor = shown(largest.account, 120) if names_clients and largest.account else "A client"
    queue = f"the queue {shown(largest.queue, 255)} in {shown(largest.vhost, 255)}"
    is_one_queue = len({(loss.vhost, loss.queue) for loss in named}) == 1
    if largest.kind is LossKind.PURGE:
        times = f", in {count:,.0f} purges" if count > 1 else ""
        return f"{actor} purged {messages} from {queue}{'' if is_one_queue else ' and others'}{times}"
    if count > 1:
        return f"{actor} deleted {count:,.0f} queues with {messages}, among them {queue}"
    return f"{actor} deleted {queue}, with {messages}"


def restoring(event: Event) -> str:
    """Return the advice that brings back the messages of a large loss, or "" if no restore point can have them."""
    restorable = [loss for loss in event.losses if not loss.is_classic]
    if not restorable or event.values[3:4] != (HAS_POINTS,):
        return ""
    is_complete = number_in(event, 0) == 1
    what = "its messages" if is_complete else "the messages of the largest queue, and likewise of the others"
    return Advice(f"to restore {what}: ", _restore_command(restorable[0]))


def _restore_command(loss: QueueLoss) -> Command:
    return Command.naming("restore", queue=loss.queue, vhost=loss.vhost, at=utc(loss.at).replace(" ", "T"))
