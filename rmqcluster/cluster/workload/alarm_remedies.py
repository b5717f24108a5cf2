"""Advises what frees the disk or memory that a queue takes, and what keeps it from taking that room again."""

import json
from collections.abc import Iterator

from rmqcluster.base.amounts import size_in_words
from rmqcluster.base.commands import shell_word, with_names
from rmqcluster.cluster.core.queues.delivery_limit import DELIVERY_LIMIT
from rmqcluster.cluster.core.workload.report import RemedyStep
from rmqcluster.cluster.core.workload.sample import QueueSample, Sample, Segments
from rmqcluster.cluster.workload import remedies
from rmqcluster.cluster.workload.forecast import DISK, Forecast

_MARGIN = 0.1  # a stream's limit leaves this share of the alarm's limit free, or of the stream if that is smaller
_USABLE_SHARE = 0.8  # of the messages that would fit before the alarm; a length limit is rounded up from there


def for_unknown_cause(forecast: Forecast) -> RemedyStep:
    """Return the step for an alarm against which no single queue can be treated."""
    others = "other files on its volume" if forecast.resource == DISK else "many connections or channels"
    return RemedyStep(f"Look for many small backlogs and for {others}, or give the member more room", "top")


def for_pinned_log(sample: Sample, forecast: Forecast, queue: QueueSample) -> Iterator[RemedyStep]:
    """Yield the steps for a quorum queue that keeps its log because of one unacknowledged message."""
    yield RemedyStep(
        "Restart the consumer that holds the old message. What it holds is delivered again, "
        "and the log is freed once that is acknowledged"
    )
    yield from _flush(sample, forecast, queue)
    yield remedies.TOP


def for_backlog(sample: Sample, forecast: Forecast, queue: QueueSample, size: int) -> Iterator[RemedyStep]:
    """Yield the steps for a classic or quorum queue whose messages take `size` bytes of the resource."""
    if not queue.messages:
        yield from _flush(sample, forecast, queue)
        yield for_unknown_cause(forecast)
        return
    yield remedies.faster_consumption(queue)
    if remedies.is_all_delivered(queue):
        return
    if not queue.is_exclusive:
        yield _export(forecast, queue)
    yield from _flush(sample, forecast, queue)
    # A limit that is reached only after the alarm protects nobody. A classic queue's is at least twice its length.
    fitting_messages = _USABLE_SHARE * queue.messages * (size + forecast.room) / max(1, size)
    if fitting_messages >= queue.messages * (2 if queue.type == "classic" else 0.5):
        yield remedies.length_limit(sample, queue, min(queue.messages, fitting_messages))


def _export(forecast: Forecast, queue: QueueSample) -> RemedyStep:
    """Return the step that moves the queue's ready messages to a file."""
    place = " on another disk" if forecast.resource == DISK else ""
    text = f"To free the room, move its messages to a file{place}. No consumer gets them until you import it"
    options = "--remove"
    if queue.delivery_limit is not None and queue.delivery_limit < DELIVERY_LIMIT:
        options += " --force"
        text += ". An interruption counts towards the queue's delivery limit"
    if queue.has_single_active_consumer and queue.consumers:
        text += ". Stop its consumers first, since it serves only one at a time"
    return RemedyStep(text, with_names(f"messages export {options}", queue.name, "backlog.jsonl", vhost=queue.vhost))


def _flush(sample: Sample, forecast: Forecast, queue: QueueSample) -> Iterator[RemedyStep]:
    """Yield the step that frees the part of a quorum queue which is in the write-ahead log, if it is needed and safe.

    That log is otherwise flushed only when it is full, which takes publishers, and the alarm blocks those. A flush
    may write all of it to disk a second time, so members without room for that are left out.
    """
    if queue.type != "quorum" or forecast.resource != DISK or forecast.room > 0:
        return
    nodes = [member.node for member in sample.members if 0 < 2 * (member.log_bytes or 0) < (member.disk_free or 0)]
    if forecast.member.node in nodes:
        flush = f"[rabbit_quorum_queue:wal_force_roll_over(list_to_atom(Node)) || Node <- {json.dumps(nodes)}]."
        yield RemedyStep(
            "Consumed messages stay in the brokers' write-ahead log until it is full. "
            "If the alarm lasts once the messages are gone, flush that log",
            f"shell rabbitmq -- rabbitmqctl eval {shell_word(flush)}",
        )


def for_stream(
    sample: Sample, forecast: Forecast, queue: QueueSample, size: int, segments: Segments
) -> Iterator[RemedyStep]:
    """Yield the steps for a stream that takes `size` bytes of disk: a size limit, if one helps, or else more disk.

    A stream deletes only whole segments, and never its newest. It does so when its limit changes and when a segment
    is full, so it outgrows its limit by one segment. The limit does not count the segments' indexes.
    """
    with_index = max(1.0, size / max(1, segments.total_bytes))
    space = size + forecast.room
    margin = _MARGIN * min(size, forecast.member.disk_limit or 0)
    fitting_limit = int((space - margin) / with_index) - segments.full_bytes
    harmless_limit = remedies.rounded_up(max(segments.total_bytes, segments.full_bytes))
    limit = max(1, min(harmless_limit, fitting_limit))
    if segments.size_limit is not None and segments.size_limit <= limit:
        yield RemedyStep(f"That stream has a size limit of {size_in_words(segments.size_limit)}, which is low enough")
        yield for_unknown_cause(forecast)
        return
    freed = with_index * _deleted_bytes(segments, limit)
    keeps_full_segment = limit >= segments.full_bytes
    ceiling = with_index * (segments.full_bytes + (limit if keeps_full_segment else 0))
    is_too_little = freed <= max(0, -forecast.room)
    if ceiling > space:
        yield RemedyStep(
            "Give that member more disk space, or delete the stream with all its messages. No size limit keeps it "
            f"within the room, since it deletes only whole segments of {size_in_words(segments.full_bytes)}, "
            "and never its newest"
        )
        if is_too_little:
            return
    effect = f"deletes about {size_in_words(freed)} of its oldest messages at once" if freed else "frees nothing now"
    text = (
        f'To cap the stream, add this row to "policies" in definitions.json. That {effect}. From then on it takes up '
        f"to {size_in_words(ceiling)}, and deletes {'its oldest' if keeps_full_segment else 'all its'} messages "
        "whenever a segment is full, whether they were read or not"
    )
    yield RemedyStep(text, row=remedies.policy_row(sample, queue, {"max-length-bytes": limit}))


def _deleted_bytes(segments: Segments, limit: int) -> float:
    """Estimate the size of the segments that a new limit deletes, as if all but the newest were equally large."""
    older_count = segments.count - 1
    older_bytes = segments.total_bytes - segments.newest_bytes
    if older_count <= 0 or older_bytes <= 0:
        return 0.0
    kept_count = min(older_count, max(0, limit - segments.newest_bytes) * older_count // older_bytes)
    return older_bytes * (older_count - kept_count) / older_count
