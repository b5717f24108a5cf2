"""The parts of a stack. Importing it needs Docker's SDK."""

from collections.abc import Sequence

import click

from rmqcluster.cli.forwarding import has_terminal
from rmqcluster.cli.parts.facts import POSTGRES, RABBITMQ, REDIS, show_postgres, show_redis
from rmqcluster.cli.terminal import say
from rmqcluster.cluster.core.hosts import COMMAND_VARIABLE
from rmqcluster.deploy.swarm.deploy import report
from rmqcluster.deploy.swarm.deploy.inside import MEMBER_SHELL, Inside, postgres_tool, redis_cli
from rmqcluster.deploy.swarm.facts import EngineUnavailable
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.operate.targets.requests import ContentsRequest
from rmqcluster.operate.targets.stack import StackTarget
from rmqcluster.operate.targets.stack_commands import services_of


def shell(inside: Inside, part: str, arguments: Sequence[str]) -> int:
    argv = {
        RABBITMQ: arguments or MEMBER_SHELL,
        REDIS: redis_cli(*arguments),
        POSTGRES: postgres_tool("psql", *arguments),
    }[part]
    typed_inside = {} if arguments else {COMMAND_VARIABLE: ""}  # so its advice is for that shell
    container = inside.container(*services_of(inside, part))
    return inside.attach_to(container, argv, terminal=has_terminal(), variables=typed_inside)


def show(target: StackTarget, part: str) -> int:
    inside = target.inside
    say("\n".join(histories(inside, services_of(inside, part))))
    click.echo("")
    if part == REDIS:
        return show_redis(lambda *arguments: inside.run(REDIS, redis_cli(*arguments)))
    if part == POSTGRES:
        return show_postgres(lambda *arguments: inside.run(POSTGRES, postgres_tool("psql", *arguments)))
    status = inside.rmqcluster("status", "--stack")
    say((status.out or status.err).rstrip())
    try:
        click.echo(f"\n{target.ask(ContentsRequest())['text']}")
    except BrokerUnavailable as error:
        say(f"queues and users are unknown: {error}", err=True)
        return status.code or int(error.exit_code)
    return status.code


def histories(inside: Inside, services: Sequence[str]) -> list[str]:
    """The last tasks of each of these."""
    try:
        return [report.history_text(inside.engine, inside.stack, name) for name in services]
    except EngineUnavailable as error:
        return [f"Swarm's view is unreachable: {error}"]


def addresses(target: StackTarget) -> tuple[list[str], list[str]]:
    """A line for each console, and those about the logins and the status page."""
    engine, has_dotenv = target.inside.engine, target.has_directory and target.dotenv.exists()
    secrets = str(target.dotenv) if has_dotenv else ".env, where the stack was deployed"
    notes = [f"user {target.project.variables.get('MQ_ADMIN_USER', 'admin')}, password MQ_ADMIN_PASS in {secrets}"]
    if pages := report.pages(engine, target.stack):
        notes += [*pages, f"any user, password RMQCLUSTER_HTTP_TOKEN in {secrets}"]
    else:
        notes.append("the status page is on the hosts' ports with PUBLISH=1")
    return report.consoles(engine, target.stack), notes
