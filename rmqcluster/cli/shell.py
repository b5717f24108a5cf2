"""Finds out how the operator's shell spells a command for the chosen cluster."""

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
    """The commands that a command prints mean the same cluster, from the same shell and directory."""
    if prefix := os.environ.get(COMMAND_VARIABLE):  # the operator is outside of this container
        Here.shell = Shell(program=prefix)
    elif target is None:
        Here.shell = Shell(program=_program())
    else:
        variables = "".join(f"{name}={shell_word(value)} " for name, value in target.variables.items())
        Here.shell = Shell(variables, _program(), target.option, target.has_directory)


def _program() -> str:
    """A virtual environment need not be on PATH."""
    if shutil.which("rmqcluster"):
        return "rmqcluster"
    script = Path(sys.executable).with_name("rmqcluster")
    if not os.access(script, os.X_OK):
        return f"{shlex.quote(sys.executable)} -m rmqcluster"
    return shlex.quote(f"./{script.relative_to(Path.cwd())}" if script.is_relative_to(Path.cwd()) else str(script))
