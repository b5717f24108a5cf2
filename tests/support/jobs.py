"""The modules of tasks that the tests give to workers."""

import sys
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType

JOBS_DIRECTORY = Path(__file__).parents[1] / "examples" / "jobs"


def load_jobs(name: str) -> ModuleType:
    """Imports one by the name that it has in a worker, because a task refers to its function by that name."""
    if name not in sys.modules:
        spec = spec_from_file_location(name, JOBS_DIRECTORY / f"{name}.py")
        sys.modules[name] = module_from_spec(spec)
        spec.loader.exec_module(sys.modules[name])
    return sys.modules[name]
