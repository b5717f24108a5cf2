"""The commands that reach a stack's RabbitMQ, Redis or PostgreSQL, such as `shell` and `show`."""

from collections.abc import Sequence

import click

from rmqcluster.cli import connecting
from rmqcluster.cli.forwarding import has_terminal
from rmqcluster.cli.log_lines import LogQuery
from rmqcluster.cli.parts import RABBITMQ, is_tool_call, print_result, show_postgres, show_redis
from rmqcluster.cli.swarm import logs
from rmqcluster.cli.swarm.opening import ask, place
from rmqcluster.cli.terminal import say
from rmqcluster.cluster.core.hosts import COMMAND_VARIABLE
from rmqcluster.deploy.swarm.deploy import report
from rmqcluster.deploy.swarm.deploy.inside import (
    MEMBER_SHELL,
    POSTGRES,
    REDIS,
    Inside,
    broker_tool,
    postgres_tool,
    redis_cli,
)
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, ROLE_LABEL, EngineUnavailable
from rmqcluster.deploy.swarm.project.ports import CONSOLE_PORTS
from rmqcluster.errors import BrokerUnavailable, ExitCode
from rmqcluster.operate.targets.requests import ContentsRequest
from rmqcluster.operate.targets.stack import StackTarget
from rmqcluster.operate.targets.stack_commands import known_services, services_of

DEBUG_LINES = 30  # how many log lines `debug` shows of each service


def shell(inside: Inside, part: str, arguments: Sequence[str]) -> int:
    """Open a member's shell, redis-cli or psql in a container of the stack, and return its exit code."""
    argv = {
        RABBITMQ: broker_tool(*arguments) if is_tool_call(part, arguments) else arguments or MEMBER_SHELL,
        REDIS: redis_cli(*arguments),
        POSTGRES: postgres_tool("psql", *arguments),
    }[part]
    # In an interactive shell, advice has to name commands as they are typed in there, not as on this host.
    variables = {} if arguments else {COMMAND_VARIABLE: ""}
    container = inside.container(*services_of(inside, part))
    return inside.attach_to(container, argv, terminal=has_terminal(), variables=variables)


def show(target: StackTarget, part: str) -> int:
    """Print the recent Swarm tasks of the part's services, and then the part's own state. Return the exit code."""
    inside = target.inside
    say("\n".join(_histories(inside, services_of(inside, part))))
    click.echo("")
    if part == REDIS:
        return show_redis(lambda *arguments: inside.run(REDIS, redis_cli(*arguments)))
    if part == POSTGRES:
        return show_postgres(lambda *arguments: inside.run(POSTGRES, postgres_tool("psql", *arguments)))
    status = inside.rmqcluster("status")
    say((status.out or status.err).rstrip())
    try:
        click.echo(f"\n{target.ask(ContentsRequest())['text']}")
    except BrokerUnavailable as error:
        say(f"queues and users are unknown: {error}", err=True)
        return status.code or int(error.exit_code)
    return status.code


def _histories(inside: Inside, services: Sequence[str]) -> list[str]:
    """Return a text for each service that lists its last Swarm tasks, or one text that says why Swarm cannot tell."""
    try:
        return [report.history_text(inside.engine, inside.stack, name) for name in services]
    except EngineUnavailable as error:
        return [f"Swarm's view is unreachable: {error}"]


def ui(target: StackTarget) -> int:
    """Print the addresses of the management consoles and the status pages, and return the exit code."""
    consoles, notes = _addresses(target)
    if _has_closed_consoles(target):
        click.echo("\n".join(["the management consoles are on the hosts' ports with PUBLISH_CONSOLES=1", *notes]))
        return int(ExitCode.OK)
    return connecting.print_consoles(target, consoles, notes)


def _addresses(target: StackTarget) -> tuple[list[str], list[str]]:
    """Return two lists of lines: one line for each management console, and notes on logins, pages and other ports."""
    engine = target.inside.engine
    has_dotenv = target.has_directory and target.dotenv.exists()
    secrets_location = str(target.dotenv) if has_dotenv else ".env, where the stack was deployed"
    notes = [
        f"user {target.project.variables.get('MQ_ADMIN_USER', 'admin')}, password MQ_ADMIN_PASS in {secrets_location}"
    ]
    if pages := report.pages(engine, target.stack):
        notes += [*pages, f"any user, password RMQCLUSTER_HTTP_TOKEN in {secrets_location}"]
    else:
        notes.append("the status page is on the hosts' ports with PUBLISH=1")
    return report.consoles(engine, target.stack), [*notes, *_published_ports(engine, target.stack)]


def _has_closed_consoles(target: StackTarget) -> bool:
    """Tell whether the stack has members, and none of them publishes its management console."""
    services = target.inside.engine.services(target.stack).values()
    members = [service for service in services if service.labels.get(ROLE_LABEL) == BROKER_ROLE]
    return bool(members) and not any(port in member.ports for member in members for port in CONSOLE_PORTS)


def _published_ports(engine: Engine, stack: str) -> list[str]:
    """Return a line for each protocol that the members' plugins or the proxies publish."""
    proxied = report.published_by_proxy(engine, stack)
    lines = [f"{name.upper()} through the proxies:  {'  '.join(addresses)}" for name, addresses in proxied.items()]
    return [*report.protocols(engine, stack), *lines]


def debug(target: StackTarget) -> None:
    """Print Swarm's view of each service, then `status`, `doctor` and `explain`, and each service's last lines."""
    with place(target) as inside:
        say(report.services_or_why(inside.engine, inside.stack))
        services = sorted(known_services(inside))
        for text in _histories(inside, services):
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
                logs.show(inside, LogQuery((name,), DEBUG_LINES))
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
