"""`rmqcluster swarm …` for single parts of the stack: show them, open a shell, empty them, back them up."""

import os
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from operator import itemgetter

import click

from rmqcluster.cli.swarm import group
from rmqcluster.cli.swarm.group import ask, credentials, pages, place, say_status, swarm, yes_option
from rmqcluster.cli.swarm.passing import PassingCommand
from rmqcluster.cli.terminal import echo, say
from rmqcluster.commands import STATUS, UP
from rmqcluster.errors import ExitCode, OperationRefused
from rmqcluster.process.programs import Completed
from rmqcluster.swarm.deploy import drill, inside, report
from rmqcluster.swarm.deploy.inside import POSTGRES, REDIS, SCHEDULER, Inside
from rmqcluster.swarm.facts import MEMBERS, EngineUnavailable, Service

PARTS = ("rabbitmq", REDIS, POSTGRES)
LOG_LINES = 100
DEBUG_LINES = 30
REDIS_SHOWN = (
    "redis_version",
    "uptime_in_seconds",
    "connected_clients",
    "used_memory_human",
    "maxmemory_human",
    "maxmemory_policy",
    "aof_enabled",
    "aof_last_write_status",
    "db0",
)
CLUSTER_STATE = {":cluster:master": "GET", ":cluster:members": "SMEMBERS"}  # shown with their values
POSTGRES_FACTS = (
    "select version(); "
    "select datname as database, pg_size_pretty(pg_database_size(datname)) as size, "
    "(select count(*) from pg_stat_activity a where a.datname = d.datname) as connections "
    "from pg_database d where not datistemplate order by datname"
)
DATABASE = click.option("--name", default="", help="Default is POSTGRES_DB.")


@swarm.command("show")
@click.argument("part", type=click.Choice(list(PARTS)))
def show(part: str) -> int:
    """Show the tasks and the state of one part of the stack."""
    with place() as here:
        return _show(here, part)


def _names(here: Inside, part: str) -> Sequence[str]:
    """The services of a part. Raises OperationRefused if the stack runs without it."""
    services = _services(here)
    members = [name for name in MEMBERS if name in services]
    if part == "rabbitmq":
        return members or MEMBERS  # without Swarm's view any of them may be on this host
    if members and part not in services:
        raise OperationRefused(report.why_absent(here.stack, part, services))
    return [part]


def _show(here: Inside, part: str) -> int:
    say("\n".join(_histories(here, _names(here, part))))
    click.echo("")
    if part == "rabbitmq":
        codes = say_status(here), _print_result(here.member("python3", "-m", "rmqcluster.swarm.contents"))
        return codes[0] or codes[1]
    if part == REDIS:
        return _show_redis(here)
    return _print_result(here.run(POSTGRES, inside.postgres_tool("psql", "-d", "postgres", "-c", POSTGRES_FACTS)))


def _show_redis(here: Inside) -> int:
    said = here.run(REDIS, inside.redis_cli("-e", "INFO"))  # -e: a refusal is an error
    if said.code:
        click.echo((said.err or said.out).rstrip(), err=True)
        return int(ExitCode.UNREACHABLE)
    facts = dict(line.partition(":")[::2] for line in said.out.splitlines())
    for name in REDIS_SHOWN:
        if name in facts:
            click.echo(f"{name}: {facts[name].strip()}")
    click.echo("\nkeys:")
    for key in sorted(here.run(REDIS, inside.redis_cli("--scan")).out.split()):
        read = next((command for name, command in CLUSTER_STATE.items() if key.endswith(name)), "")
        value = here.run(REDIS, inside.redis_cli(read, key)).out.split() if read else []
        click.echo(" ".join([key, *value]))
    return 0


def _print_result(said: Completed) -> int:
    for text, to_stderr in ((said.out, False), (said.err, True)):
        if text.strip():
            click.echo(text.rstrip(), err=to_stderr)
    return said.code and int(ExitCode.UNREACHABLE)


@swarm.command("cli")
@click.argument("part", type=click.Choice(list(PARTS)))
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def shell(part: str, arguments: tuple[str, ...]) -> int:
    """Open a shell in a part of the stack. With arguments after `--`, run one command there instead."""
    argv = {
        "rabbitmq": arguments or inside.MEMBER_SHELL,
        REDIS: inside.redis_cli(*arguments),
        POSTGRES: inside.postgres_tool("psql", *arguments),
    }[part]
    with place() as here:
        return here.attach(_names(here, part), argv, terminal=sys.stdin.isatty() and sys.stdout.isatty())


@swarm.command("run", cls=PassingCommand)
@click.argument("arguments", nargs=-1, required=True, type=click.UNPROCESSED)
def run(arguments: tuple[str, ...]) -> int:
    """Run a command of rmqcluster inside the stack: swarm run drain rabbitmq2 --wait."""
    with place() as here:
        terminal = sys.stdin.isatty() and sys.stdout.isatty()
        if arguments[0] == "drill":
            return drill.run(here, arguments[1:], partial(say, err=True), terminal=terminal)
        return here.attach(_names(here, "rabbitmq"), ["rmqcluster", *arguments], terminal=terminal)


@swarm.command("task", cls=PassingCommand)
@click.argument("arguments", nargs=-1, required=True, type=click.UNPROCESSED)
def task(arguments: tuple[str, ...]) -> int:
    """Run a command of `rmqcluster task` where the schedulers are: swarm task submit hello --wait."""
    with place() as here:
        terminal = sys.stdin.isatty() and sys.stdout.isatty()
        return here.attach(_names(here, SCHEDULER), ["rmqcluster", "task", *arguments], terminal=terminal)


@swarm.command("logs")
@click.option("--follow", is_flag=True, help="Follow until Ctrl-C.")
@click.option("--lines", type=click.IntRange(1), default=LOG_LINES, show_default=True, help="Per service.")
@click.argument("names", nargs=-1)
def logs(follow: bool, lines: int, names: tuple[str, ...]) -> int:
    """Show the logs of all services, or of the named ones, merged by time."""
    with place() as here:
        services = here.engine.services(here.stack)
        if not services:
            raise OperationRefused(f"stack {here.stack} is not deployed. Type:  {UP}")
        unknown = [name for name in names if name not in services]
        if unknown:
            there = ", ".join(sorted(services))
            raise click.UsageError(f"no service {' '.join(unknown)} in stack {here.stack}; there are: {there}")
        chosen = [services[name] for name in sorted(services) if not names or name in names]
        if follow:
            return _follow(here, chosen, lines)
        return _print_logs(here, chosen, lines)


def _print_logs(here: Inside, services: Sequence[Service], lines: int) -> int:
    found: list[tuple[bytes, str]] = []
    unreachable = []
    for service in services:
        try:
            said = here.engine.timed_logs(service.id, lines)
            found += [(at, f"{service.name:<10} | {line}") for at, line in said]
        except EngineUnavailable as error:
            unreachable.append(f"{service.name:<10} | its log is unreachable: {error}")
    if found or unreachable:
        echo("\n".join([*(line for _, line in sorted(found, key=itemgetter(0))), *unreachable]))
    return int(ExitCode.DEGRADED if unreachable else ExitCode.OK)


def _follow(here: Inside, services: list[Service], lines: int) -> int:
    def one(service: Service) -> None:
        try:
            for line in here.engine.follow(service.id, lines):
                click.echo(f"{service.name:<10} | {line}")
        except EngineUnavailable as error:
            click.echo(f"{service.name:<10} | its log has ended: {error}")

    threads = [threading.Thread(target=one, args=(service,), daemon=True) for service in services]
    for thread in threads:
        thread.start()
    with suppress(KeyboardInterrupt):  # the operator ends it like this
        for thread in threads:
            thread.join()
    return 0


@swarm.command("debug")
def debug() -> int:
    """Show everything that helps to find a fault: task errors, doctor, explain and each service's last lines."""
    with place() as here:
        say(report.services_or_why(here.engine, here.stack))
        services = _services(here)
        for text in _histories(here, sorted(services)):
            say("\n" + text)
        for words in ("status", "doctor", "explain"):
            click.echo(f"\n== rmqcluster {words}")
            try:
                said = here.rmqcluster(words)
                say((said.out + said.err).rstrip())
            except EngineUnavailable as error:
                click.echo(f"unreachable: {error}")
        for name in sorted(services):
            click.echo(f"\n== last lines of {name}")
            _print_logs(here, [services[name]], DEBUG_LINES)
        return 0


def _services(here: Inside) -> Mapping[str, Service]:
    """None if Swarm has no leader: this host's containers can still be inspected."""
    try:
        return here.engine.services(here.stack)
    except EngineUnavailable:
        return {}


def _histories(here: Inside, names: Sequence[str]) -> list[str]:
    try:
        return [report.history_text(here.engine, here.stack, name) for name in names]
    except EngineUnavailable as error:
        return [f"Swarm's view is unreachable: {error}"]


@swarm.command("ui")
def ui() -> int:
    """Print the addresses of the management consoles and the status page."""
    with place() as here:
        lines = report.consoles(here.engine, here.stack)
        say("\n".join(lines) if lines else f"no broker of stack {here.stack} runs. Type:  {STATUS}")
        click.echo("\n".join([credentials(), *pages(here)]))
        if lines and os.environ.get("DISPLAY"):
            click.launch(lines[0].split()[1])
        return 0 if lines else int(ExitCode.UNAVAILABLE)


@swarm.command("redis-flush")
@yes_option
def redis_flush(yes: bool) -> int:
    """Empty Redis. The brokers keep running and write their coordination keys again."""
    with place() as here:
        _names(here, REDIS)
        ask(f"This empties the Redis of stack {here.stack} (FLUSHALL). Continue?", yes=yes)
        return _print_result(here.run(REDIS, inside.redis_cli("-e", "FLUSHALL")))


@swarm.command("redis-clear-cluster")
@yes_option
def clear(yes: bool) -> int:
    """Forget members, master and heartbeats in Redis; all members register again."""
    with place() as here:
        ask(f"This clears the coordination state of stack {here.stack} in Redis. Continue?", yes=yes)
        said = here.rmqcluster("clear", "--yes")
        say((said.out + said.err).rstrip())
        return said.code


@swarm.command("postgres-create-db")
@DATABASE
def create_database(name: str) -> int:
    """Create a database."""
    with place() as here:
        name = _database(here, name)
        code = _print_result(here.run(POSTGRES, inside.postgres_tool("createdb", "--", name)))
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
        ask(f"This deletes the database {name} of stack {here.stack} with everything in it. Continue?", yes=yes)
        code = _print_result(here.run(POSTGRES, inside.postgres_tool("dropdb", "--force", "--", name)))
        if not code:
            click.echo(f"database {name} is deleted")
        return code


def _database(here: Inside, name: str) -> str:
    _names(here, POSTGRES)
    return name or group.project_here().variables.get("POSTGRES_DB") or "schedulerdb"
