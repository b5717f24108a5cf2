"""Which RabbitMQ a demo or a test runs. One from conda-forge is installed once per user and series."""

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
from rmqcluster.deploy.demo import layout
from rmqcluster.deploy.demo.state import DemoState, Setup
from rmqcluster.errors import ConfigurationError, NotRunning, OperationRefused, WrongArgument

AUTO, SYSTEM = "auto", "system"
DEFAULT_SERIES = "4.2"
OLDEST = (3, 10)
PROGRAMS = ("micromamba", "mamba", "conda")
ROOT_CACHE = Path("/var/cache/rmqcluster")  # root's brokers run as a user who cannot enter root's home
INSTALL_SECONDS = 900.0
_COMPLETE = ".rmqcluster-complete"


def choose(choice: str, say: Callable[[str], None]) -> Scripts:
    """`system` is the installed one. A series, like `4.1`, comes from conda-forge unless it is installed. `auto` is the
    one that the setting names, else the default series if it can be had, else the installed one.
    """
    check_choice(choice)
    if choice == SYSTEM or (choice == AUTO and os.environ.get(DIRECTORY_VARIABLE)):
        return _of_system()
    try:
        return _of_series(DEFAULT_SERIES if choice == AUTO else choice, say)
    except NotRunning as error:
        if choice != AUTO or not _installed():
            raise NotRunning(f"{error}\nFor this machine's own RabbitMQ, or Debian's, add --rabbitmq system") from error
        say(f"{error}\nusing the installed RabbitMQ instead")
        return find_scripts(os.environ)


def nearest_choice() -> str:
    """The choice that downloads a RabbitMQ only if none is installed."""
    return AUTO if _can_have_default() and not _installed() else SYSTEM


def _can_have_default() -> bool:
    return bool(find_program()) or (cache() / f"rabbitmq-{DEFAULT_SERIES}" / _COMPLETE).exists()


def _of_system() -> Scripts:
    try:
        return find_scripts(os.environ)
    except ConfigurationError as error:
        first = "" if _can_have_default() else "install micromamba, mamba or conda, and "
        command = DemoCommand(f"up --rabbitmq {DEFAULT_SERIES}")
        raise ConfigurationError(f"{error}\nOr, to use RabbitMQ from conda-forge, {first}type:  {command}") from None


def activate() -> Scripts:
    """For tests and benchmarks: make the choice in `RABBITMQ` the installed one for this process and its children."""
    scripts = choose(os.environ.get("RABBITMQ") or AUTO, print)
    os.environ.update(scripts.first_on_path(os.environ), RABBITMQ=SYSTEM)
    os.environ.pop(DIRECTORY_VARIABLE, None)
    return scripts


def of_demo(demo: DemoState | Setup, say: Callable[[str], None] = print) -> Scripts:
    """The series that the demo or a member recorded, whatever was installed since: another may not open its data."""
    # A demo without a record ran Debian's wherever there was one.
    found = scripts_in(Path(demo.rabbitmq_directory or DEBIAN_SCRIPTS))
    if demo.rabbitmq_series is None:
        return found or find_scripts(os.environ)
    return found if found and found.series == demo.rabbitmq_series else _of_series(demo.rabbitmq_series, say)


def wanted(demo: DemoState, choice: str, say: Callable[[str], None]) -> Scripts:
    """What `choice` means for an existing demo: only another series than its own changes anything."""
    check_choice(choice)
    used = of_demo(demo, say)
    series = _of_system().series if choice == SYSTEM else choice
    return used if series in (AUTO, used.series) else choose(choice, say)


def check_readable(scripts: Scripts, owner: layout.Owner) -> None:
    """Raises OperationRefused."""
    if not layout.is_reachable(scripts.directory, owner):
        raise OperationRefused(f"user {owner.name} cannot read {scripts}: install it outside of a private directory")


def check_choice(choice: str) -> None:
    is_series = re.fullmatch(r"[0-9]{1,2}\.[0-9]{1,2}", choice) and (as_numbers(choice) or ()) >= OLDEST
    if not is_series and choice not in (AUTO, SYSTEM):
        raise WrongArgument(f'"{choice}" is not a supported RabbitMQ series: give 3.13, 4.1, 4.2, {SYSTEM} or {AUTO}')


def _of_series(series: str, say: Callable[[str], None]) -> Scripts:
    for one in _installed():
        if one.series == series and layout.is_reachable(one.directory, layout.find_owner()):
            return one
    return find_scripts({}, install(series, say))


def _installed() -> list[Scripts]:
    found = []
    for named in (None, DEBIAN_SCRIPTS):
        with suppress(ConfigurationError):
            found.append(find_scripts(os.environ, named))
    return found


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
