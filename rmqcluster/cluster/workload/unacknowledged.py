"""Warns that a consumer holds messages and does not acknowledge them.

A *holder* is a channel whose oldest unacknowledged delivery has stayed the same since the previous sample.
"""

from rmqcluster.cluster.core.queues.room import size_in_words
from rmqcluster.cluster.core.workload.report import FollowUp, RemedyStep, WarningKind, WorkloadWarning
from rmqcluster.cluster.core.workload.sample import MessageHolder, QueueSample
from rmqcluster.cluster.workload import remedies, words
from rmqcluster.cluster.workload.check import MINUTE, Check, Findings, is_ours

KIND = WarningKind.UNACKNOWLEDGED
SILENT_SECONDS = 15 * MINUTE  # longer than a slow handler, but below RabbitMQ's consumer timeout of 30 minutes
# A quorum queue cannot truncate its log past an unacknowledged message. Once the queue has this size on disk, one
# forgotten message counts, even if its consumer acknowledges the others.
PINNED_BYTES = 1024**3
_TIMEOUT_MILLISECONDS = 900_000  # the consumer timeout that the remedy suggests
_LITTLE_BACKLOG = 1000  # more messages may explain the queue's size by themselves


def findings(check: Check) -> Findings:
    """Yield a warning for each queue with a stuck consumer. An active one is repeated while a blamed holder remains."""
    raised = check.raised(KIND)
    for subject, queue in check.queues.items():
        # A holder's times start again when the queue's leader moves, but its id stays the same.
        blamed_ids = raised[subject].follow_up.holders if subject in raised else ()
        if stuck := [holder for holder in queue.holders if _is_stuck(check, queue, holder)]:
            yield _warning(check, queue, stuck)
        elif any(holder.id in blamed_ids for holder in queue.holders):
            yield raised[subject]


def _is_stuck(check: Check, queue: QueueSample, holder: MessageHolder) -> bool:
    """Tell whether the holder has settled nothing for too long, or has long kept a large log from being truncated."""
    pins_log = queue.type == "quorum" and (queue.disk_bytes or 0) >= PINNED_BYTES and queue.messages < _LITTLE_BACKLOG
    seconds = holder.held_seconds if pins_log else holder.silent_seconds
    return seconds >= check.scaled(SILENT_SECONDS) and not is_ours(holder.client)


def _warning(check: Check, queue: QueueSample, stuck: list[MessageHolder]) -> WorkloadWarning:
    worst = stuck[0]
    if worst.silent_seconds >= check.scaled(SILENT_SECONDS):
        fault = (
            f"{words.many(worst.messages, 'message')}, and has acknowledged none for {words.time(worst.silent_seconds)}"
        )
    else:
        fault = f"a message that it has not acknowledged for {words.time(worst.held_seconds)}, unlike later ones"
    text = f"A consumer of the {words.subject(queue.subject)} holds {fault}."
    if queue.disk_bytes is not None:
        text += f" The queue keeps {size_in_words(queue.disk_bytes)} on disk."
    clients = tuple(dict.fromkeys(holder.client for holder in stuck if holder.client))
    remedy = [
        RemedyStep(
            "Restart that consumer, and make it acknowledge or reject each message. What it holds is delivered again"
        )
    ]
    if queue.type == "quorum":
        timeout = (
            'To have RabbitMQ take messages back after 15 minutes, add this row to "policies" in definitions.json. '
            "It also cuts off a consumer that really needs longer for the messages that it has prefetched"
        )
        row = remedies.policy_row(check.sample, queue, {"consumer-timeout": _TIMEOUT_MILLISECONDS})
        remedy.append(RemedyStep(timeout, row=row))
    return WorkloadWarning(
        KIND,
        queue.subject,
        text,
        f"Held by {'; '.join(map(words.client, clients))}." if clients else "",
        clients,
        tuple(remedy),
        follow_up=FollowUp(holders=tuple(holder.id for holder in stuck)),
        # To find its holders again, a queue's new leader has to report its count and be sampled twice.
        pause_seconds=max(15.0, check.scaled(MINUTE)),
    )
