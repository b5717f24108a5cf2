"""Formats what a backup has of messages, and what a restore will do with them, as text and as JSON."""

from collections.abc import Iterator, Sequence

from rmqcluster.backups.model.batches import Omission, SavedQueue
from rmqcluster.backups.restoring.message_restoring import MessagePlan, ShiftedStream, TargetQueue
from rmqcluster.base.amounts import size_in_words
from rmqcluster.base.commands import PLAN_CONVERSION
from rmqcluster.base.text import printable

NAMED_MAX = 6
CONSUMED = "Messages that were consumed since the backup come again."
NOTICED = (
    "Delivery counts start again, and no message is marked as redelivered. TTLs start again too, but nothing expires "
    "within an hour, except in delay queues."
)
STREAMS = (
    "A stream that is empty gets its entries' offsets and times back, and those that its consumers had stored, unless "
    "the backup is from rmqcluster 0.18.2 or earlier."
)
_WHY = {
    Omission.TYPE: "only quorum queues and streams can be read unnoticed",
    Omission.NOT_CHOSEN: "not chosen",
    Omission.TASKS: "the scheduler fills them from the task database",
    Omission.FAILED: "COULD NOT BE READ",
}


def saved_json(index: Sequence[SavedQueue]) -> dict[str, object]:
    """Return the counts of a backup's messages, with the queues that it has and those that it lacks."""
    return {
        "messages": sum(queue.messages for queue in index),
        "saved_queues": [queue.as_json() for queue in index if queue.is_saved],
        "left_out": [queue.as_json() for queue in index if queue.omission],
    }


def saved_lines(index: Sequence[SavedQueue]) -> Iterator[str]:
    """Yield the lines that say which messages a backup has, and which it lacks."""
    counts = [(queue, f"{queue.messages:,}") for queue in index if queue.messages]
    size = size_in_words(sum(queue.bytes for queue in index))
    yield f"messages: {sum(queue.messages for queue in index):,} ({size}){f' in {_listed(counts)}' if counts else ''}"
    yield from _left_out_lines(index)


def failure_warnings(index: Sequence[SavedQueue]) -> Iterator[str]:
    """Yield a warning for each of the first few queues that could not be read."""
    for queue in [queue for queue in index if queue.omission is Omission.FAILED][:NAMED_MAX]:
        yield f"the backup is written, but lacks messages of {_label(queue)}: {printable(queue.problem, 300)}"


def gap_warning(gaps: Sequence[SavedQueue]) -> str:
    """Return the warning about durable classic queues that have messages."""
    counts = _listed([(queue, _number(queue.left_out)) for queue in gaps])
    return (
        f"the backup is written, but no backup can hold the messages of classic queues: {counts}. "
        f"To see how they would become quorum queues, type:  {PLAN_CONVERSION}"
    )


def plan_json(plan: MessagePlan) -> dict[str, object]:
    return {
        "messages": plan.messages,
        "continues": plan.continues,
        "queues": [_target_json(target) for target in plan.targets],
        "without_queue": [queue.as_json() for queue in plan.without_queue],
        "left_out": [queue.as_json() for queue in plan.left_out],
        "members_short_of_disk": [disk.node for disk in plan.short_disks],
    }


def _target_json(target: TargetQueue) -> dict[str, object]:
    names = {"vhost": target.saved.vhost, "name": target.saved.name, "into": target.name}
    return names | {"messages": target.messages, "waiting": target.waiting, "may_drop": target.may_drop}


def plan_lines(plan: MessagePlan) -> Iterator[str]:
    """Yield the lines of a restore's plan that concern messages."""
    if plan.continues:
        yield "  continue   an interrupted restore, with at most one batch twice. To restore all again: --start-over"
    counts = [(target.saved, _count(target)) for target in plan.targets]
    yield f"  add        {plan.messages:,} messages: {_listed(counts)}" if counts else "  no message has to be restored"
    if plan.without_queue:
        counts = [(queue, f"{queue.messages:,}") for queue in plan.without_queue]
        yield f"  skip       messages (their queues are not restored): {_listed(counts)}"
    yield from _left_out_lines(plan.left_out)
    if dropping := [(target.saved, _count(target)) for target in plan.targets if target.may_drop]:
        yield f"note: a length limit may DROP the oldest messages of {_listed(dropping)}. Raise it first"
    for disk in plan.short_disks:
        spare = size_in_words(max(0, disk.spare_bytes))
        yield f"note: {printable(disk.node)} has only {spare} above its disk alarm. The restore stops short of that"
    if plan.targets:
        yield NOTICED if plan.options.is_from_log else f"{CONSUMED} {NOTICED}"
    if any(target.saved.type == "stream" for target in plan.targets):
        yield STREAMS


def shifted_text(stream: ShiftedStream) -> str:
    """Return the line that tells by how much a stream's offsets have grown."""
    shift = f"{stream.least:,}" if stream.least == stream.most else f"{stream.least:,} to {stream.most:,}"
    return (
        f"the stream {printable(' '.join(stream.key), 120)} had other entries, so the restored ones have offsets that "
        f"are higher by {shift}. The offsets that consumers had stored in it are translated, unless they have a newer "
        f"one. To an offset from the backup's time that an application keeps itself, add {stream.least}"
    )


def _count(target: TargetQueue) -> str:
    into = f" into {'the new queue ' * target.is_new}{printable(target.name, 80)}"
    behind = f", behind {_number(target.waiting)}" if target.waiting != 0 else ""
    return f"{target.messages:,}{into if target.name != target.saved.name else ''}{behind}"


def _left_out_lines(index: Sequence[SavedQueue]) -> Iterator[str]:
    """Yield a line for each reason why the backup lacks messages. Empty queues are not named."""
    for omission, why in _WHY.items():
        queues = [queue for queue in index if queue.omission is omission and queue.left_out != 0]
        if queues:
            yield f"not in the backup ({why}): {_listed([(queue, _number(queue.left_out)) for queue in queues])}"


def _number(messages: int | None) -> str:
    return "an unknown number" if messages is None else f"{messages:,}"


def _label(queue: SavedQueue) -> str:
    return printable(f"{queue.vhost} {queue.name}", 120)


def _listed(counts: Sequence[tuple[SavedQueue, str]]) -> str:
    more = f" and {len(counts) - NAMED_MAX:,} more queues (all: --json)" if len(counts) > NAMED_MAX else ""
    return ", ".join(f"{_label(queue)} ({count})" for queue, count in counts[:NAMED_MAX]) + more
