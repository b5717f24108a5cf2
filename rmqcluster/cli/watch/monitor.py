"""The `monitor` command, which watches and logs the cluster's health from a process that has no broker."""

import time
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import click

from rmqcluster.base.commands import Command
from rmqcluster.base.retry import Retry
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import ended_in_order, say
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.errors import ExitCode, NotRunning, OperationRefused
from rmqcluster.operate.status_sources import read_status_again
from rmqcluster.supervisor.run.monitor import run_monitor

if TYPE_CHECKING:
    from rmqcluster.operate.targets.stack import StackTarget

KILLED = 137  # The exit code of a command whose container has ended, as a temporary container does after an hour.
STEADY_SECONDS = 60.0  # a monitor that is killed sooner would probably be killed again
RESTARTING = Retry(60.0, 5.0, (NotRunning,))


def _monitor_of_stack(target: "StackTarget", http: bool, port: int | None, as_json: bool) -> int:
    """Run `monitor` in a temporary container of the stack, and again in a new one whenever that is killed.

    A member's container is not used, because the monitor would end whenever that member stops. Raises NotRunning if
    the containers keep being killed soon after their start, for as long as `RESTARTING` tries.
    """
    from rmqcluster.deploy.swarm.deploy.inside import Inside
    from rmqcluster.operate.targets.stack_commands import BROKERS, run_in, services_of

    if http or port is not None:
        raise OperationRefused(
            f"in a stack, the monitor has no port on this host. Leave out --http and --port. Each member serves "
            f"the same page; for the addresses, type:  {Command('ui')}"
        )
    arguments = ["monitor", *(["--json"] if as_json else [])]

    def run_in_new_container() -> int:
        with Inside(target.inside.engine, target.stack) as inside:
            container = inside.one_shot(*services_of(inside, BROKERS))
            started_at = time.monotonic()
            code = run_in(inside, container, arguments, terminal=False)
            if code == KILLED and time.monotonic() - started_at < STEADY_SECONDS:
                raise NotRunning(
                    "the monitor's container was killed soon after its start. Check this host's free memory, and see:  "
                    "docker events --since 10m --until 0s"
                )
            return code

    with suppress(KeyboardInterrupt, SystemExit), ended_in_order():  # a signal is the normal way to end this command
        while True:
            code = RESTARTING.call(run_in_new_container, lambda _: say("the monitor was killed; retrying", err=True))
            if code != KILLED:
                return code
    return ExitCode.OK


@click.command()
@click.option("--http", is_flag=True, help="Serve the status page, /status and /metrics on RMQCLUSTER_HTTP_PORT.")
@click.option("--port", type=click.IntRange(1, 65535), help="Serve the status page, /status and /metrics on this port.")
@command_options(on_stack=_monitor_of_stack)
def monitor(session: Session, http: bool, port: int | None, as_json: bool) -> int:
    """Follow and log the cluster's health until stopped, also while all members or Redis are down.

    It needs the members' settings for Redis, their size and their Erlang cookie, but no broker. It changes nothing:
    failover and repairs are up to the supervisors.
    """
    configured = session.settings
    settings = replace(
        configured,
        http_bind=HOST if session.demo else configured.http_bind,
        http_port=port or configured.http_port,
        log="json" if as_json else configured.log,
    )
    # HTTP is off by default, because a monitor that has a member's settings would take that member's port.
    run_monitor(settings, session.store, partial(read_status_again, session), http=http or port is not None)
    return ExitCode.OK
