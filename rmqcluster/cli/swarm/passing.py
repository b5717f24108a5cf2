"""Commands that hand their arguments to `rmqcluster` inside the stack."""

from itertools import takewhile
from typing import Any

import click

from rmqcluster.cli.named_cluster import DEMO_OPTION, not_for_demo, resolved

END_OF_OPTIONS = "--"


class PassingCommand(click.Command):
    """Keeps the `--` that click would drop: without it, a queue named `--all` would mean all queues."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.context_settings["ignore_unknown_options"] = True

    def parse_args(self, context: click.Context, args: list[str]) -> list[str]:
        own = [] if self.name == "run" else [str(self.name)]
        passed = _without_own_separator(context, own, args)
        if not context.resilient_parsing:
            _show_real_help(context, own, args, passed)
        rest = super().parse_args(context, list(args))
        if DEMO_OPTION in takewhile(END_OF_OPTIONS.__ne__, passed) and not context.resilient_parsing:
            raise not_for_demo(context, ["swarm", str(self.name)], DEMO_OPTION)
        context.params["arguments"] = tuple(passed)
        return rest


def _show_real_help(context: click.Context, own: list[str], typed: list[str], passed: list[str]) -> None:
    """If help is asked for, show that of the command that would run, and exit. That needs no stack."""
    path, command = resolved(context, [*own, *passed])
    rest = [*own, *passed][len(path) :]
    candidates = [*takewhile(END_OF_OPTIONS.__ne__, typed), *rest[:1]]
    if path and set(candidates) & set(context.help_option_names):
        below = click.Context(command, parent=context.find_root(), info_name=" ".join(path))
        click.echo(command.get_help(below))
        context.exit()


def _without_own_separator(context: click.Context, own: list[str], arguments: list[str]) -> list[str]:
    """In `swarm run -- status` and `swarm convert -- --plan`, the `--` only says that the rest is to be passed on."""
    if END_OF_OPTIONS not in arguments:
        return arguments
    at = arguments.index(END_OF_OPTIONS)
    before, after = arguments[:at], arguments[at + 1 :]
    path, command = resolved(context, [*own, *before])
    options = {name for parameter in command.get_params(context) for name in parameter.opts if name.startswith("-")}
    takes_names = any(isinstance(parameter, click.Argument) for parameter in command.params)
    starts_options = path == [*own, *before] and bool(after) and after[0].partition("=")[0] in options
    return arguments if takes_names and not starts_options else [*before, *after]
