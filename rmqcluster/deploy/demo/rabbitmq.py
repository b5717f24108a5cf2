"""Chooses the RabbitMQ that a demo or a test runs, and installs it from conda-forge if need be.

A *series* is a version without its patch number, such as 4.1. Each series is installed once per user, in a cache. An
installation is represented by `Scripts`, the directory of its programs.
"""

import fcntl
import os
import re
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from rmqcluster.base.commands import DemoCommand
from rmqcluster.base.process import programs
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import quoted
from rmqcluster.broker.version import DEBIAN_SCRIPTS, DIRECTORY_VARIABLE, Scripts, as_numbers, find_scripts, scripts_in
from rmqcluster.cluster.core import versions
from rmqcluster.deploy.demo import layout
from rmqcluster.deploy.demo.state import DemoState, Setup
from rmqcluster.errors import ConfigurationError, NotRunning, OperationRefused, WrongArgument

AUTO = "auto"
SYSTEM = "system"
DEFAULT_SERIES = "4.2"  # the newest series that conda-forge is known to have
NEWEST_SERIES = ".".join(map(str, versions.NEWEST))
OLDEST = (3, 10)  # the oldest supported series
PROGRAMS = ("micromamba", "mamba", "conda")
ROOT_CACHE = Path("/var/cache/rmqcluster")  # root's brokers run as a user who cannot enter root's home
INSTALL_SECONDS = 900.0
_COMPLETE = ".rmqcluster-complete"  # this file marks an installation that has finished


def choose(choice: str, say: Callable[[str], None], *, tries_newest: bool = True) -> Scripts:
    """Return the RabbitMQ that `choice`, the value of `--rabbitmq`, stands for.

    - `system` is the one that is installed on this machine.
    - A series, such as `4.1`, is downloaded from conda-forge, unless it is installed.
    - `auto` is the one that RMQCLUSTER_RABBITMQ_DIR names, else the newest known series if it can be had, else the
      default series, else the installed one.

    Raises WrongArgument for any other choice, and NotRunning or ConfigurationError if that RabbitMQ is not available.
    """
    check_choice(choice)
    if choice == SYSTEM or (choice == AUTO and os.environ.get(DIRECTORY_VARIABLE)):
        return _of_system()
    if choice == AUTO and tries_newest:
        with suppress(NotRunning):  # conda-forge gets a series long after its release
            return _of_series(NEWEST_SERIES, lambda _: say(f"asking conda-forge for RabbitMQ {NEWEST_SERIES}"))
    try:
        return _of_series(DEFAULT_SERIES if choice == AUTO else choice, say)
    except NotRunning as error:
        if choice != AUTO or not _installed():
            raise NotRunning(f"{error}\nFor this machine's own RabbitMQ, or Debian's, add --rabbitmq system") from error
        say(f"{error}\nusing the installed RabbitMQ instead")
        return find_scripts(os.environ)


def warnings(version: str | None, size: int) -> list[str]:
    """Return what a new demo of `size` members risks or lacks on this version."""
    lines = [versions.turned_off(version), versions.known_alternative(version)]
    if size > 1 and version and versions.may_confirm_early(version):
        lines.append(
            f"RabbitMQ {version} can lose a confirmed message if a second fault follows a change of leader. "
            f"{versions.RECOMMENDED} fixes that: see docs/versions.md#which-rabbitmq-to-run"
        )
    return list(filter(None, lines))


def nearest_choice() -> str:
    """Return the choice that downloads a RabbitMQ only if none is installed."""
    return AUTO if _can_have_default() and not _installed() else SYSTEM


def _can_have_default() -> bool:
    """Tell whether the default series is in the cache, or there is a program that can download it."""
    return bool(find_program()) or (cache() / f"rabbitmq-{DEFAULT_SERIES}" / _COMPLETE).exists()


def _of_system() -> Scripts:
    """Return the installed RabbitMQ. Raises ConfigurationError, with advice, if there is none."""
    try:
        return find_scripts(os.environ)
    except ConfigurationError as error:
        prerequisite = "" if _can_have_default() else "install micromamba, mamba or conda, and "
        command = DemoCommand(f"up --rabbitmq {DEFAULT_SERIES}")
        raise ConfigurationError(
            f"{error}\nOr, to use RabbitMQ from conda-forge, {prerequisite}type:  {command}"
        ) from None


def activate() -> Scripts:
    """Make the RabbitMQ that the variable RABBITMQ chooses count as the installed one, and return it.

    This changes the environment of this process and its children. It is meant for tests and benchmarks, so `auto`
    does not look for a newer series than the default one.
    """
    scripts = choose(os.environ.get("RABBITMQ") or AUTO, print, tries_newest=False)
    os.environ.update(scripts.first_on_path(os.environ), RABBITMQ=SYSTEM)
    os.environ.pop(DIRECTORY_VARIABLE, None)
    return scripts


def of_demo(demo: DemoState | Setup, say: Callable[[str], None] = print) -> Scripts:
    """Return the RabbitMQ that is recorded for a demo, or in the `Setup` of one member.

    If its directory has another series by now, the recorded series is found or downloaded, because another one may not
    open the data.
    """
    # A demo that recorded no directory ran Debian's RabbitMQ, if the machine had that.
    scripts = scripts_in(Path(demo.rabbitmq_directory or DEBIAN_SCRIPTS))
    if demo.rabbitmq_series is None:
        return scripts or find_scripts(os.environ)
    return scripts if scripts and scripts.series == demo.rabbitmq_series else _of_series(demo.rabbitmq_series, say)


def wanted(demo: DemoState, choice: str, say: Callable[[str], None]) -> Scripts:
    """Return the RabbitMQ that `choice` means for an existing demo.

    The demo keeps its own if `choice` is `auto`, or stands for the series that it already has.
    """
    check_choice(choice)
    current = of_demo(demo, say)
    series = _of_system().series if choice == SYSTEM else choice
    return current if series in (AUTO, current.series) else choose(choice, say)


def check_readable(scripts: Scripts, owner: layout.Owner) -> None:
    """Raise OperationRefused if the user who runs the brokers cannot reach this installation."""
    if not layout.is_reachable(scripts.directory, owner):
        raise OperationRefused(f"user {owner.name} cannot read {scripts}: install it outside of a private directory")


def check_choice(choice: str) -> None:
    """Raise WrongArgument unless `choice` is `auto`, `system`, or has the form of a series from `OLDEST` on."""
    is_series = re.fullmatch(r"[0-9]{1,2}\.[0-9]{1,2}", choice) and (as_numbers(choice) or ()) >= OLDEST
    if not is_series and choice not in (AUTO, SYSTEM):
        raise WrongArgument(f'"{choice}" is not a supported RabbitMQ series: give 3.13, 4.1, 4.2, {SYSTEM} or {AUTO}')


def _of_series(series: str, say: Callable[[str], None]) -> Scripts:
    """Return an installed RabbitMQ of this series that the brokers' user can reach, or else conda-forge's."""
    for scripts in _installed():
        if scripts.series == series and layout.is_reachable(scripts.directory, layout.find_owner()):
            return scripts
    return find_scripts({}, install(series, say))


def _installed() -> list[Scripts]:
    """Return the installations on this machine: the one that is found by default, and Debian's."""
    installations = []
    for directory in (None, DEBIAN_SCRIPTS):
        with suppress(ConfigurationError):
            installations.append(find_scripts(os.environ, directory))
    return installations


def find_program() -> str | None:
    """Return the path of micromamba, mamba or conda, or None if there is none.

    Their shell integration may only define a function and a variable, without changing PATH, so those variables are
    tried too.
    """
    names = (*PROGRAMS, os.environ.get("MAMBA_EXE"), os.environ.get("CONDA_EXE"))
    return next((path for name in names if name and (path := shutil.which(name))), None)


def cache() -> Path:
    """Return the directory into which this user's downloads of RabbitMQ are installed."""
    if os.geteuid() == 0:
        return ROOT_CACHE
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache").absolute() / "rmqcluster"


def install(series: str, say: Callable[[str], None]) -> Path:
    """Return the conda environment with this series, such as `4.2`, and download it first if it is missing.

    A lock keeps two processes from installing at once. Raises NotRunning if the installation fails.
    """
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
    """Create the conda environment at `prefix`, and mark it as complete. Raises NotRunning if `program` fails."""
    # An interrupted attempt has left this behind. It cannot be avoided by building elsewhere and renaming,
    # because a conda environment cannot be moved.
    if prefix.exists():
        shutil.rmtree(prefix)
    argv = [program, "create", "--yes", "--prefix", str(prefix), "--override-channels"]
    argv += ["--channel", "conda-forge", f"rabbitmq-server={series}"]
    # Use a separate package cache. The installed files are links into it, and the broker's user may not be able
    # to read the user's own cache.
    environment = {**os.environ, "CONDA_PKGS_DIRS": str(prefix.parent / "packages")}
    result = programs.run(argv, INSTALL_SECONDS, env=environment, umask=0o022, stderr=programs.MERGED)
    if result.code:
        raise NotRunning(f"{program} could not install RabbitMQ {series}:\n{quoted(result.out or result.err, 10)}")
    (prefix / _COMPLETE).touch()
