"""What `top` shows: how close each member is to its limits, and the busiest queues and accounts.

In the tables, `?` stands for unknown, and `-` for none.
"""

from dataclasses import asdict

from rmqcluster.base.amounts import size_in_words
from rmqcluster.base.commands import Shell
from rmqcluster.cluster.core.workload.report import (
    BusyAccount,
    BusyQueue,
    Gauge,
    LimitUsage,
    MemberGauges,
    WorkloadReport,
)
from rmqcluster.cluster.status.format import duration, name, short_name, shown
from rmqcluster.cluster.status.queue_problems import ready_in_words
from rmqcluster.cluster.status.warnings import (
    covers_queues,
    gap_line,
    gaps,
    kinds_of_queue,
    summary_line,
    warnings_json,
)

NAME_CHARACTERS = 60
MEMBER_COLUMNS = ("MEMBER", "DISK FREE/LIMIT", "MEMORY/LIMIT", "FILES", "PROCESSES", "ALARM IN")
QUEUE_COLUMNS = ("QUEUE", "READY", "UNACKED", "CONSUMERS", "IN/S", "OUT/S", "ACK/S", "AGAIN/S", "WARNING")
ACCOUNT_COLUMNS = ("ACCOUNT", "ADDRESS", "CONNECTIONS", "CHANNELS", "CONNECTS/S", "IN/S", "OUT/S")
Table = list[tuple[str, ...]]  # the first row has the headings


def top_parts(report: WorkloadReport | None, age_seconds: float, shell: Shell) -> list[str | Table]:
    """Return the lines and tables of the screen, in order. `age_seconds` is the age of the report."""
    parts: list[str | Table] = [gap_line(gap) for gap in gaps(report)]
    if report is None:
        return parts
    heading = f"measured {duration(age_seconds)} ago by {name(report.author)}"
    parts = [*filter(None, (heading, summary_line(report, shell))), *parts]
    tables: list[Table] = [
        [MEMBER_COLUMNS, *map(_member_cells, report.members)],
        [ACCOUNT_COLUMNS, *map(_account_cells, report.accounts)],
        # This table is the longest, so it comes last and is the first to be cut off.
        [QUEUE_COLUMNS, *(_queue_cells(queue, report) for queue in report.queues)],
    ]
    for table in tables:
        if table[1:]:
            parts += ["", table]
    return parts


def top_json(report: WorkloadReport | None, age_seconds: float, shell: Shell) -> dict[str, object]:
    """Return what `top --json` prints. Without a report, the measured values are null."""
    return {
        "at": report and report.at,
        "age_seconds": report and round(age_seconds, 1),
        "author": report and report.author,
        "members": report and [asdict(gauges) for gauges in report.members],
        "queues": report and [asdict(queue) for queue in report.queues],
        "accounts": report and [asdict(account) for account in report.accounts],
        **warnings_json(report, shell),
    }


def _member_cells(gauges: MemberGauges) -> tuple[str, ...]:
    """Return a member's cells. The last one says which alarms are on, or how soon they are expected."""
    alarms = []
    # Free disk space falls towards its limit, whereas used memory rises towards it.
    for resource, gauge, towards_limit in (("disk", gauges.disk, -1), ("memory", gauges.memory, 1)):
        if gauge and (gauge.value - gauge.limit) * towards_limit >= 0:
            alarms.append(f"now ({resource})")
        elif gauge and gauge.alarm_seconds is not None:
            alarms.append(f"{duration(gauge.alarm_seconds)} ({resource})")
    return (
        short_name(name(gauges.node)),
        *map(_against_limit, (gauges.disk, gauges.memory)),
        *map(_share, (gauges.descriptors, gauges.processes)),
        ", ".join(alarms) or ("-" if gauges.disk and gauges.memory else "?"),
    )


def _queue_cells(queue: BusyQueue, report: WorkloadReport) -> tuple[str, ...]:
    return (
        shown(f"{queue.vhost} {queue.name}", NAME_CHARACTERS),
        ready_in_words(queue.ready, queue.held_dead_letters),
        *("?" if count is None else str(count) for count in (queue.unacknowledged, queue.consumers)),
        *map(_rate, (queue.publish_rate, queue.deliver_rate, queue.ack_rate, queue.redeliver_rate)),
        ", ".join(kinds_of_queue(report, queue.vhost, queue.name)) or ("-" if covers_queues(report) else "?"),
    )


def _account_cells(account: BusyAccount) -> tuple[str, ...]:
    return (
        shown(account.account, NAME_CHARACTERS),
        shown(account.address, NAME_CHARACTERS) or "-",
        str(account.connections),
        str(account.channels),
        *map(_rate, (account.connect_rate, account.publish_rate, account.deliver_rate)),
    )


def _against_limit(gauge: Gauge | None) -> str:
    return "?" if gauge is None else f"{size_in_words(gauge.value)}/{size_in_words(gauge.limit)}"


def _share(usage: LimitUsage | None) -> str:
    return "?" if usage is None else f"{usage.share:.0%}"


def _rate(per_second: float | None) -> str:
    """Format a rate per second, with one decimal if it is below 10."""
    if per_second is None:
        return "?"
    return f"{per_second:.1f}" if 0 < per_second < 10 else f"{per_second:.0f}"
