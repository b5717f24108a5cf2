"""RabbitMQ and its Erlang from conda-forge, installed once per user and series."""

import fcntl
import os
import shutil
from collections.abc import Callable
from pathlib import Path

from rmqcluster.errors import NotRunning
from rmqcluster.process import programs
from rmqcluster.retry import Retry
from rmqcluster.text import quoted

PROGRAMS = ("micromamba", "mamba", "conda")
ROOT_CACHE = Path("/var/cache/rmqcluster")  # root's brokers run as a user who cannot enter root's home
INSTALL_SECONDS = 900.0
_COMPLETE = ".rmqcluster-complete"


def find_program() -> str | None:
    """Their shell integration defines a function and a variable, and may leave PATH alone."""
    names = (*PROGRAMS, os.environ.get("MAMBA_EXE"), os.environ.get("CONDA_EXE"))
    return next((found for name in names if name and (found := shutil.which(name))), None)


def cache() -> Path:
    if os.geteuid() == 0:
        return ROOT_CACHE
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache").absolute() / "rmqcluster"


def install(series: str, say: Callable[[str], None]) -> Path:
    """The environment with this series, like `4.2`; downloaded only if it is missing. Raises NotRunning."""
    prefix = cache() / f"rabbitmq-{series}"
    if (prefix / _COMPLETE).exists():
        return prefix
    program = find_program()
    if program is None:
        raise NotRunning(f"RabbitMQ {series} comes from conda-forge, which needs micromamba, mamba or conda")
    say(f"installing RabbitMQ {series} from conda-forge into {prefix}")
    try:
        prefix.parent.mkdir(parents=True, exist_ok=True)
        prefix.parent.chmod(0o755)
        with (prefix.parent / "lock").open("w") as lock:
            Retry(INSTALL_SECONDS, 0.5, (BlockingIOError,)).call(
                lambda: fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            )
            if not (prefix / _COMPLETE).exists():
                _create(program, series, prefix)
    except OSError as error:
        raise NotRunning(f"RabbitMQ {series} could not be installed into {prefix}: {error}") from error
    return prefix


def _create(program: str, series: str, prefix: Path) -> None:
    if prefix.exists():  # an interrupted attempt; environments cannot be built elsewhere and renamed
        shutil.rmtree(prefix)
    argv = [program, "create", "--yes", "--quiet", "--prefix", str(prefix), "--override-channels"]
    argv += ["--channel", "conda-forge", f"rabbitmq-server={series}"]
    # Files are links into the package cache, and the user's own may be closed to the broker's user.
    environment = {**os.environ, "CONDA_PKGS_DIRS": str(prefix.parent / "packages")}
    done = programs.run(argv, INSTALL_SECONDS, env=environment, umask=0o022, stderr=programs.MERGED)
    if done.code:
        raise NotRunning(f"{program} could not install RabbitMQ {series}:\n{quoted(done.out or done.err, 10)}")
    (prefix / _COMPLETE).touch()
