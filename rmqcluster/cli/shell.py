"""Finds out which commands work in the operator's shell: make targets in a checkout, and the way to the demo."""

import os
import shlex
import shutil
import sys
from pathlib import Path

from rmqcluster.assets import ROOT, is_checkout
from rmqcluster.commands import Here, Shell
from rmqcluster.demo.layout import DEFAULT_DIRECTORY, DIRECTORY_VARIABLE, default_directory


def choose_shell(*, for_demo: bool) -> None:
    """A command that speaks to the demo prints commands that do so too, from the same shell and directory."""
    Here.shell = Shell(is_checkout())
    if for_demo:
        Here.shell = Shell(is_checkout() and ROOT.parents[1] == Path.cwd(), True, demo_variables(), _program())


def demo_variables() -> str:
    """What has to stand before a command for it to reach the same demo."""
    directory = default_directory()
    return "" if directory == Path(DEFAULT_DIRECTORY) else f"{DIRECTORY_VARIABLE}={shlex.quote(str(directory))} "


def _program() -> str:
    """A virtual environment need not be on PATH."""
    if shutil.which("rmqcluster"):
        return "rmqcluster"
    script = Path(sys.executable).with_name("rmqcluster")
    if not os.access(script, os.X_OK):
        return f"{shlex.quote(sys.executable)} -m rmqcluster"
    return shlex.quote(f"./{script.relative_to(Path.cwd())}" if script.is_relative_to(Path.cwd()) else str(script))
