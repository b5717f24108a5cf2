"""Lets a process start another Python, with the same packages, after it has given up root.

The interpreter and its packages may lie below a directory that only root can enter. So their directories are opened
beforehand, and the child reaches them through `/proc/self/fd`.
"""

import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

_PACKAGES = Path(__file__).parents[3]  # With an editable installation, this directory is not in `sys.path`.


class Interpreter:
    """The command line (`argv`) and environment that start this Python through open directories.

    Create it while the process is still root. The child must inherit `descriptors` under the same numbers.
    """

    def __init__(self) -> None:
        self.descriptors: list[int] = []
        program = Path(sys.executable).resolve()
        self.argv = [f"{self._opened(program.parent)}/{program.name}", "-S", "-P"]
        self._home = self._opened(Path(sys.base_prefix))
        self._paths = []
        for entry in (*sys.path, str(_PACKAGES)):
            with suppress(OSError):  # Not every entry exists.
                self._paths.append(self._opened(Path(entry)))

    def environment(self, given: Mapping[str, str]) -> dict[str, str]:
        """Return the variables `given`, together with those that lead the child to Python's library and packages."""
        libraries = ":".join(filter(None, (given.get("LD_LIBRARY_PATH"), f"{self._home}/lib")))
        return {**given, "PYTHONHOME": self._home, "PYTHONPATH": ":".join(self._paths), "LD_LIBRARY_PATH": libraries}

    def close(self) -> None:
        while self.descriptors:
            os.close(self.descriptors.pop())

    def _opened(self, directory: Path) -> str:
        """Open a directory, and return the path by which a child can reach it through the inherited descriptor."""
        self.descriptors.append(os.open(directory, os.O_PATH | os.O_DIRECTORY))
        return f"/proc/self/fd/{self.descriptors[-1]}"
