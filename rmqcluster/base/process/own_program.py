"""Finds the shell words that start this installation of rmqcluster, whose virtual environment may not be on PATH."""

import os
import shlex
import shutil
import sys
from pathlib import Path


def program_words(directory: Path | None, search_path: str | None = None) -> str:
    """Return what to type in `directory`, or anywhere if that is None. `search_path` is the PATH there, if not ours."""
    if shutil.which("rmqcluster", path=search_path):
        return "rmqcluster"
    script = Path(sys.executable).with_name("rmqcluster")
    if not os.access(script, os.X_OK):
        return f"{shlex.quote(sys.executable)} -m rmqcluster"
    is_below = directory is not None and script.is_relative_to(directory)
    return shlex.quote(f"./{script.relative_to(directory or '')}" if is_below else str(script))


def path_of_new_shell() -> str:
    """Return our PATH without our virtual environment, which another terminal has not activated."""
    activated = Path(sys.executable).parent if sys.prefix != sys.base_prefix else None
    return os.pathsep.join(entry for entry in os.get_exec_path() if Path(entry) != activated)
