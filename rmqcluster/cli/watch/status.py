"""The commands `status` and `health`, which show the cluster's state, and `wait`, which waits for its members.

For a stack, `status` and `health` read through `stack_status.py`.
"""

import json
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING

import click

from rmqcluster.access.broker_choice import ask_a_broker
from rmqcluster.base.commands import STATUS
from rmqcluster.cli import terminal
from rmqcluster.cli.durations import Seconds
from rmqcluster.cli.named_cluster import current_target, name_stack
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import echo_json, echo_result, say, warn
from rmqcluster.cli.watch.reading import ManagerFacts, manager_options, read_everything
from rmqcluster.cluster.core import bus_peers
from rmqcluster.cluster.status.model import Status
from rmqcluster.cluster.status.tasks import database_word
from rmqcluster.cluster.status.text import health_text, member_table, member_word, redis_word, status_text
from rmqcluster.cluster.status.warnings import needs_attention, total, warnings_text
from rmqcluster.errors import BrokerUnavailable, ExitCode
from rmqcluster.operate.waiting import MEMBERS_SECONDS, limit_in_words, wait_for_members

if TYPE_CHECKING:
    from rmqcluster.cli.drawing import Part
    from rmqcluster.operate.targets.stack import StackTarget

REFRESH_SECONDS = 2.0
PEERS_SECONDS = 0.5
NO_STACK = "\0"  # The value of a bare `status --stack`. No real argument can contain a NUL.
watch_option = click.option(
    "--watch", is_flag=True, help=f"Refresh the output every {REFRESH_SECONDS:g} s until you press Ctrl-C or q."
)


def _name_stack(context: click.Context, _option: click.Parameter, stack: str | None) -> None:
    """Record the stack that `--stack` names, if it has a value.

    Rolling update from 0.19.0: its manager passes the option to a member without a value, which does nothing.
    """
    if stack is not None and stack != NO_STACK:
        name_stack(context, stack)


def _show(read: Callable[[], tuple[int, Sequence["Part"]]], watch: bool) -> int:
    """Print a reading once, or with `watch` again and again. Return its last exit code."""
    if watch:
        return terminal.watch(read, REFRESH_SECONDS)
    code, parts = read()
    terminal.echo(*parts)
    return code


def _show_json(read: Callable[[], tuple[int, object]], watch: bool) -> int:
    """Print a reading as JSON, and return its last exit code. With `watch`, print one document on each line."""

    def as_line() -> tuple[int, list["Part"]]:
        code, document = read()
        return code, [json.dumps(document)]

    if watch:
        return terminal.watch(as_line, REFRESH_SECONDS, full_screen=False)
    code, document = read()
    echo_json(document)
    return code


def _status_of_stack(target: "StackTarget", watch: bool, fail_on_warning: bool, as_json: bool, **_: object) -> int:
    from rmqcluster.cli.watch import stack_status

    with terminal.ended_in_order():
        if as_json:
            return _show_json(partial(stack_status.status_document, target, fail_on_warning), watch)
        return _show(partial(stack_status.status, target, fail_on_warning), watch)


@click.command()
@watch_option
@click.option(
    "--fail-on-warning", is_flag=True, help="Also exit with 1 if there is a warning, or if nothing could be checked."
)
@manager_options
@command_options(on_stack=_status_of_stack)
@click.option(
    "--stack",
    is_flag=False,
    flag_value=NO_STACK,
    callback=_name_stack,
    expose_value=False,
    metavar="[DIR|NAME]",
    help="Use this stack on Swarm.",
)
def status(session: Session, watch: bool, fail_on_warning: bool, manager: ManagerFacts, as_json: bool) -> int:
    """Show the verdict, the members, what happens next (NEXT), what to do (DO), and any warnings.

    Exits 0 if the cluster is healthy, 1 if it is degraded, and 2 if it is unavailable or its state is unknown.
    """

    def exit_code(reading: Status) -> int:
        fails = fail_on_warning and (bool(reading.warning_notes) or needs_attention(reading.workload))
        return int(max(reading.exit_code, ExitCode.DEGRADED if fails else ExitCode.OK))

    def document() -> tuple[int, object]:
        reading = read_everything(session, manager)
        return exit_code(reading), reading.as_json()

    def text() -> tuple[int, list["Part"]]:
        reading = read_everything(session, manager)
        table = ["", member_table(reading)] if reading.members else []
        warnings = warnings_text(reading.workload, reading.operator_shell)
        return exit_code(reading), [
            terminal.fitted(status_text(reading, datetime.now(UTC).timestamp())),
            *table,
            *(["", terminal.fitted(warnings)] if warnings else []),
            *_peers(session, reading),
        ]

    return _show_json(document, watch) if as_json else _show(text, watch)


def _peers(session: Session, reading: Status) -> list["Part"]:
    """Return a table of the application instances on the bus, or nothing if no serving broker lists any in time."""
    not_serving = frozenset(session.brokers.keys() - {member.node for member in reading.members if member.serves})
    try:
        peers = bus_peers.peers_of(ask_a_broker(session, None, bus_peers.PATH, PEERS_SECONDS, not_serving))
    except BrokerUnavailable:
        return []
    rows = [(peer.name, peer.host, peer.version or "-", peer.console or "-") for peer in peers]
    return ["", [("ON THE BUS", "HOST", "VERSION", "CONSOLE"), *rows]] if rows else []


def _health_of_stack(target: "StackTarget", watch: bool, as_json: bool, **_: object) -> int:
    from rmqcluster.cli.watch import stack_status

    with terminal.ended_in_order():
        if as_json:
            return _show_json(partial(stack_status.health_document, target), watch)
        return _show(partial(stack_status.health, target), watch)


@click.command()
@watch_option
@manager_options
@click.option(
    "--without-grace",
    is_flag=True,
    hidden=True,
    help="Count a fault of the tasks at once, not only after it has lasted a while. `up` passes it.",
)
@click.option("--ignore-full-queues", is_flag=True, hidden=True, help="Do not count a full queue. `up` passes it.")
@command_options(on_stack=_health_of_stack)
def health(
    session: Session, watch: bool, manager: ManagerFacts, without_grace: bool, ignore_full_queues: bool, as_json: bool
) -> int:
    """The health report: one line per service. Verdict and exit code are those of status."""

    def read() -> tuple[int, Status, str]:
        reading = read_everything(session, manager, without_grace=without_grace, ignore_full_queues=ignore_full_queues)
        return int(reading.exit_code), reading, database_word(reading.tasks)

    def document() -> tuple[int, object]:
        code, reading, postgres = read()
        brokers = {member.node: member_word(member) for member in reading.members}
        return code, {
            "verdict": reading.verdict,
            "rabbitmq": brokers,
            "redis": redis_word(reading),
            "postgres": postgres,
            "warnings": total(reading.workload),
            **{key: reading.as_json()[key] for key in ("tasks", "proxies", "reasons", "clients")},
        }

    def text() -> tuple[int, list["Part"]]:
        code, reading, postgres = read()
        return code, [health_text(reading, postgres)]

    code = _show_json(document, watch) if as_json else _show(text, watch)
    if code == ExitCode.UNAVAILABLE and (advice := current_target().how_to_start()):
        warn(advice)
    return code


@click.command()
@click.option("--nodes", type=click.IntRange(1), help="Wait for this many members. The default is RMQCLUSTER_SIZE.")
@click.option("--whole", is_flag=True, help="Also wait until the cluster is healthy and all replicas have caught up.")
@click.option(
    "--timeout",
    "timeout_seconds",
    type=Seconds(0),
    help="Give up after this many seconds, or after a duration like 5m. "
    f"By default, give up once no copy or boot has advanced for {MEMBERS_SECONDS:g} s.",
)
@command_options()
def wait(session: Session, nodes: int | None, whole: bool, timeout_seconds: float | None, as_json: bool) -> int:
    """Wait until enough members are confirmed and registered, and the accounts exist. Exits 69 on timeout."""
    with terminal.waiting_for("the members", partial(say, err=True)) as report:
        result = wait_for_members(session, nodes, whole, timeout_seconds, report)
    if result is None:
        say(f"not {limit_in_words(timeout_seconds, MEMBERS_SECONDS)}. See: {STATUS}", err=True)
        return int(ExitCode.UNREACHABLE)
    if whole and not as_json:
        say("all replicas have caught up", err=True)
    return echo_result(as_json, result.as_json(), f"{len(result.proven)} members: {' '.join(result.proven)}")
