"""Finds out how the operator has to type `rmqcluster` to reach the chosen cluster, for the commands in advice."""

import os
import shlex
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from rmqcluster.base.commands import Here, Shell, shell_word
from rmqcluster.cluster.core.hosts import COMMAND_VARIABLE

if TYPE_CHECKING:
    from rmqcluster.operate.targets.base import ClusterTarget


def choose_shell(target: "ClusterTarget | None" = None) -> None:
    """Set `Here.shell`, so that suggested commands act on `target` when pasted into the same shell and directory.

    Without a target, only the spelling of the program is set. A command that was forwarded into a stack's container
    ignores `target`, and uses the spelling that the operator's host has passed in `COMMAND_VARIABLE`.
    """
    if prefix := os.environ.get(COMMAND_VARIABLE):  # set when a command is forwarded into a stack's container
        Here.shell = Shell(program=prefix)
    elif target is None:
        Here.shell = Shell(program=_program())
    else:
        variables = "".join(f"{name}={shell_word(value)} " for name, value in target.variables.items())
        Here.shell = Shell(variables, _program(), target.option, target.has_directory)


def _program() -> str:
    """Return the shell words that start rmqcluster, whose virtual environment may not be on PATH."""
    if shutil.which("rmqcluster"):
        return "rmqcluster"
    script = Path(sys.executable).with_name("rmqcluster")
    if not os.access(script, os.X_OK):
        return f"{shlex.quote(sys.executable)} -m rmqcluster"
    return shlex.quote(f"./{script.relative_to(Path.cwd())}" if script.is_relative_to(Path.cwd()) else str(script))
