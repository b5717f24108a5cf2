"""`monitor`: the companion that runs without a broker."""

from dataclasses import replace
from functools import partial

import click

from rmqcluster.cli.session import Session, command_options
from rmqcluster.demo.state import HOST
from rmqcluster.errors import ExitCode
from rmqcluster.operate.status_sources import read_status_again
from rmqcluster.run.monitor import run_monitor


@click.command()
@click.option("--http", is_flag=True, help="Serve the status page, /status and /metrics on RMQCLUSTER_HTTP_PORT.")
@click.option("--port", type=click.IntRange(1, 65535), help="Serve them on this port.")
@command_options()
def monitor(session: Session, http: bool, port: int | None, as_json: bool) -> int:
    """Follow and log the cluster's health until stopped, also while all members or Redis are down.

    It needs the members' settings for Redis, their size and their Erlang cookie, but no broker. It changes nothing:
    failover and repairs are up to the supervisors.
    """
    given = session.settings
    settings = replace(
        given,
        http_bind=HOST if session.demo else given.http_bind,
        http_port=port or given.http_port,
        log="json" if as_json else given.log,
    )
    # Off by default: started with a member's settings, it would take that member's port.
    run_monitor(settings, session.store, partial(read_status_again, session), http=http or port is not None)
    return ExitCode.OK
