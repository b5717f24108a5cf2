"""The command group: knows all commands, and turns every expected error into a message and an exit code."""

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
from rmqcluster.cli.forwarding import TYPED_KEY
from rmqcluster.cli.healthcheck import check
from rmqcluster.cli.in_containers import use_exec
from rmqcluster.cli.jobs import HIDDEN, JOBS
from rmqcluster.cli.jobs import MODULES as MODULES
from rmqcluster.cli.named_cluster import demo_option, refuse_ignored, stack_option
from rmqcluster.cli.shell import choose_shell
from rmqcluster.cli.terminal import say
from rmqcluster.errors import ConfigurationError, ExitCode, RmqclusterError, WrongArgument

TASKS_EXTRA = ("alembic", "cronsim", "psycopg", "psycopg_pool")
SHELLS = ("bash", "zsh", "fish")


class _Commands(click.Group):
    """Only the command that is typed is imported: all of them take longer than most take to run."""

    def list_commands(self, _context: click.Context) -> list[str]:
        return sorted(MODULES)

    def get_command(self, _context: click.Context, name: str) -> click.Command | None:
        if name not in MODULES:
            return None
        module, function = f"rmqcluster.cli.{MODULES[name]}", name.replace("-", "_")
        command = _swarm() if name == "swarm" else getattr(import_module(module), function)
        _summarise_subcommands(command)
        command.hidden = name in HIDDEN
        return command

    def resolve_command(
        self, context: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if not context.resilient_parsing:
            refuse_ignored(context, args)
        context.meta[TYPED_KEY] = tuple(args)
        return super().resolve_command(context, args)

    def format_commands(self, _context: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(len(name) for jobs in JOBS.values() for name, job in jobs.items() if job.summary)
        for section, jobs in JOBS.items():
            summaries = [(name.ljust(width), job.summary) for name, job in jobs.items() if job.summary]
            others = ", ".join(name for name, job in jobs.items() if not job.summary)
            with formatter.section(section):
                if summaries:
                    formatter.write_dl(summaries)
                indent = " " * formatter.current_indent
                lines = textwrap.wrap(
                    f"Also: {others}" if summaries else others, formatter.width - len(indent), break_on_hyphens=False
                )
                formatter.write("".join(f"{indent}{line}\n" for line in lines))


def _summarise_subcommands(command: click.Command) -> None:
    """Give each its whole first sentence, which click would cut off at the end of the line."""
    for below in command.commands.values() if isinstance(command, click.Group) else ():
        below.short_help = below.get_short_help_str(limit=sys.maxsize)
        _summarise_subcommands(below)


def _swarm() -> click.Command:
    """Each module adds its commands to the group. They need Docker's SDK, which the image does not have."""
    try:
        from rmqcluster.cli.swarm import changes, directory, group, messages, parts, rotate  # noqa: F401
    except ModuleNotFoundError as missing:
        words = f"the module {missing.name} is not here: the stack is deployed from outside of its containers"

        def refuse() -> None:
            raise ConfigurationError(words)

        anything = {"ignore_unknown_options": True, "allow_extra_args": True}
        help_text = "The stack on Docker Swarm; not available inside it."
        return click.Command("swarm", callback=refuse, help=help_text, context_settings=anything)
    return group.swarm


@click.group(cls=_Commands, context_settings={"help_option_names": ["-h", "--help"]})
@demo_option
@stack_option
@click.version_option(__version__, prog_name="rmqcluster")
def cli() -> None:
    """The missing operator for RabbitMQ on Docker Swarm, coordinated by Redis.

    A command acts on the demo with --demo, on a stack in its directory or with --stack, and otherwise on the cluster
    that the settings name. Each has its own --help.

    Exit codes: 0 fine; 1 degraded or refused; 2 unavailable or unknown; 64 usage; 69 Redis or broker not
    reachable in time; 75 try again; 76 identity refused; 78 configuration.
    """


@click.command(context_settings={"allow_extra_args": True, "allow_interspersed_args": False})
def entrypoint() -> int:
    """PID 1 of a container: broker, bootstrap, heartbeat, monitor, HTTP."""
    if arguments := click.get_current_context().args:
        raise WrongArgument(use_exec(container_setup(os.environ), arguments))
    from rmqcluster.supervisor.run.member import run_entrypoint

    return run_entrypoint()


@click.command()
def healthcheck() -> int:
    """The container's HEALTHCHECK: is the supervisor's loop alive?"""
    return check(os.environ)


def run(arguments: Sequence[str]) -> int:
    """Run one command; returns its exit code. An expected error is one message on stderr, never a traceback."""
    choose_shell()
    try:
        return _run(arguments)
    finally:
        Here.shell = Shell()  # which cluster it speaks to must not outlast it


def _run(arguments: Sequence[str]) -> int:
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


@click.command()
@click.argument("shell", type=click.Choice(SHELLS))
def completion(shell: str) -> None:
    """Print the script for SHELL. In bash:  source <(rmqcluster completion bash)

    It also completes the cluster's members, its queues, and the virtual hosts that have queues.
    """
    found = get_completion_class(shell)
    assert found is not None, "click knows these shells"
    root = click.get_current_context().find_root().command
    click.echo(found(root, {}, "rmqcluster", "_RMQCLUSTER_COMPLETE").source())
