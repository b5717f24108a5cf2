"""Finds out how the operator's shell spells a command for the chosen cluster."""

import os
import shlex
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from rmqcluster.assets import ROOT, is_checkout
from rmqcluster.commands import Here, Shell, shell_word
from rmqcluster.core.hosts import COMMAND_VARIABLE

if TYPE_CHECKING:
    from rmqcluster.targets.base import Target


def choose_shell(target: "Target | None" = None) -> None:
    """The commands that a command prints mean the same cluster, from the same shell and directory."""
    if prefix := os.environ.get(COMMAND_VARIABLE):  # the operator is outside of this container
        Here.shell = Shell(False, program=prefix)
    elif target is None:
        Here.shell = Shell(is_checkout())
    else:
        variables = "".join(f"{name}={shell_word(value)} " for name, value in target.variables.items())
        is_demo = target.option == "--demo"
        has_make = is_checkout() and (not is_demo or ROOT.parents[1] == Path.cwd())
        Here.shell = Shell(has_make, is_demo, variables, _program() if is_demo else "rmqcluster", target.option)


def _program() -> str:
    """A virtual environment need not be on PATH."""
    if shutil.which("rmqcluster"):
        return "rmqcluster"
    script = Path(sys.executable).with_name("rmqcluster")
    if not os.access(script, os.X_OK):
        return f"{shlex.quote(sys.executable)} -m rmqcluster"
    return shlex.quote(f"./{script.relative_to(Path.cwd())}" if script.is_relative_to(Path.cwd()) else str(script))
