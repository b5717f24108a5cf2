"""The settings that `up` passes on from its own environment to the demo's members.

The demo remembers such a setting until `up` is given another value for it. An empty value or the default removes it.
Some are secrets, so each is stored in a private file. The wanted value is in the demo's directory `secrets`, and each
member has a copy of the value that it was started with. Beside `ROWS`, the accounts of further applications are
passed on.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from rmqcluster.base.atomic import write_file
from rmqcluster.base.config import table
from rmqcluster.base.config.accounts import accounts_in, general
from rmqcluster.base.config.applications import is_application_variable
from rmqcluster.base.config.sources import Reader
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.rollout.files import setting_differences
from rmqcluster.errors import ConfigurationError

# The settings that are passed on.
ROWS: tuple[table.Setting[Any], ...] = (
    table.NOTIFY_URL,
    table.HEARTBEAT_URL,
    table.NOTIFY_CA,
    table.BACKUP_OVERDUE,
    table.CONNECTIONS_MAX,
    table.WARNING_PATIENCE,
    table.LOGIN_CHECK,
    table.PEER_TIMEOUT,
    table.REMOVE_TEMPORARY_QUEUES,
    table.TRANSIENT_QUEUES,
    table.MQTT_QUORUM_SESSIONS,
    table.COPY_RESULTS,
    table.REPLICAS_MAX,
    table.REPLAY_HOURS,
    table.FOUND_AS_STANDBY,
    table.ACCEPTED_RABBITMQ,
)
# The values with which a new demo starts, unless the user gives others.
OF_NEW_DEMO = {
    table.REMOVE_TEMPORARY_QUEUES.name: "unreachable",
    table.TRANSIENT_QUEUES.name: str(True),
    table.MQTT_QUORUM_SESSIONS.name: str(True),
    table.COPY_RESULTS.name: str(False),
    table.REPLICAS_MAX.name: "7",
    table.REPLAY_HOURS.name: "24",
}
OWN_APPLICATION = "MQ_APP1_"  # the demo has this account anyway
Values = Mapping[str, str]  # by the variable's name; "" means that it is not set


def _rows(names: Iterable[str]) -> list[table.Setting[Any]]:
    """Return `ROWS`, and the settings of each further application to which one of these variables belongs."""
    further = [name for name in names if is_application_variable(name) and not name.startswith(OWN_APPLICATION)]
    return [*ROWS, *(setting for account in accounts_in(further) for setting in account.settings)]


def requested(environ: Mapping[str, str]) -> dict[str, str]:
    """Return those of the settings that `environ` mentions, with "" for one that is empty or has its default.

    Raises ConfigurationError if a value is invalid.
    """
    reader = Reader(environ, None, lenient=False)
    values = {}
    for setting in (setting for setting in _rows(environ) if environ.keys() & setting.names):
        value = reader.optional(setting)
        is_default = value == (setting.default and setting.parse(setting.default))
        values[setting.name] = "" if is_default else str(value)
    if reader.problems:
        raise ConfigurationError("\n".join(reader.problems))
    return values


def read(directory: Path) -> dict[str, str]:
    """Return the settings that are stored in this directory."""
    values = {}
    for setting in _rows(path.name for path in directory.glob("MQ_APP*")):
        # A user who may not read these files gets the same error for the cookie, so it need not be raised here.
        with suppress(FileNotFoundError, PermissionError):
            values[setting.name] = (directory / setting.name).read_text("utf-8")
    return values


def write(directory: Path, values: Values, owner: Owner) -> None:
    """Store each setting in a file in this directory, and delete the file of a setting whose value is empty."""
    for name, text in values.items():
        if text:
            write_file(directory / name, text.encode(), owner=(owner.uid, owner.gid))
        else:
            (directory / name).unlink(missing_ok=True)


def environment(directory: Path) -> dict[str, str]:
    """Return the stored settings as environment variables. A secret is given as the path of its file."""
    return dict(
        (f"{name}_FILE", str(directory / name)) if table.ROWS[general(name)[0]].secret else (name, text)
        for name, text in read(directory).items()
    )


def differences(before: Values, wanted: Values) -> list[str]:
    """Return a plan's lines for the settings that change, without showing any secret."""
    lines = []
    for setting in ROWS:
        old = before.get(setting.name) or setting.default
        new = wanted.get(setting.name) or setting.default
        lines += setting_differences(setting.name, old, new, is_secret=setting.secret)
    return lines
