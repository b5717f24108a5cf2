"""Reads the manual, and checks a command line of it."""

import re
import shlex
from pathlib import Path

import click

from rmqcluster.cli.main import cli

TOP = Path(__file__).parents[2]
CONTRIBUTORS_PAGES = ("CONTRIBUTING.md", "testing.md", "architecture.md")


def written_pages(*left_out: str) -> dict[str, str]:
    """What was written by hand: without the generated tables and screens."""
    paths = [TOP / "README.md", TOP / "SECURITY.md", TOP / "CHANGELOG.md", *sorted((TOP / "docs").glob("*.md"))]
    generated = re.compile(r"^<!-- ([\w ]+) -->$.*?^<!-- /\1 -->$", re.S | re.M)
    return {path.name: generated.sub("", path.read_text()) for path in paths if path.name not in left_out}


def mistake_in(line: str) -> str:
    """What the command line's parser objects to. A sentence may leave out arguments, and values are placeholders."""
    words, context = shlex.split(line.replace("…", "")), click.Context(cli)
    while True:
        command = context.command
        context.allow_interspersed_args = command.allow_interspersed_args
        try:
            _, words, _ = command.make_parser(context).parse_args(words)
        except click.UsageError as error:
            return error.format_message()
        if not words or words[0] in ("VERB", "COMMAND"):
            return ""
        below = command.get_command(context, words[0]) if isinstance(command, click.Group) else None
        if below is None:
            return "" if command.allow_extra_args and not isinstance(command, click.Group) else f"unexpected {words[0]}"
        words, context = words[1:], click.Context(below, parent=context, **below.context_settings)
