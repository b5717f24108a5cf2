"""The `queues` command, which lists each queue with its replicas, messages, consumers and problems.

With `--repair` it lists nothing, and requests the operation that adds missing replicas.
"""

from dataclasses import asdict

import click

from rmqcluster.base.commands import STATUS, Command, Here, from_member
from rmqcluster.cli.maintain.operation_commands import Mode, request_operation
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import echo, echo_json
from rmqcluster.cluster.control import guards
from rmqcluster.cluster.control.plans import Plan
from rmqcluster.cluster.control.request import OperationRequest, refuse
from rmqcluster.cluster.core.adoption import NOT_ADOPTED, is_pending
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.notes import STUCK_LABELS_MAX, announced_label
from rmqcluster.cluster.core.workload.report import WarningKind
from rmqcluster.cluster.status.format import short_name, shown
from rmqcluster.cluster.status.queue_problems import Queue, ready_in_words
from rmqcluster.cluster.status.warnings import covers_queues, gap_line, gaps, kinds_of_queue, summary_line
from rmqcluster.errors import StoreUnavailable
from rmqcluster.operate.queue_listing import list_queues
from rmqcluster.operate.status_sources import read_workload

NAME_CHARACTERS = 80
COLUMNS = ("QUEUE", "TYPE", "LEADER", "REPLICAS", "READY", "UNACKED", "CONSUMERS", "PROBLEM")


@click.command()
@click.option("--problems", is_flag=True, help="List only the queues that have a problem or a warning.")
@click.option(
    "--repair",
    is_flag=True,
    help="Add missing replicas now. The cluster also does that by itself, unless it is paused.",
)
@command_options()
def queues(session: Session, problems: bool, repair: bool, as_json: bool) -> int:
    """List the queues and streams, with their replicas, messages, consumers and problems.

    Counted by a broker in the last seconds, in every virtual host. Without MQ_ADMIN_USER and its password, only
    the provisioned virtual hosts are seen.
    """
    if repair:
        return _repair(session, Mode(as_json=as_json))
    try:
        view = session.store.snapshot()
    except StoreUnavailable:
        view = None  # the brokers can list their queues without Redis
    if view and is_pending(view.announcements.values()):
        refuse(from_member(NOT_ADOPTED))
    listing = list_queues(session, view)
    report = read_workload(session) if view else None
    lease_holder = view.announcements.get(view.lease.node) if view and view.lease else None
    stuck_labels = lease_holder.stuck_queues if lease_holder else ()
    rows = [
        (queue, _problem(queue, stuck_labels), kinds_of_queue(report, queue.vhost, queue.name))
        for queue in listing.queues
    ]
    shown_rows = [(queue, problem, kinds) for queue, problem, kinds in rows if problem or kinds or not problems]
    if as_json:
        coverage = {"warnings_complete": covers_queues(report)}
        echo_json(
            [asdict(queue) | {"problem": problem, "warnings": kinds} | coverage for queue, problem, kinds in shown_rows]
        )
    elif shown_rows:
        echo([COLUMNS, *(_cells(*row) for row in shown_rows)])
    else:
        click.echo(f"none of {len(rows)} queues has a problem" if problems else "there are no queues to show")
    if problems:  # a warning may be about no queue, or about one that is not listed
        for line in filter(None, (summary_line(report, Here.shell), *map(gap_line, gaps(report)))):
            click.echo(line, err=True)
    if len(stuck_labels) >= STUCK_LABELS_MAX:
        click.echo(f"only the first {len(stuck_labels)} stuck queues are marked. See: {STATUS}", err=True)
    if listing.do_statistics_hang:
        gap = "the brokers' statistics do not answer, so consumers and growth are unknown"
        click.echo(f"{gap}. See: {Command('doctor')}", err=True)
    if listing.unseen:
        explanation = "in virtual hosts that the definitions file does not name, or were declared just now"
        fix = "To see all, set MQ_ADMIN_USER and MQ_ADMIN_PASS_FILE to an account that the brokers accept"
        click.echo(f"{listing.unseen} more are not shown: they are {explanation}. {fix}", err=True)
    return 0


def _repair(session: Session, mode: Mode) -> int:
    """Request the operation that adds missing replicas, and return the exit code."""
    view = session.store.snapshot()
    return request_operation(session, mode, view, Plan(OperationRequest(OperationKind.GROW), guards.grow(view)))


def _problem(queue: Queue, stuck: tuple[str, ...]) -> str:
    """Return the queue's problem, and add that a replica is stuck if the lease holder lists the queue in `stuck`.

    The management API cannot tell that, because it takes a stuck replica for a running one.
    """
    if announced_label(queue.vhost, queue.name) not in stuck:
        return queue.problem
    return "; ".join(filter(None, (queue.problem, "STUCK: a replica makes no progress")))


def _cells(queue: Queue, problem: str, kinds: list[WarningKind]) -> tuple[str, ...]:
    """Return the queue's row of the table, in the order of `COLUMNS`."""
    warning = f"warning: {', '.join(kinds)}" if kinds else ""
    counts = (queue.unacknowledged, queue.consumers)
    return (
        shown(f"{queue.vhost} {queue.name}", NAME_CHARACTERS),
        shown(queue.type, NAME_CHARACTERS),
        shown(short_name(queue.leader), NAME_CHARACTERS) if queue.leader else "-",
        f"{len(queue.online)}/{len(queue.replicas)}",
        ready_in_words(queue.ready, queue.held_dead_letters),
        *("?" if count is None else str(count) for count in counts),
        "; ".join(filter(None, (shown(problem), warning))) or "-",
    )
