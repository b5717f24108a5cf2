"""`debug` for a stack, and the commands that change its Redis or PostgreSQL as a whole."""

import click

from rmqcluster.cli.parts.facts import print_result
from rmqcluster.cli.parts.stack import histories
from rmqcluster.cli.swarm.group import ask, place
from rmqcluster.cli.terminal import say
from rmqcluster.cli.watch import stack_logs
from rmqcluster.cli.watch.log_lines import LogQuery
from rmqcluster.deploy.swarm.deploy import report
from rmqcluster.deploy.swarm.deploy.inside import POSTGRES, REDIS, postgres_tool, redis_cli
from rmqcluster.deploy.swarm.facts import EngineUnavailable
from rmqcluster.operate.targets.stack import StackTarget
from rmqcluster.operate.targets.stack_commands import known_services, services_of

DEBUG_LINES = 30  # how many log lines `debug` shows of each service


def debug(target: StackTarget) -> None:
    """Print Swarm's view of each service, then `status`, `doctor` and `explain`, and each service's last lines."""
    with place(target) as inside:
        say(report.services_or_why(inside.engine, inside.stack))
        services = sorted(known_services(inside))
        for text in histories(inside, services):
            say("\n" + text)
        for command in ("status", "doctor", "explain"):
            click.echo(f"\n== rmqcluster {command}")
            try:
                result = inside.rmqcluster(command)
                say((result.out + result.err).rstrip())
            except EngineUnavailable as error:
                click.echo(f"unreachable: {error}")
        for name in services:
            click.echo(f"\n== last lines of {name}")
            try:
                stack_logs.show(inside, LogQuery((name,), DEBUG_LINES))
            except EngineUnavailable as error:
                click.echo(f"unreachable: {error}")


def flush_redis(target: StackTarget, *, yes: bool) -> int:
    """Ask for confirmation, empty the stack's Redis, and return the exit code."""
    with place(target) as inside:
        services_of(inside, REDIS)  # raises if the stack runs without Redis
        ask(f"This empties the Redis of {target.name} (FLUSHALL). Continue?", yes=yes)
        return print_result(inside.run(REDIS, redis_cli("-e", "FLUSHALL")))


def create_database(target: StackTarget, name: str) -> int:
    """Create the database `name`, or else the stack's own, and return the exit code."""
    with place(target) as inside:
        name = _database(target, name)
        code = print_result(inside.run(POSTGRES, postgres_tool("createdb", "--", name)))
        if not code:
            click.echo(f"database {name} is created")
        return code


def drop_database(target: StackTarget, name: str, *, yes: bool) -> int:
    """Ask for confirmation, delete the database `name`, or else the stack's own, and return the exit code."""
    with place(target) as inside:
        name = _database(target, name)
        ask(f"This deletes the database {name} of {target.name} with everything in it. Continue?", yes=yes)
        code = print_result(inside.run(POSTGRES, postgres_tool("dropdb", "--force", "--", name)))
        if not code:
            click.echo(f"database {name} is deleted")
        return code


def _database(target: StackTarget, name: str) -> str:
    """Return `name`, or else the name of the stack's own database. Raises OperationRefused without PostgreSQL."""
    services_of(target.inside, POSTGRES)
    return name or target.project.variables.get("POSTGRES_DB") or "schedulerdb"
