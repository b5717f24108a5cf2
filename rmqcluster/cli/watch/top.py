"""The `top` command, which shows the busiest queues and accounts, and how close each member is to its limits."""

import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

import click

from rmqcluster.base.commands import Here
from rmqcluster.cli import terminal
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import echo_json
from rmqcluster.cluster.core.workload.report import STALE_SECONDS, WorkloadReport
from rmqcluster.cluster.status.top import top_json, top_parts
from rmqcluster.errors import ExitCode
from rmqcluster.operate.status_sources import read_workload_with_age

if TYPE_CHECKING:
    from rmqcluster.cli.drawing import Part
    from rmqcluster.operate.targets.stack import StackTarget

REFRESH_SECONDS = 3.0


def _top_of_stack(target: "StackTarget", as_json: bool) -> int:
    from rmqcluster.cli.watch import stack_status

    with terminal.ended_in_order():
        if not as_json:
            return _show(partial(stack_status.top, target))
        code, document = stack_status.top_document(target)
        echo_json(document)
        return code


@click.command()
@command_options(on_stack=_top_of_stack)
def top(session: Session, as_json: bool) -> int:
    """Show how close each member is to its limits, and the busiest accounts and queues with their rates.
    Exits 69 without current figures.

    On a terminal it refreshes until Ctrl-C or q; the members measure every 15 to 30 s. IN is published, OUT is
    delivered, and AGAIN is redelivered. FILES and PROCESSES are shares of their limits.
    """

    def text() -> tuple[int, Sequence["Part"]]:
        report, age_seconds = read_workload_with_age(session)
        return _exit_code(report, age_seconds), top_parts(report, age_seconds, Here.shell)

    if not as_json:
        return _show(text)
    report, age_seconds = read_workload_with_age(session)
    echo_json(top_json(report, age_seconds, Here.shell))
    return _exit_code(report, age_seconds)


def _exit_code(report: WorkloadReport | None, age_seconds: float) -> int:
    """Return OK if the report has figures that are recent enough, and otherwise UNREACHABLE."""
    return int(ExitCode.OK if report and report.has_figures and age_seconds <= STALE_SECONDS else ExitCode.UNREACHABLE)


def _show(read: Callable[[], tuple[int, Sequence["Part"]]]) -> int:
    """Print a reading, and keep refreshing it on a terminal. Return its last exit code."""
    if terminal.is_terminal(sys.stdout):
        return terminal.watch(read, REFRESH_SECONDS)
    code, parts = read()
    terminal.echo(*parts)
    return code
