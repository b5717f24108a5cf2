"""The settings that the worker hands to a slot's process (`Home`), and how the slot starts processes with them."""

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
IDLE_SECONDS = 60.0  # how long a function's process waits for another task
KILLED_FIRST = b"1000"  # the highest oom_score_adj
# The application's variables reach the slot under this prefix, so that they do not affect the slot itself.
HANDED = "RMQCLUSTER_FOR_TASKS_"


@dataclass(frozen=True, slots=True)
class Home:
    """The settings of one slot: what its tasks may run, as whom, where, and with which variables."""

    worker: str  # the worker's id
    directory: Path  # holds the executables
    place: Path  # the directory below which tasks get their temporary directories
    user: int | None  # the user id of the tasks; None for this process's own
    modules: Sequence[str] = ()
    secrets: Path | None = None  # a directory with one file for each secret
    import_seconds: float = IMPORT_SECONDS
    idle_seconds: float = IDLE_SECONDS
    # the application's variables, secrets included
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)
    in_place: bool = False  # for development: functions get the worker's own variables and directory

    def as_argument(self) -> str:
        """Return these settings as JSON for a command line. `environment` is left out, since anyone can read that."""
        return json.dumps(asdict(self) | {"environment": {}}, default=str)

    def handed_variables(self) -> dict[str, str]:
        """Return `environment` with prefixed names, to set in the process that gets `as_argument`."""
        return {HANDED + name: value for name, value in self.environment.items()}

    @classmethod
    def of_argument(cls, text: str) -> Self:
        """Rebuild the settings in the slot's process, from `as_argument` and the `handed_variables`."""
        values = parse_json(text)
        prefixed_names = [name for name in os.environ if name.startswith(HANDED)]
        values["environment"] = {name.removeprefix(HANDED): os.environ[name] for name in prefixed_names}
        return cls(**values | {name: Path(values[name]) for name in ("directory", "place", "secrets") if values[name]})

    def variables(self, here: Path) -> dict[str, str]:
        """Return the basic environment of a process whose temporary directory is `here`."""
        if self.in_place:
            inherited = {name: value for name, value in os.environ.items() if not name.startswith(HANDED)}
            return {**inherited, **self.environment, "TMPDIR": str(here)}
        name = name_of(self.user)
        defaults = {"PATH": PATH, "LANG": "C.UTF-8", "USER": name, "LOGNAME": name}
        return {**defaults, **self.environment, "TMPDIR": str(here), "HOME": str(here)}

    def working_directory(self, here: Path) -> Path:
        """Return the working directory of a function whose temporary directory is `here`."""
        return Path.cwd() if self.in_place else here

    def secret_values(self) -> list[str]:
        """Return the values in `environment` to mask in logs and errors: nearly all, except very short ones.

        The files in `secrets` are not among them: a slot adds those that a task is given.
        """
        return app_env.secret_values(self.environment)

    def give(self, here: Path, pipes: Pipes) -> None:
        """Make the slot's user, if any, the owner of the directory `here` and of the child's ends of the pipes.

        Only the owner of a pipe may open it again, as `> /dev/stderr` does.
        """
        if self.user is not None:
            for file in (here, *pipes.child_ends):
                os.chown(file, self.user, self.user)

    def launch(self, program: Program, pipes: Pipes) -> int:
        """Start a program on these pipes as the OOM killer's first choice, and return its pid."""
        with _killed_first():
            pid = launch(program, *pipes.child_ends)
        pipes.started(pid)
        return pid


def python_argv(module: str, *arguments: str) -> list[str]:
    """Return a command line that calls the module's `main` with these arguments in a new interpreter.

    That interpreter finds modules where this one does, and nowhere else. Its output is unbuffered, so that a task's log
    has all that the task has printed, even if it hangs or is killed.
    """
    search_path = [str(Path(entry).absolute()) for entry in sys.path]
    code = f"import sys; sys.path[:] = {search_path!a}; from {module} import main; main(*sys.argv[1:])"
    return [sys.executable, "-P", "-u", "-c", code, *arguments]


@cache
def oom_score() -> int | None:
    """Return an open descriptor of this process's oom_score_adj, or None if it cannot be opened.

    Call it early: once the process is not dumpable, only root can open that file.
    """
    with suppress(OSError):
        return os.open("/proc/self/oom_score_adj", os.O_RDWR)
    return None


@contextmanager
def _killed_first() -> Iterator[None]:
    """Raise this process's OOM score within the block, so that the processes started there inherit it.

    When memory runs out, the kernel then kills those rather than the worker.
    """
    descriptor = oom_score()
    old_score = b""
    if descriptor is not None:
        with suppress(OSError):
            old_score = os.pread(descriptor, 16, 0)
            os.write(descriptor, KILLED_FIRST)
    try:
        yield
    finally:
        if descriptor is not None and old_score:
            with suppress(OSError):
                os.write(descriptor, old_score)
