"""`status`, `health` and `wait`: the state of the cluster for people and scripts, and waiting for it."""

import json
import os
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING

import click

from rmqcluster.cli import terminal
from rmqcluster.cli.forwarding import command_line, forward
from rmqcluster.cli.named_cluster import name_stack
from rmqcluster.cli.session import Session, command_options, echo_json, echo_result
from rmqcluster.cli.terminal import say
from rmqcluster.commands import STATUS, from_member
from rmqcluster.core import bus_peers
from rmqcluster.errors import BrokerUnavailable, ExitCode
from rmqcluster.operate.management import ask_a_broker
from rmqcluster.operate.postgres import WELL, postgres_word
from rmqcluster.operate.status_sources import read_status
from rmqcluster.operate.waiting import wait_for_members
from rmqcluster.status.model import Status
from rmqcluster.status.text import health_text, member_table, member_word, redis_word, status_text

if TYPE_CHECKING:
    from rmqcluster.cli.drawing import Part
    from rmqcluster.targets.stack import StackTarget

REFRESH_SECONDS = 2.0
PEERS_SECONDS = 0.5
WITH_POSTGRES = "\0"  # no argument can be this


def _stack_or_postgres(context: click.Context, _option: click.Parameter, stack: str | None) -> bool:
    """Without a value, `--stack` has its released meaning."""
    if stack is not None and stack != WITH_POSTGRES:
        name_stack(context, stack)
    return stack == WITH_POSTGRES


def _status_of_stack(target: "StackTarget", watch: bool, stack: bool, as_json: bool) -> int:  # noqa: ARG001
    """Only a manager knows where each service runs."""
    from rmqcluster.swarm.deploy import report

    if not (watch or as_json):
        say(report.services_or_why(target.inside.engine, target.stack) + "\n")
    return forward(target, [*command_line(click.get_current_context()), "--stack"])


@click.command()
@click.option("--watch", is_flag=True, help=f"Show it again every {REFRESH_SECONDS:g} s until Ctrl-C or q.")
@command_options(on_stack=_status_of_stack)
@click.option(
    "--stack",
    is_flag=False,
    flag_value=WITH_POSTGRES,
    callback=_stack_or_postgres,
    metavar="[DIR|NAME]",
    help="Use this stack on Swarm. Without a value, include PostgreSQL (POSTGRES_HOST).",
)
def status(session: Session, watch: bool, stack: bool, as_json: bool) -> int:
    """Verdict, members, facts, NEXT, DO. Exits 0 healthy, 1 degraded, 2 unavailable or unknown."""

    def refresh() -> tuple[int, list["Part"]]:
        found = read_status(session, stack)
        found = found.reworded(from_member)
        if as_json:
            return int(found.exit_code), [json.dumps(found.as_json(), indent=None if watch else 2)]
        table = ["", member_table(found)] if found.members else []
        return int(found.exit_code), [
            status_text(found, datetime.now(UTC).timestamp()),
            *table,
            *_peers(session, found),
        ]

    if watch:
        return terminal.watch(refresh, REFRESH_SECONDS, full_screen=not as_json)
    code, parts = refresh()
    if as_json:
        click.echo(parts[0])
    else:
        terminal.echo(*parts)
    return code


def _peers(session: Session, found: Status) -> list["Part"]:
    """The table of the instances on the bus, if a broker that serves lists any in time."""
    others = frozenset(session.brokers.keys() - {member.node for member in found.members if member.serves})
    try:
        peers = bus_peers.peers_of(ask_a_broker(session, None, bus_peers.PATH, PEERS_SECONDS, others))
    except BrokerUnavailable:
        return []
    rows = [(peer.name, peer.host, peer.version or "-", peer.console or "-") for peer in peers]
    return ["", [("ON THE BUS", "HOST", "VERSION", "CONSOLE"), *rows]] if rows else []


@click.command()
@command_options()
def health(session: Session, as_json: bool) -> int:
    """The health report: one line per service. Exit codes as for status; an unhealthy postgres counts as degraded."""
    found = read_status(session)
    word = "not configured" if session.demo else postgres_word(os.environ)
    if as_json:
        brokers = {member.node: member_word(member) for member in found.members}
        echo_json({"verdict": found.verdict, "rabbitmq": brokers, "redis": redis_word(found), "postgres": word})
    else:
        say(health_text(found, word))
    ill = word not in WELL
    return int(max(found.exit_code, ExitCode.DEGRADED if ill else ExitCode.OK))


@click.command()
@click.option("--nodes", type=click.IntRange(1), help="How many members; default is RMQCLUSTER_SIZE.")
@click.option("--whole", is_flag=True, help="Also wait until the cluster is healthy and all replicas have caught up.")
@click.option("--timeout", "timeout_seconds", type=click.FloatRange(0), default=180.0, show_default=True)
@command_options()
def wait(session: Session, nodes: int | None, whole: bool, timeout_seconds: float, as_json: bool) -> int:
    """Wait until so many members are confirmed and registered. Exits 69 on timeout."""
    with terminal.waiting_for("the members", partial(say, err=True)) as report:
        found = wait_for_members(session, nodes, whole, timeout_seconds, report)
    if found is None:
        say(f"not within {timeout_seconds:g} s. See: {STATUS}", err=True)
        return int(ExitCode.UNREACHABLE)
    return echo_result(as_json, found.as_json(), f"{len(found.proven)} members: {' '.join(found.proven)}")
