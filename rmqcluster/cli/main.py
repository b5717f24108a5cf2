"""The command group: knows all commands, and turns every expected error into a message and an exit code."""

import os
import sys
from collections.abc import Sequence
from importlib import import_module
from typing import cast

import click

from rmqcluster import __version__
from rmqcluster.cli.healthcheck import check
from rmqcluster.cli.hints import say
from rmqcluster.cli.session import DEMO_KEY
from rmqcluster.errors import ConfigurationError, ExitCode, RmqclusterError

TASKS_EXTRA = ("alembic", "cronsim", "psycopg")
MODULES = {  # of this package, and the commands in each
    "status": ("status", "health", "wait"),
    "queues": ("queues",),
    "history": ("history",),
    "logs": ("logs",),
    "explain": ("explain",),
    "doctor": ("doctor",),
    "bundle": ("bundle",),
    "operation_commands": ("failover", "rebalance", "drain", "revive", "replace", "rejoin", "accept"),
    "destructive_commands": ("forget", "recover"),
    "leftovers": ("provision",),
    "pause": ("pause", "resume"),
    "clear": ("clear",),
    "bus": ("bus", "slices", "federation"),
    "services": ("scheduler", "worker"),
    "tasks": ("task",),
    "drill": ("drill",),
    "demo": ("demo",),
    "completion": ("completion",),
    "swarm": ("swarm",),
}


class _Commands(click.Group):
    """Only the command that is typed is imported: all of them take longer than most take to run."""

    def list_commands(self, context: click.Context) -> list[str]:
        return sorted([*super().list_commands(context), *(name for names in MODULES.values() for name in names)])

    def get_command(self, context: click.Context, name: str) -> click.Command | None:
        if name == "swarm":
            return _swarm()
        for module, names in MODULES.items():
            if name in names:
                return cast(click.Command, getattr(import_module(f"rmqcluster.cli.{module}"), name))
        return super().get_command(context, name)


def _swarm() -> click.Command:
    """It needs Docker's SDK, which the image does not have."""
    try:
        from rmqcluster.cli import swarm, swarm_directory, swarm_parts  # noqa: F401 - they add their commands
    except ModuleNotFoundError as missing:
        words = f"the module {missing.name} is not here: the stack is deployed from outside of its containers"

        def refuse() -> None:
            raise ConfigurationError(words)

        anything = {"ignore_unknown_options": True, "allow_extra_args": True}
        help_text = "The stack on Docker Swarm; not available inside it."
        return click.Command("swarm", callback=refuse, help=help_text, context_settings=anything)
    return swarm.swarm


@click.group(cls=_Commands, context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--demo", "use_demo", is_flag=True, help="Use the demo on this machine.")
@click.version_option(__version__, prog_name="rmqcluster")
@click.pass_context
def cli(context: click.Context, use_demo: bool) -> None:
    """The missing operator for RabbitMQ on Docker Swarm, coordinated by Redis.

    Exit codes: 0 fine; 1 degraded or refused; 2 unavailable or unknown; 64 usage; 69 Redis or broker not
    reachable in time; 75 try again; 76 identity refused; 78 configuration.
    """
    context.obj = {DEMO_KEY: use_demo}


@cli.command()
def entrypoint() -> int:
    """PID 1 of a container: broker, bootstrap, heartbeat, monitor, HTTP."""
    from rmqcluster.run.member import run_entrypoint

    return run_entrypoint()


@cli.command()
def healthcheck() -> int:
    """The container's HEALTHCHECK: is the supervisor's loop alive?"""
    return check(os.environ)


def run(arguments: Sequence[str]) -> int:
    """Run one command; returns its exit code. An expected error is one message on stderr, never a traceback."""
    for stream in (sys.stdout, sys.stderr):
        reconfigure = getattr(stream, "reconfigure", None)
        if reconfigure is not None:
            reconfigure(errors="backslashreplace")
    try:
        result = cli.main(args=list(arguments), prog_name="rmqcluster", standalone_mode=False)
        sys.stdout.flush()
    except RmqclusterError as error:
        say(f"rmqcluster: {error}", err=True)
        return int(error.exit_code)
    except ModuleNotFoundError as missing:
        if missing.name not in TASKS_EXTRA:
            raise
        click.echo(f"rmqcluster: the module {missing.name} is not here: tasks need rmqcluster[tasks]", err=True)
        return int(ExitCode.CONFIGURATION)
    except click.UsageError as error:
        error.show()
        return int(ExitCode.USAGE)
    except click.ClickException as error:
        error.show()
        return int(ExitCode.DEGRADED)
    except click.Abort:
        click.echo("stopped: nothing further was done", err=True)
        return int(ExitCode.DEGRADED)
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # the reader is gone; silence the interpreter's last flush
        return int(ExitCode.OK)
    except SystemExit as leaving:
        return leaving.code if isinstance(leaving.code, int) else int(ExitCode.OK)
    return result if isinstance(result, int) else int(ExitCode.OK)
