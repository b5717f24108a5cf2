"""The top-level click group, which loads the commands, and turns expected errors into messages and exit codes."""

import io
import os
import sys
import textwrap
from collections.abc import Sequence
from importlib import import_module

import click
from click.shell_completion import get_completion_class

from rmqcluster import __version__
from rmqcluster.base.commands import Here, Shell
from rmqcluster.base.config.container_setup import container_setup
from rmqcluster.base.suggestions import did_you_mean
from rmqcluster.cli.forwarding import TYPED_KEY
from rmqcluster.cli.healthcheck import check
from rmqcluster.cli.in_containers import use_exec
from rmqcluster.cli.jobs import HIDDEN, JOBS, MODULES
from rmqcluster.cli.named_cluster import demo_option, refuse_ignored, stack_option
from rmqcluster.cli.shell import choose_shell
from rmqcluster.cli.terminal import say
from rmqcluster.errors import ExitCode, RmqclusterError, WrongArgument

TASKS_EXTRA = ("alembic", "cronsim", "psycopg", "psycopg_pool")  # what `rmqcluster[tasks]` installs
SHELLS = ("bash", "zsh", "fish")


class _Commands(click.Group):
    """A group that imports a command only when it is asked for.

    Importing all commands would take longer than most of them take to run.
    """

    def list_commands(self, _context: click.Context) -> list[str]:
        return sorted(MODULES)

    def get_command(self, _context: click.Context, name: str) -> click.Command | None:
        if name not in MODULES:
            return None
        module = f"rmqcluster.cli.{MODULES[name]}"
        function = name.replace("-", "_")
        command: click.Command = getattr(import_module(module), function)
        _summarise_subcommands(command)
        command.hidden = name in HIDDEN
        return command

    def resolve_command(
        self, context: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Refuse a choice of cluster that the command would ignore, and keep the arguments for `forwarding.py`."""
        if not context.resilient_parsing:
            if args[0] not in MODULES and (suggestion := did_you_mean(args[0], MODULES.keys() - HIDDEN)):
                context.fail(f"No such command {args[0]!r}{suggestion}")  # click suggests only loaded commands
            refuse_ignored(context, args)
        context.meta[TYPED_KEY] = tuple(args)
        return super().resolve_command(context, args)

    def format_commands(self, _context: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the commands into the help, in the sections of `JOBS`."""
        width = max(len(name) for jobs in JOBS.values() for name, job in jobs.items() if job.summary)
        for section, jobs in JOBS.items():
            summaries = [(name.ljust(width), job.summary) for name, job in jobs.items() if job.summary]
            other_names = ", ".join(name for name, job in jobs.items() if not job.summary)
            with formatter.section(section):
                if summaries:
                    formatter.write_dl(summaries)
                indent = " " * formatter.current_indent
                lines = textwrap.wrap(
                    f"Also: {other_names}" if summaries else other_names,
                    formatter.width - len(indent),
                    break_on_hyphens=False,
                )
                formatter.write("".join(f"{indent}{line}\n" for line in lines))


def _summarise_subcommands(command: click.Command) -> None:
    """Make each subcommand's short help its whole first sentence, which click would cut off at the line's end."""
    for subcommand in command.commands.values() if isinstance(command, click.Group) else ():
        subcommand.short_help = subcommand.get_short_help_str(limit=sys.maxsize)
        _summarise_subcommands(subcommand)


@click.group(cls=_Commands, context_settings={"help_option_names": ["-h", "--help"]})
@demo_option
@stack_option
@click.version_option(__version__, prog_name="rmqcluster")
def cli() -> None:
    """The missing operator for RabbitMQ on Docker Swarm and plain hosts, coordinated by Redis.

    A command acts on the demo with --demo, on a stack in its directory or with --stack, and otherwise on the cluster
    that the settings name. Each has its own --help.

    Exit codes: 0 fine; 1 degraded or refused; 2 unavailable or unknown; 64 usage; 69 Redis or broker not
    reachable in time; 75 try again; 76 identity refused or node held; 78 configuration.
    """


@click.command(context_settings={"allow_extra_args": True, "allow_interspersed_args": False})
def entrypoint() -> int:
    """Run a member: start and supervise its broker, form or join the cluster, and serve its status over HTTP.

    This is PID 1 of a member's container.
    """
    if arguments := click.get_current_context().args:
        raise WrongArgument(use_exec(container_setup(os.environ), arguments))
    from rmqcluster.supervisor.run.member import run_entrypoint

    return run_entrypoint()


@click.command()
def healthcheck() -> int:
    """The container's HEALTHCHECK: is the supervisor's loop alive?"""
    return check(os.environ)


def run(arguments: Sequence[str]) -> int:
    """Run one command, and return its exit code.

    An expected error becomes one message on standard error, never a traceback.
    """
    choose_shell()
    try:
        return _run(arguments)
    finally:
        Here.shell = Shell()  # This command's choice of cluster must not appear in the advice of a later command.


def _run(arguments: Sequence[str]) -> int:
    if sys.stdin is None:  # A script has closed it, so no question gets an answer.
        sys.stdin = io.TextIOWrapper(io.BytesIO(), encoding="utf-8")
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
        # The reader has closed the pipe. Keep the interpreter's last flush from failing too.
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        return int(ExitCode.OK)
    except SystemExit as system_exit:
        return system_exit.code if isinstance(system_exit.code, int) else int(ExitCode.OK)
    return result if isinstance(result, int) else int(ExitCode.OK)


@click.command()
@click.argument("shell", type=click.Choice(SHELLS))
def completion(shell: str) -> None:
    """Print the script for SHELL. In bash:  source <(rmqcluster completion bash)

    It also completes the cluster's members, its queues, and the virtual hosts that have queues.
    """
    completion_class = get_completion_class(shell)
    assert completion_class is not None, "click knows these shells"
    root = click.get_current_context().find_root().command
    click.echo(completion_class(root, {}, "rmqcluster", "_RMQCLUSTER_COMPLETE").source())
