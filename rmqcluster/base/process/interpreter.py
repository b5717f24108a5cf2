"""This Python and its packages, for a child that starts after root was given up.

They may lie below a directory that only root can enter. A descriptor that was opened before leads past it.
"""

import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

_PACKAGES = Path(__file__).parents[3]  # an editable installation has it in no entry of `sys.path`


class Interpreter:
    """Make it while still root. The child needs `descriptors` under the same numbers."""

    def __init__(self) -> None:
        self.descriptors: list[int] = []
        program = Path(sys.executable).resolve()
        self.argv = [f"{self._opened(program.parent)}/{program.name}", "-S", "-P"]
        self._home, self._paths = self._opened(Path(sys.base_prefix)), []
        for entry in (*sys.path, str(_PACKAGES)):
            with suppress(OSError):  # not every entry exists
                self._paths.append(self._opened(Path(entry)))

    def environment(self, given: Mapping[str, str]) -> dict[str, str]:
        libraries = ":".join(filter(None, (given.get("LD_LIBRARY_PATH"), f"{self._home}/lib")))
        return {**given, "PYTHONHOME": self._home, "PYTHONPATH": ":".join(self._paths), "LD_LIBRARY_PATH": libraries}

    def close(self) -> None:
        while self.descriptors:
            os.close(self.descriptors.pop())

    def _opened(self, directory: Path) -> str:
        self.descriptors.append(os.open(directory, os.O_PATH | os.O_DIRECTORY))
        return f"/proc/self/fd/{self.descriptors[-1]}"
