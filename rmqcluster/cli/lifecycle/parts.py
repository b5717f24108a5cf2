"""The commands that reach a cluster's RabbitMQ, Redis or PostgreSQL, such as `shell` and `show`."""

import click

from rmqcluster.cli.deployment import AnyDeployment
from rmqcluster.cli.parts import PARTS
from rmqcluster.cli.session import deployment_options

part_argument = click.argument("part", type=click.Choice(PARTS))
database_option = click.option("--name", default="", help="Act on this database. The default is POSTGRES_DB.")
yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")


@click.command()
@part_argument
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
@deployment_options()
def shell(deployment: AnyDeployment, part: str, arguments: tuple[str, ...]) -> int:
    """Open a member's shell, redis-cli or psql, logged in. With arguments after `--`, run one command instead."""
    return deployment.shell(part, arguments)


@click.command()
@part_argument
@deployment_options()
def show(deployment: AnyDeployment, part: str) -> int:
    """Show the state and the contents of one part of the cluster."""
    return deployment.show(part)


@click.command()
@deployment_options()
def ui(deployment: AnyDeployment) -> int:
    """Print the addresses of the management consoles and the status page. Exits 2 if no broker runs."""
    return deployment.ui()


@click.command()
@deployment_options()
def debug(deployment: AnyDeployment) -> None:
    """Show all that helps to find a fault in a stack: Swarm's errors, doctor, explain and each service's last lines."""
    deployment.debug()


@click.command("redis-flush")
@yes_option
@deployment_options()
def redis_flush(deployment: AnyDeployment, yes: bool) -> int:
    """Empty a stack's Redis. The brokers keep running and write their coordination keys again."""
    return deployment.flush_redis(yes=yes)


@click.command("postgres-create-db")
@database_option
@deployment_options()
def postgres_create_db(deployment: AnyDeployment, name: str) -> int:
    """Create a database in a stack's PostgreSQL."""
    return deployment.create_database(name)


@click.command("postgres-drop-db")
@database_option
@yes_option
@deployment_options()
def postgres_drop_db(deployment: AnyDeployment, name: str, yes: bool) -> int:
    """Delete a database of a stack's PostgreSQL, with everything in it."""
    return deployment.drop_database(name, yes=yes)
