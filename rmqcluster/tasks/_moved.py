"""Keeps the paths importable that earlier releases had for the modules of the subpackages."""

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

MOVED = {
    "scheduling": "barrier capacity housekeeping inbox leader metrics rounds rules scheduler store",
    "storage": "catalog database listings origin records roles schema steps submit",
}
PATHS = {f"{__package__}.{name}": f"{__package__}.{to}.{name}" for to in MOVED for name in MOVED[to].split()}
PATHS[f"{__package__}.password"] = f"{__package__}.storage.database"


class Redirector:
    """A finder and loader. Both paths give the same module, so its classes and patches are shared."""

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in PATHS else None  # type: ignore[arg-type]

    def create_module(self, _spec: ModuleSpec) -> None:
        """Python's default is enough, since `exec_module` replaces it."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(PATHS[module.__name__])
