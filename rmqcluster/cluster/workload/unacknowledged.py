"""Warns that a consumer holds messages and does not acknowledge them.

A *holder* is a channel whose oldest unacknowledged delivery has stayed the same since the previous sample.
"""

from collections.abc import Iterator

from rmqcluster.base.amounts import quantity, size_in_words
from rmqcluster.cluster.core.workload.report import Client, FollowUp, RemedyStep, WarningKind, WorkloadWarning
from rmqcluster.cluster.core.workload.sample import MessageHolder, QueueSample
from rmqcluster.cluster.workload import remedies, words
from rmqcluster.cluster.workload.check import MINUTE, Check, Findings, is_ours

KIND = WarningKind.UNACKNOWLEDGED
SILENT_SECONDS = 15 * MINUTE  # longer than a slow handler, but below RabbitMQ's consumer timeout of 30 minutes
# A quorum queue cannot truncate its log past an unacknowledged message. Once the queue has this size on disk, one
# forgotten message counts, even if its consumer acknowledges the others.
PINNED_BYTES = 1024**3
_DEFAULT_TIMEOUT_MILLISECONDS = 1_800_000  # RabbitMQ's consumer timeout
_INSIDE_BROKER = ("none", "")  # the account and address of a link whose URI names no host
_LINK_CONNECTIONS = ("Shovel ", "Federation link (")  # how RabbitMQ's names for the connections of links begin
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
            f"{quantity(worst.messages, 'message')}, and has acknowledged none for {words.time(worst.silent_seconds)}"
        )
    else:
        fault = f"a message that it has not acknowledged for {words.time(worst.held_seconds)}, unlike later ones"
    text = f"A consumer of the {words.subject(queue.subject)} holds {fault}."
    if queue.disk_bytes is not None:
        text += f" The queue keeps {size_in_words(queue.disk_bytes)} on disk."
    clients = tuple(dict.fromkeys(holder.client for holder in stuck if holder.client))
    return WorkloadWarning(
        KIND,
        queue.subject,
        text,
        f"Held by {'; '.join(map(words.client, clients))}." if clients else "",
        clients,
        tuple(_remedy(check, queue, stuck)),
        follow_up=FollowUp(holders=tuple(holder.id for holder in stuck)),
        # To find its holders again, a queue's new leader has to report its count and be sampled twice.
        pause_seconds=max(15.0, check.scaled(MINUTE)),
    )


def _remedy(check: Check, queue: QueueSample, stuck: list[MessageHolder]) -> Iterator[RemedyStep]:
    """Yield the steps that free the held messages. A link would only take them again after a restart or a timeout."""
    if _is_link(stuck[0].client):
        yield RemedyStep(
            "That consumer is a shovel or a federation link, which acknowledges what its destination has confirmed. "
            "Check that the destination accepts messages: that it has no alarm, and that its queue has a leader"
        )
        return
    yield _restart(queue)
    yield from _timeout(check, queue, stuck)


def _is_link(client: Client | None) -> bool:
    if client is None:
        return False
    return (client.account, client.address) == _INSIDE_BROKER or client.connection.startswith(_LINK_CONNECTIONS)


def _restart(queue: QueueSample) -> RemedyStep:
    text = "Restart that consumer, and make it acknowledge or reject each message. "
    if queue.is_exclusive or (queue.is_auto_delete and queue.consumers == 1):
        return RemedyStep(f"{text}The restart deletes this queue with its messages, since it ends with its consumer")
    return RemedyStep(f"{text}What it holds is delivered again")


def _timeout(check: Check, queue: QueueSample, stuck: list[MessageHolder]) -> Iterator[RemedyStep]:
    """Yield the step that gives a quorum queue a consumer timeout, unless that would do nothing or extend one.

    Before RabbitMQ 4.3, channels enforce the timeout, so it misses consumers that have none, and a quorum queue keeps
    their messages until the channel is gone. From then on the queue enforces the timeout that was in force when the
    consumer subscribed.
    """
    seconds = check.scaled(SILENT_SECONDS)
    milliseconds = round(1000 * seconds)
    present = remedies.present_keys(check.sample, queue).get("consumer-timeout", _DEFAULT_TIMEOUT_MILLISECONDS)
    if queue.type != "quorum" or (isinstance(present, int) and present <= milliseconds):
        return
    if remedies.is_from_4_3(*check.sample.members):
        reach = "That reaches only consumers that subscribe afterwards. It also cuts off"
    elif all(holder.is_channel for holder in stuck):
        reach = (
            "That closes the consumer's channel, with all consumers on it. The messages come back only once its "
            "library has confirmed that, so a process that hangs altogether still needs the restart. It also cuts off"
        )
    else:
        return
    yield RemedyStep(
        f'To have RabbitMQ take messages back after {words.time(seconds)}, add this row to "policies" in '
        f"definitions.json. {reach} a consumer that really needs longer for the messages that it has prefetched",
        row=remedies.policy_row(check.sample, queue, {"consumer-timeout": milliseconds}),
    )
