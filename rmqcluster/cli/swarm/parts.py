"""The commands of `rmqcluster swarm` that reach into the stack's services: their shells, logs and data.

`place()` yields an `Inside`, which runs programs in the stack's containers.
"""

from functools import partial

import click

from rmqcluster.cli.forwarding import forward, has_terminal
from rmqcluster.cli.parts import commands
from rmqcluster.cli.parts.facts import print_result
from rmqcluster.cli.parts.stack import histories
from rmqcluster.cli.runner import Question, RunOptions, confirm
from rmqcluster.cli.swarm.group import place, stack_target, swarm
from rmqcluster.cli.swarm.passing import PassingCommand
from rmqcluster.cli.terminal import say
from rmqcluster.cli.watch import stack_logs
from rmqcluster.cli.watch.log_lines import LINES, LogQuery
from rmqcluster.deploy.swarm.deploy import drill, inside, report
from rmqcluster.deploy.swarm.deploy.inside import POSTGRES, REDIS, SCHEDULER, Inside
from rmqcluster.deploy.swarm.facts import EngineUnavailable
from rmqcluster.operate.targets.stack_commands import known_services, services_of

DEBUG_LINES = 30  # how many log lines `debug` shows of each service
DATABASE = click.option("--name", default="", help="Act on the database of this name. The default is POSTGRES_DB.")
yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")

swarm.add_command(commands.shell, "cli")
swarm.add_command(commands.show)
swarm.add_command(commands.ui)


@swarm.command("run", cls=PassingCommand)
@click.argument("arguments", nargs=-1, required=True, type=click.UNPROCESSED)
def run(arguments: tuple[str, ...]) -> int:
    """Run a command of rmqcluster inside the stack: swarm run drain rabbitmq2 --wait."""
    if arguments[0] != "drill":
        return forward(stack_target(), arguments)
    with place() as here:
        return drill.run(here, arguments[1:], partial(say, err=True), terminal=has_terminal())


@swarm.command("task", cls=PassingCommand)
@click.argument("arguments", nargs=-1, required=True, type=click.UNPROCESSED)
def task(arguments: tuple[str, ...]) -> int:
    """Run a command of `rmqcluster task` where the schedulers are: swarm task submit hello --wait."""
    return forward(stack_target(), ["task", *arguments], SCHEDULER)


@swarm.command("logs")
@click.option("--follow", is_flag=True, help="Print new lines as they come, until Ctrl-C.")
@click.option(
    "--lines",
    type=click.IntRange(1),
    default=LINES,
    show_default=True,
    help="Show this many of the last lines of each service.",
)
@click.argument("names", nargs=-1)
def logs(follow: bool, lines: int, names: tuple[str, ...]) -> int:
    """Show the logs of all services, or of the named ones, merged by time."""
    with place() as here:
        return stack_logs.show(here, LogQuery(names, lines, follow=follow), per_service=True)


@swarm.command("debug")
def debug() -> int:
    """Show everything that helps to find a fault: task errors, doctor, explain and each service's last lines."""
    with place() as here:
        say(report.services_or_why(here.engine, here.stack))
        services = sorted(known_services(here))
        for text in histories(here, services):
            say("\n" + text)
        for command in ("status", "doctor", "explain"):
            click.echo(f"\n== rmqcluster {command}")
            try:
                result = here.rmqcluster(command)
                say((result.out + result.err).rstrip())
            except EngineUnavailable as error:
                click.echo(f"unreachable: {error}")
        for name in services:
            click.echo(f"\n== last lines of {name}")
            try:
                stack_logs.show(here, LogQuery((name,), DEBUG_LINES), per_service=True)
            except EngineUnavailable as error:
                click.echo(f"unreachable: {error}")
        return 0


@swarm.command("redis-flush")
@yes_option
def redis_flush(yes: bool) -> int:
    """Empty Redis. The brokers keep running and write their coordination keys again."""
    with place() as here:
        services_of(here, REDIS)  # raises if the stack runs without Redis
        confirm(Question(f"This empties the Redis of stack {here.stack} (FLUSHALL). Continue?"), RunOptions(yes=yes))
        return print_result(here.run(REDIS, inside.redis_cli("-e", "FLUSHALL")))


@swarm.command("redis-clear-cluster")
@yes_option
def clear(yes: bool) -> int:
    """Forget members, master and heartbeats in Redis; all members register again."""
    with place() as here:
        confirm(
            Question(f"This clears the coordination state of stack {here.stack} in Redis. Continue?"),
            RunOptions(yes=yes),
        )
        result = here.rmqcluster("clear", "--yes")
        say((result.out + result.err).rstrip())
        return result.code


@swarm.command("postgres-create-db")
@DATABASE
def create_database(name: str) -> int:
    """Create a database."""
    with place() as here:
        name = _database(here, name)
        code = print_result(here.run(POSTGRES, inside.postgres_tool("createdb", "--", name)))
        if not code:
            click.echo(f"database {name} is created")
        return code


@swarm.command("postgres-drop-db")
@DATABASE
@yes_option
def drop_database(name: str, yes: bool) -> int:
    """Delete a database with everything in it."""
    with place() as here:
        name = _database(here, name)
        confirm(
            Question(f"This deletes the database {name} of stack {here.stack} with everything in it. Continue?"),
            RunOptions(yes=yes),
        )
        code = print_result(here.run(POSTGRES, inside.postgres_tool("dropdb", "--force", "--", name)))
        if not code:
            click.echo(f"database {name} is deleted")
        return code


def _database(here: Inside, name: str) -> str:
    """Return `name`, or else the name of the stack's own database. Raises OperationRefused without PostgreSQL."""
    services_of(here, POSTGRES)
    return name or stack_target().project.variables.get("POSTGRES_DB") or "schedulerdb"
