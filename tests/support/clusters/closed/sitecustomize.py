"""Loaded by each supervisor of the tests: whatever it imports after it gave root up is refused, and reported.

So it is where only root can enter the directory of the interpreter or of the package.
"""

import os
import sys


class Closed:
    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if os.geteuid() != 0:
            sys.stderr.write(f"imported late: {name}\n")
            raise ModuleNotFoundError(f"{name} was not loaded before root was given up", name=name)


if os.geteuid() == 0:
    sys.meta_path.insert(0, Closed())
