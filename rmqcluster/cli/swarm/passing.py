"""The click class for commands like `swarm run`, which pass their arguments to `rmqcluster` inside the stack."""

from itertools import takewhile
from typing import Any

import click

from rmqcluster.cli.named_cluster import DEMO_OPTION, not_for_demo, resolved

END_OF_OPTIONS = "--"


class PassingCommand(click.Command):
    """A command whose parameter `arguments` gets its arguments unparsed, to be passed on.

    It keeps a `--` that is meant for the command inside, and that click would drop. Without that, a queue named `--all`
    would mean all queues.
    """

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.context_settings["ignore_unknown_options"] = True

    def parse_args(self, context: click.Context, args: list[str]) -> list[str]:
        # `swarm run VERB` names the command in its arguments; the others run the command of their own name.
        command_prefix = [] if self.name == "run" else [str(self.name)]
        passed_arguments = _without_own_separator(context, command_prefix, args)
        if not context.resilient_parsing:
            _show_real_help(context, command_prefix, args, passed_arguments)
        remaining = super().parse_args(context, list(args))
        if DEMO_OPTION in takewhile(END_OF_OPTIONS.__ne__, passed_arguments) and not context.resilient_parsing:
            raise not_for_demo(context, ["swarm", str(self.name)], DEMO_OPTION)
        context.params["arguments"] = tuple(passed_arguments)
        return remaining


def _show_real_help(context: click.Context, command_prefix: list[str], typed: list[str], passed: list[str]) -> None:
    """Show the help of the command that would run, and exit, if help is asked for. That needs no stack.

    `command_prefix` followed by `passed` is the command line that would run. `typed` is `passed` as it was typed, with
    any `--`.
    """
    path, command = resolved(context, [*command_prefix, *passed])
    command_arguments = [*command_prefix, *passed][len(path) :]
    candidates = [*takewhile(END_OF_OPTIONS.__ne__, typed), *command_arguments[:1]]
    if path and set(candidates) & set(context.help_option_names):
        command_context = click.Context(command, parent=context.find_root(), info_name=" ".join(path))
        click.echo(command.get_help(command_context))
        context.exit()


def _without_own_separator(context: click.Context, command_prefix: list[str], arguments: list[str]) -> list[str]:
    """Return the arguments without their first `--`, unless that is meant for the command that gets them.

    In `swarm run -- status` and `swarm convert -- --plan`, the `--` only says that the rest is to be passed on. It is
    kept if the command takes positional arguments, unless it stands right between the command's name and one of its
    options.
    """
    if END_OF_OPTIONS not in arguments:
        return arguments
    separator_index = arguments.index(END_OF_OPTIONS)
    before = arguments[:separator_index]
    after = arguments[separator_index + 1 :]
    path, command = resolved(context, [*command_prefix, *before])
    options = {name for parameter in command.get_params(context) for name in parameter.opts if name.startswith("-")}
    takes_positionals = any(isinstance(parameter, click.Argument) for parameter in command.params)
    precedes_options = path == [*command_prefix, *before] and bool(after) and after[0].partition("=")[0] in options
    return arguments if takes_positionals and not precedes_options else [*before, *after]
