"""What a slot is started with, and what every process that it starts gets from it."""

import json
import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field
from functools import cache
from pathlib import Path
from typing import Self

from rmqcluster.base.process.launch import Program, launch
from rmqcluster.base.process.pipes import Pipes
from rmqcluster.base.strict_json import parse_json
from rmqcluster.tasks.application import app_env
from rmqcluster.tasks.worker.users import name_of

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
IMPORT_SECONDS = 120.0
IDLE_SECONDS = 60.0  # for which a function's process waits for another task
KILLED_FIRST = b"1000"
HANDED = "RMQCLUSTER_FOR_TASKS_"  # before a name, so that the variable means nothing to the slot itself


@dataclass(frozen=True, slots=True)
class Home:
    worker: str
    directory: Path  # of the executables
    place: Path  # below which tasks write
    user: int | None  # as whom they run; None: as this process
    modules: Sequence[str] = ()
    secrets: Path | None = None
    import_seconds: float = IMPORT_SECONDS
    idle_seconds: float = IDLE_SECONDS
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)  # the application's, with secrets
    in_place: bool = False  # functions get the worker's own variables and directory

    def as_argument(self) -> str:
        """Without `environment`: everybody can read a command line."""
        return json.dumps(asdict(self) | {"environment": {}}, default=str)

    def handed_variables(self) -> dict[str, str]:
        """For the environment of the process that gets `as_argument`."""
        return {HANDED + name: value for name, value in self.environment.items()}

    @classmethod
    def of_argument(cls, text: str) -> Self:
        given = parse_json(text)
        handed = [name for name in os.environ if name.startswith(HANDED)]
        given["environment"] = {name.removeprefix(HANDED): os.environ[name] for name in handed}
        return cls(**given | {name: Path(given[name]) for name in ("directory", "place", "secrets") if given[name]})

    def variables(self, here: Path) -> dict[str, str]:
        if self.in_place:
            own = {name: value for name, value in os.environ.items() if not name.startswith(HANDED)}
            return {**own, **self.environment, "TMPDIR": str(here)}
        name = name_of(self.user)
        defaults = {"PATH": PATH, "LANG": "C.UTF-8", "USER": name, "LOGNAME": name}
        return {**defaults, **self.environment, "TMPDIR": str(here), "HOME": str(here)}

    def working_directory(self, here: Path) -> Path:
        """Of a function whose temporary directory is `here`."""
        return Path.cwd() if self.in_place else here

    def secret_values(self) -> list[str]:
        """Those of `variables` that no log and no error may show."""
        return app_env.secret_values(self.environment)

    def give(self, here: Path, pipes: Pipes) -> None:
        """To the slot's user. Only the owner of a pipe may open it again, as in `> /dev/stderr`."""
        if self.user is not None:
            for one in (here, *pipes.child_ends):
                os.chown(one, self.user, self.user)

    def launch(self, program: Program, pipes: Pipes) -> int:
        with _killed_first():
            pid = launch(program, *pipes.child_ends)
        pipes.started(pid)
        return pid


def python_argv(module: str, *arguments: str) -> list[str]:
    """Calls the module's `main` in a new interpreter that finds modules where this one does, and nowhere else.

    Its output is unbuffered, so that a task's log has all that it has printed, even if it hangs or is killed.
    """
    places = [str(Path(one).absolute()) for one in sys.path]
    code = f"import sys; sys.path[:] = {places!a}; from {module} import main; main(*sys.argv[1:])"
    return [sys.executable, "-P", "-u", "-c", code, *arguments]


@cache
def oom_score() -> int | None:
    """The descriptor of this process's oom_score_adj. Only root can open it once the process is not dumpable."""
    with suppress(OSError):
        return os.open("/proc/self/oom_score_adj", os.O_RDWR)
    return None


@contextmanager
def _killed_first() -> Iterator[None]:
    """When memory runs out, the kernel ends what is started meanwhile rather than the worker."""
    descriptor, before = oom_score(), b""
    if descriptor is not None:
        with suppress(OSError):
            before = os.pread(descriptor, 16, 0)
            os.write(descriptor, KILLED_FIRST)
    try:
        yield
    finally:
        if descriptor is not None and before:
            with suppress(OSError):
                os.write(descriptor, before)
