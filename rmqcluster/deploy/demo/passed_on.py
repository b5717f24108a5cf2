"""Settings that `up` takes from its environment for the demo's members. The demo keeps one until it is given empty.

Some are secrets, so each is a private file: the wanted one among the demo's secrets, and a copy in each member's setup.
"""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from rmqcluster import __version__
from rmqcluster.base.atomic import write_file
from rmqcluster.base.config import table
from rmqcluster.base.config.sources import Reader
from rmqcluster.cluster.core import versions
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.rollout.files import setting_notes
from rmqcluster.errors import ConfigurationError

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
)
OF_NEW_DEMO = {
    table.REMOVE_TEMPORARY_QUEUES.name: "unreachable",
    table.TRANSIENT_QUEUES.name: str(True),
    table.MQTT_QUORUM_SESSIONS.name: str(True),
}
Values = Mapping[str, str]  # by variable; "" is not set


def requested(environ: Mapping[str, str]) -> dict[str, str]:
    """Only those that are mentioned. Raises ConfigurationError."""
    reader, values = Reader(environ, None, lenient=False), {}
    for row in (row for row in ROWS if environ.keys() & row.names):
        value = reader.optional(row)
        is_default = value == (row.default and row.parse(row.default))
        values[row.name] = "" if is_default else str(value)
    if reader.problems:
        raise ConfigurationError("\n".join(reader.problems))
    return values


def read(directory: Path) -> dict[str, str]:
    values = {}
    for row in ROWS:
        with suppress(FileNotFoundError, PermissionError):  # another user gets that error for the cookie
            values[row.name] = (directory / row.name).read_text("utf-8")
    return values


def write(directory: Path, values: Values, owner: Owner) -> None:
    for name, text in values.items():
        if text:
            write_file(directory / name, text.encode(), owner=(owner.uid, owner.gid))
        else:
            (directory / name).unlink(missing_ok=True)


def environment(directory: Path) -> dict[str, str]:
    """Secrets by their files."""
    return dict(
        (f"{name}_FILE", str(directory / name)) if table.ROWS[name].secret else (name, text)
        for name, text in read(directory).items()
    )


def differences(before: Values, wanted: Values, release: str = __version__) -> list[str]:
    """Return the lines for a plan, without any secret. `release` is the rmqcluster that ran with `before`."""
    if not release or versions.is_older(release, "0.16.0"):
        before = {table.PEER_TIMEOUT.name: "1.5", **before}
    lines = []
    for row in ROWS:
        old, new = before.get(row.name) or row.default, wanted.get(row.name) or row.default
        if old != new:
            masked = "changed" if old and new else "set" if new else "removed"
            change = masked if row.secret else f"{old or 'not set'} -> {new or 'not set'}"
            lines.append(f"{row.name}: {change}")
            lines += setting_notes(row.name, new or "")
    return lines
