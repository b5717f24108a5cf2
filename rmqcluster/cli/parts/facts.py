"""What `show` asks Redis and PostgreSQL, through their own clients, wherever those run."""

from collections.abc import Callable

import click

from rmqcluster.base.process.programs import Completed
from rmqcluster.base.text import printable
from rmqcluster.errors import ExitCode

RABBITMQ, REDIS, POSTGRES = PARTS = ("rabbitmq", "redis", "postgres")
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
RunClient = Callable[..., Completed]  # with these arguments, logged in


def show_redis(redis_cli: RunClient) -> int:
    info = redis_cli("-e", "INFO")  # -e: a refusal is an error
    if info.code:
        click.echo((info.err or info.out).rstrip(), err=True)
        return int(ExitCode.UNREACHABLE)
    facts = dict(line.partition(":")[::2] for line in info.out.splitlines())
    for name in REDIS_SHOWN:
        if name in facts:
            click.echo(f"{name}: {facts[name].strip()}")
    click.echo("\nkeys:")
    for key in sorted(redis_cli("--scan").out.split()):
        read = next((command for name, command in CLUSTER_STATE.items() if key.endswith(name)), "")
        value = redis_cli(read, key).out.split() if read else []
        click.echo(printable(" ".join([key, *value])))
    return int(ExitCode.OK)


def show_postgres(psql: RunClient) -> int:
    return print_result(psql("-d", "postgres", "-c", POSTGRES_FACTS))


def print_result(result: Completed) -> int:
    """Returns the exit code for it."""
    for text, to_stderr in ((result.out, False), (result.err, True)):
        if text.strip():
            click.echo(text.rstrip(), err=to_stderr)
    return result.code and int(ExitCode.UNREACHABLE)
