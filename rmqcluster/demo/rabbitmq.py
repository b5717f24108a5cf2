"""Which RabbitMQ a demo or a test runs."""

import os
import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from rmqcluster.broker.version import DEBIAN_SCRIPTS, DIRECTORY_VARIABLE, Scripts, as_numbers, find_scripts, scripts_in
from rmqcluster.demo import conda, layout
from rmqcluster.demo.state import DemoState, Setup
from rmqcluster.errors import ConfigurationError, NotRunning, OperationRefused, WrongArgument

AUTO, SYSTEM = "auto", "system"
DEFAULT_SERIES = "4.2"
OLDEST = (3, 10)


def choose(choice: str, say: Callable[[str], None]) -> Scripts:
    """`system` is the installed one. A series, like `4.1`, comes from conda-forge unless it is installed. `auto` is the
    one that the setting names, else the default series if it can be had, else the installed one.
    """
    check_choice(choice)
    if choice == SYSTEM or (choice == AUTO and os.environ.get(DIRECTORY_VARIABLE)):
        return find_scripts(os.environ)
    try:
        return _of_series(DEFAULT_SERIES if choice == AUTO else choice, say)
    except NotRunning as error:
        if choice != AUTO or not _installed():
            raise NotRunning(f"{error}\nFor this machine's own RabbitMQ, or Debian's, add RABBITMQ=system") from error
        say(f"{error}\nusing the installed RabbitMQ instead")
        return find_scripts(os.environ)


def activate() -> Scripts:
    """For tests and benchmarks: make the choice in `RABBITMQ` the installed one for this process and its children."""
    scripts = choose(os.environ.get("RABBITMQ") or (SYSTEM if _installed() else AUTO), print)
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
    series = find_scripts(os.environ).series if choice == SYSTEM else choice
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
    return find_scripts({}, conda.install(series, say))


def _installed() -> list[Scripts]:
    found = []
    for named in (None, DEBIAN_SCRIPTS):
        with suppress(ConfigurationError):
            found.append(find_scripts(os.environ, named))
    return found
