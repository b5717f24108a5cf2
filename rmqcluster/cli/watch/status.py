"""`status`, `health` and `wait`: the state of the cluster for people and scripts, and waiting for it."""

import json
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING

import click

from rmqcluster.base.commands import STATUS
from rmqcluster.cli import terminal
from rmqcluster.cli.named_cluster import current_target, name_stack, named
from rmqcluster.cli.session import Session, command_options, echo_json, echo_result, warn
from rmqcluster.cli.terminal import say
from rmqcluster.cli.watch.reading import ManagerFacts, manager_options, read_everything
from rmqcluster.cluster.core import bus_peers
from rmqcluster.cluster.status.model import Status
from rmqcluster.cluster.status.tasks import database_word
from rmqcluster.cluster.status.text import health_text, member_table, member_word, redis_word, status_text
from rmqcluster.cluster.status.warnings import needs_attention, total, warnings_text
from rmqcluster.errors import BrokerUnavailable, ExitCode
from rmqcluster.operate.management import ask_a_broker
from rmqcluster.operate.waiting import wait_for_members

if TYPE_CHECKING:
    from rmqcluster.cli.drawing import Part
    from rmqcluster.operate.targets.stack import StackTarget

REFRESH_SECONDS = 2.0
PEERS_SECONDS = 0.5
WITH_POSTGRES = "\0"  # no argument can be this
watch_option = click.option(
    "--watch", is_flag=True, help=f"Show it again every {REFRESH_SECONDS:g} s until Ctrl-C or q."
)


def _name_stack(context: click.Context, _option: click.Parameter, stack: str | None) -> None:
    """Without a value, `--stack` asks for PostgreSQL, which earlier releases left out otherwise."""
    if stack is not None and stack != WITH_POSTGRES:
        name_stack(context, stack)


def _show(read: Callable[[], tuple[int, Sequence["Part"]]], watch: bool) -> int:
    """Print a reading once, or again and again; returns its exit code."""
    if watch:
        return terminal.watch(read, REFRESH_SECONDS)
    code, parts = read()
    terminal.echo(*parts)
    return code


def _show_json(read: Callable[[], tuple[int, object]], watch: bool) -> int:
    """A watcher gets one document on each line."""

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
        if named(click.get_current_context()).swarm and not watch:
            return stack_status.say_released_status(target, fail_on_warning)
        return _show(partial(stack_status.status, target, fail_on_warning), watch)


@click.command()
@watch_option
@click.option(
    "--fail-on-warning", is_flag=True, help="Exit 1 also if there is a warning, or if nothing could be checked."
)
@manager_options
@command_options(on_stack=_status_of_stack)
@click.option(
    "--stack",
    is_flag=False,
    flag_value=WITH_POSTGRES,
    callback=_name_stack,
    expose_value=False,
    metavar="[DIR|NAME]",
    help="Use this stack on Swarm.",
)
def status(session: Session, watch: bool, fail_on_warning: bool, manager: ManagerFacts, as_json: bool) -> int:
    """Verdict, members, facts, NEXT, DO, warnings. Exits 0 healthy, 1 degraded, 2 unavailable or unknown."""

    def exit_code(reading: Status) -> int:
        fails = fail_on_warning and (bool(reading.warning_notes) or needs_attention(reading.workload))
        return int(max(reading.exit_code, ExitCode.DEGRADED if fails else ExitCode.OK))

    def document() -> tuple[int, object]:
        found = read_everything(session, manager)
        return exit_code(found), found.as_json()

    def text() -> tuple[int, list["Part"]]:
        found = read_everything(session, manager)
        table = ["", member_table(found)] if found.members else []
        warnings = warnings_text(found.workload, found.operator_shell)
        return exit_code(found), [
            terminal.fitted(status_text(found, datetime.now(UTC).timestamp())),
            *table,
            *(["", terminal.fitted(warnings)] if warnings else []),
            *_peers(session, found),
        ]

    return _show_json(document, watch) if as_json else _show(text, watch)


def _peers(session: Session, found: Status) -> list["Part"]:
    """The table of the instances on the bus, if a broker that serves lists any in time."""
    others = frozenset(session.brokers.keys() - {member.node for member in found.members if member.serves})
    try:
        peers = bus_peers.peers_of(ask_a_broker(session, None, bus_peers.PATH, PEERS_SECONDS, others))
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
@click.option("--without-grace", is_flag=True, hidden=True, help="From `up`: tasks must work by now.")
@command_options(on_stack=_health_of_stack)
def health(session: Session, watch: bool, manager: ManagerFacts, without_grace: bool, as_json: bool) -> int:
    """The health report: one line per service. Verdict and exit code are those of status."""

    def read() -> tuple[int, Status, str]:
        reading = read_everything(session, manager, without_grace=without_grace)
        return int(reading.exit_code), reading, database_word(reading.tasks)

    def document() -> tuple[int, object]:
        code, found, postgres = read()
        brokers = {member.node: member_word(member) for member in found.members}
        return code, {
            "verdict": found.verdict,
            "rabbitmq": brokers,
            "redis": redis_word(found),
            "postgres": postgres,
            "warnings": total(found.workload),
            **{key: found.as_json()[key] for key in ("tasks", "proxies", "reasons")},
        }

    def text() -> tuple[int, list["Part"]]:
        code, found, postgres = read()
        return code, [health_text(found, postgres)]

    code = _show_json(document, watch) if as_json else _show(text, watch)
    if code == ExitCode.UNAVAILABLE and (advice := current_target().how_to_start()):
        warn(advice)
    return code


@click.command()
@click.option("--nodes", type=click.IntRange(1), help="How many members; default is RMQCLUSTER_SIZE.")
@click.option("--whole", is_flag=True, help="Also wait until the cluster is healthy and all replicas have caught up.")
@click.option("--timeout", "timeout_seconds", type=click.FloatRange(0), default=180.0, show_default=True)
@command_options()
def wait(session: Session, nodes: int | None, whole: bool, timeout_seconds: float, as_json: bool) -> int:
    """Wait until so many members are confirmed and registered, and the accounts exist. Exits 69 on timeout."""
    with terminal.waiting_for("the members", partial(say, err=True)) as report:
        found = wait_for_members(session, nodes, whole, timeout_seconds, report)
    if found is None:
        say(f"not within {timeout_seconds:g} s. See: {STATUS}", err=True)
        return int(ExitCode.UNREACHABLE)
    return echo_result(as_json, found.as_json(), f"{len(found.proven)} members: {' '.join(found.proven)}")
