"""Names the *parts* of a cluster, and prints what `show redis` and `show postgres` report.

The facts are read with redis-cli and psql. The caller passes a function that runs that client, on this host or in a
container.
"""

from collections.abc import Callable, Sequence

import click

from rmqcluster.base.process.programs import Completed
from rmqcluster.base.text import printable
from rmqcluster.errors import ExitCode

RABBITMQ, REDIS, POSTGRES = PARTS = ("rabbitmq", "redis", "postgres")
REDIS_SHOWN = (  # the fields of Redis' INFO that are printed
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
# The endings of the keys whose values are printed too, each with the Redis command that reads the value.
CLUSTER_STATE = {":cluster:master": "GET", ":cluster:members": "SMEMBERS"}
POSTGRES_FACTS = (
    "select version(); "
    "select datname as database, pg_size_pretty(pg_database_size(datname)) as size, "
    "(select count(*) from pg_stat_activity a where a.datname = d.datname) as connections "
    "from pg_database d where not datistemplate order by datname"
)
RunClient = Callable[..., Completed]  # runs redis-cli or psql, logged in, with the arguments that it is given


def show_redis(redis_cli: RunClient) -> int:
    """Print the main figures of Redis and its keys, and return the exit code."""
    info = redis_cli("-e", "INFO")  # with -e, redis-cli exits with an error if Redis refuses the command
    if info.code:
        click.echo((info.err or info.out).rstrip(), err=True)
        return int(ExitCode.UNREACHABLE)
    facts = dict(line.partition(":")[::2] for line in info.out.splitlines())
    for name in REDIS_SHOWN:
        if name in facts:
            click.echo(f"{name}: {facts[name].strip()}")
    click.echo("\nkeys:")
    for key in sorted(redis_cli("--scan").out.split()):
        read_command = next((command for name, command in CLUSTER_STATE.items() if key.endswith(name)), "")
        value = redis_cli(read_command, key).out.split() if read_command else []
        click.echo(printable(" ".join([key, *value])))
    return int(ExitCode.OK)


def show_postgres(psql: RunClient) -> int:
    """Print PostgreSQL's version, and each database's size and connections. Return the exit code."""
    return print_result(psql("-d", "postgres", "-c", POSTGRES_FACTS))


def print_result(result: Completed) -> int:
    """Print a program's output and errors. Return 0 if it succeeded, and otherwise the exit code UNREACHABLE."""
    for text, to_stderr in ((result.out, False), (result.err, True)):
        if text.strip():
            click.echo(text.rstrip(), err=to_stderr)
    return result.code and int(ExitCode.UNREACHABLE)


def is_tool_call(part: str, arguments: Sequence[str]) -> bool:
    """Tell whether `shell` is to run one of RabbitMQ's tools that talk to a running broker."""
    tools = ("rabbitmqctl", "rabbitmq-diagnostics", "rabbitmq-queues", "rabbitmq-streams")
    return part == RABBITMQ and bool(arguments) and arguments[0] in tools
