"""Chooses the RabbitMQ that a demo or a test runs, and has it downloaded if need be.

A *series* is a version without its patch number, such as 4.1. An installation is represented by `Scripts`, the
directory of its programs.
"""

import os
import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from rmqcluster.base.commands import DemoCommand
from rmqcluster.broker.version import DEBIAN_SCRIPTS, DIRECTORY_VARIABLE, Scripts, as_numbers, find_scripts, scripts_in
from rmqcluster.cluster.core import versions
from rmqcluster.deploy.demo import conda, downloads, layout
from rmqcluster.deploy.demo.state import DemoState, Setup
from rmqcluster.errors import ConfigurationError, NotRunning, OperationRefused, WrongArgument

AUTO = "auto"
SYSTEM = "system"
NEWEST = "newest"
OLDEST = (3, 10)  # the oldest supported series


def choose(choice: str, say: Callable[[str], None]) -> Scripts:
    """Return the RabbitMQ that `choice`, the value of `--rabbitmq`, stands for.

    - `system` is the one that is installed on this machine.
    - A series, such as `4.1`, is downloaded, unless it is installed.
    - `newest` is the newest known series that is installed or can be downloaded. It fails if a registry does.
    - `auto` is the one that RMQCLUSTER_RABBITMQ_DIR names, else as `newest`. If a registry fails, it says so, and
      takes the newest one that it can have.

    Raises WrongArgument for any other choice, and NotRunning or ConfigurationError if that RabbitMQ is not available.
    """
    check_choice(choice)
    if choice == SYSTEM or (choice == AUTO and os.environ.get(DIRECTORY_VARIABLE)):
        return _of_system()
    try:
        return _newest(say, may_fall_back=choice == AUTO) if choice in (AUTO, NEWEST) else _of_series(choice, say)
    except NotRunning as error:
        raise NotRunning(f"{error}\nFor this machine's own RabbitMQ, or Debian's, add --rabbitmq system") from error


def _newest(say: Callable[[str], None], *, may_fall_back: bool) -> Scripts:
    """Return the newest known series, after downloading it if need be. Raises NotRunning if there is none."""
    problems = downloads.update(max(_known_here(), default=(0, 0)), say)
    here = _known_here()
    scripts = here[max(here)] if here else next(iter(_installed()), None)
    if scripts is None or (problems and not may_fall_back):
        raise NotRunning("\n".join(problems) or "no registry has a RabbitMQ that this rmqcluster knows")
    if problems:
        say("\n".join([*problems, f"using {scripts} instead, which may not be the newest"]))
    return scripts


def _known_here() -> dict[versions.Series, Scripts]:
    """Return a RabbitMQ of each known series that needs no download. An installed one wins over one in the cache."""
    candidates = [*(scripts_in(prefix / "bin") for prefix in downloads.cached()), *reversed(_reachable())]
    return {
        series: scripts
        for scripts in candidates
        if scripts and (series := as_numbers(scripts.version)) and OLDEST <= series <= versions.NEWEST
    }


def nearest_choice() -> str:
    """Return the choice that downloads a RabbitMQ only if none is installed."""
    return AUTO if _can_download() and not _installed() else SYSTEM


def _can_download() -> bool:
    """Tell whether a RabbitMQ is in the cache, or there is a program that can download one."""
    return bool(conda.find_program() or downloads.cached())


def _of_system() -> Scripts:
    """Return the installed RabbitMQ. Raises ConfigurationError, with advice, if there is none."""
    try:
        return find_scripts(os.environ)
    except ConfigurationError as error:
        prerequisite = "" if _can_download() else "install micromamba, mamba or conda, and "
        command = DemoCommand(f"up --rabbitmq {NEWEST}")
        raise ConfigurationError(f"{error}\nOr, to download RabbitMQ, {prerequisite}type:  {command}") from None


def activate() -> Scripts:
    """Make the RabbitMQ that the variable RABBITMQ chooses count as the installed one, and return it.

    This changes the environment of this process and its children. It is meant for tests and benchmarks.
    """
    scripts = choose(os.environ.get("RABBITMQ") or AUTO, print)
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
    series = choose(choice, say).series if choice in (SYSTEM, NEWEST) else choice
    return current if series in (AUTO, current.series) else choose(choice, say)


def check_readable(scripts: Scripts, owner: layout.Owner) -> None:
    """Raise OperationRefused if the user who runs the brokers cannot reach this installation."""
    if not layout.is_reachable(scripts.directory, owner):
        raise OperationRefused(f"user {owner.name} cannot read {scripts}: install it outside of a private directory")


def check_choice(choice: str) -> None:
    """Raise WrongArgument unless `choice` is `auto`, `newest`, `system`, or looks like a series from `OLDEST` on."""
    is_series = re.fullmatch(r"[0-9]{1,2}\.[0-9]{1,2}", choice) and (as_numbers(choice) or ()) >= OLDEST
    if not is_series and choice not in (AUTO, NEWEST, SYSTEM):
        raise WrongArgument(
            f'"{choice}" is not a supported RabbitMQ series: give one such as 4.2, or {NEWEST}, {SYSTEM} or {AUTO}'
        )


def _of_series(series: str, say: Callable[[str], None]) -> Scripts:
    """Return an installed RabbitMQ of this series that the brokers' user can reach, or else a downloaded one."""
    for scripts in _reachable():
        if scripts.series == series:
            return scripts
    return find_scripts({}, downloads.install(series, say))


def _reachable() -> list[Scripts]:
    """Return the installations on this machine that the brokers' user can reach."""
    return [scripts for scripts in _installed() if layout.is_reachable(scripts.directory, layout.find_owner())]


def _installed() -> list[Scripts]:
    """Return the installations on this machine: the one that is found by default, and Debian's."""
    installations = []
    for directory in (None, DEBIAN_SCRIPTS):
        with suppress(ConfigurationError):
            installations.append(find_scripts(os.environ, directory))
    return installations
