"""Computes the figures that `top` and the status page show beside the warnings.

These are each member's disk and memory, and the busiest queues and accounts.
"""

from collections import defaultdict
from collections.abc import Sequence

from rmqcluster.cluster.core.workload.report import BusyAccount, BusyQueue, Gauge, MemberGauges, Points
from rmqcluster.cluster.core.workload.sample import ClientSample, QueueSample, Sample
from rmqcluster.cluster.workload.forecast import DISK, MEMORY, Forecast

ROWS = 20  # in each table
POINTS = 60  # in a chart
POINT_SECONDS = 30  # between its points


def extended(points: Points, unix_seconds: float, value: int) -> Points:
    """Return a chart's points with the newest value appended, and the oldest ones dropped.

    The previous value is replaced if it came less than POINT_SECONDS after the point before it.
    """
    now = int(unix_seconds)
    kept = [point for point in points if now - POINTS * POINT_SECONDS <= point[0] < now]
    if len(kept) > 1 and kept[-1][0] - kept[-2][0] < POINT_SECONDS:
        kept.pop()
    return (*kept[1 - POINTS :], (now, value))


def rooms(
    sample: Sample, forecasts: Sequence[Forecast], earlier: Sequence[MemberGauges], unix_seconds: float
) -> tuple[MemberGauges, ...]:
    """Return each member's gauges for disk, memory, file descriptors and processes, sorted by node.

    Their charts continue those of the `earlier` report. A member that did not answer gets empty gauges.
    """
    alarms = {(forecast.member.node, forecast.resource): forecast.seconds for forecast in forecasts}
    earlier_by_node = {gauges.node: gauges for gauges in earlier}

    def gauge(value: int | None, limit: int | None, before: Gauge | None, alarm_seconds: float | None) -> Gauge | None:
        if value is None or limit is None:
            return None
        return Gauge(value, limit, extended(before.history if before else (), unix_seconds, value), alarm_seconds)

    members = [MemberGauges(node) for node in sample.down | sample.silent]
    for member in sample.members:
        before = earlier_by_node.get(member.node, MemberGauges(member.node))
        disk = gauge(member.disk_free, member.disk_limit, before.disk, alarms.get((member.node, DISK)))
        memory = gauge(member.memory_used, member.memory_limit, before.memory, alarms.get((member.node, MEMORY)))
        members.append(MemberGauges(member.node, disk, memory, member.descriptors, member.processes))
    return tuple(sorted(members, key=lambda gauges: gauges.node))


def busiest_queues(sample: Sample) -> tuple[BusyQueue, ...]:
    """Return at most ROWS queues, those with the most traffic first.

    A quarter of the rows are kept for the fullest queues, even if nothing moves in them.
    """
    in_use = [queue for queue in sample.queues if _traffic(queue) > (0, 0)]
    fullest = sorted(filter(_length, in_use), key=_length, reverse=True)[: ROWS // 4]
    chosen = list(dict.fromkeys([*fullest, *sorted(in_use, key=_traffic, reverse=True)[:ROWS]]))[:ROWS]
    return tuple(_queue(sample, queue) for queue in sorted(chosen, key=_traffic, reverse=True))


def _traffic(queue: QueueSample) -> tuple[float, int]:
    """Return a sort key: the queue's messages per second, and then its length."""
    return queue.publish_rate + queue.deliver_rate, _length(queue)


def _length(queue: QueueSample) -> int:
    return queue.messages + queue.held_dead_letters


def _queue(sample: Sample, queue: QueueSample) -> BusyQueue:
    ready, unacknowledged = (None, None) if queue.is_uncounted else (queue.ready, queue.unacknowledged)
    rates = (queue.publish_rate, queue.deliver_rate, queue.ack_rate, queue.redeliver_rate)
    publish_rate, deliver_rate, ack_rate, redeliver_rate = (_rate_if_known(sample, rate) for rate in rates)
    return BusyQueue(
        queue.vhost,
        queue.name,
        queue.type,
        ready,
        unacknowledged,
        queue.consumers,
        publish_rate,
        deliver_rate,
        ack_rate,
        redeliver_rate,
        None if queue.is_uncounted or queue.is_unprobed else queue.held_dead_letters,
    )


def busiest_accounts(sample: Sample) -> tuple[BusyAccount, ...]:
    """Return the busiest accounts, each summed over its addresses and shown with the busiest of them."""
    by_account = defaultdict(list)
    for row in sample.clients:
        by_account[row.account].append(row)
    busiest = sorted(by_account.values(), key=lambda rows: -sum(map(_load, rows)))[:ROWS]
    return tuple(
        BusyAccount(
            rows[0].account,
            max(rows, key=lambda row: (row.address is not None, _load(row))).address or "",
            sum(row.connections for row in rows),
            sum(row.channels for row in rows),
            round(sum(row.connect_rate for row in rows), 2) if _has_rates(sample) else None,
            _rate_if_known(sample, sum(row.publish_rate for row in rows)),
            _rate_if_known(sample, sum(row.deliver_rate for row in rows)),
        )
        for rows in busiest
    )


def _load(row: ClientSample) -> float:
    """Score how busy a client is. The weights only decide the order of the table."""
    return row.publish_rate + row.deliver_rate + 10 * row.connect_rate + (row.connections + row.channels) / 10


def _has_rates(sample: Sample) -> bool:
    """Tell whether every member that serves has reported its clients' rates, so that their sums are complete."""
    return not sample.silent and all(member.seconds and "clients" not in member.unread for member in sample.members)


def _rate_if_known(sample: Sample, message_rate: float) -> float | None:
    """Return the rate rounded, or None if some member's messages were not counted."""
    is_counted = _has_rates(sample) and all(member.counts_messages for member in sample.members)
    return round(message_rate, 2) if is_counted else None
