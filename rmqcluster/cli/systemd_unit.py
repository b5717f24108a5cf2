"""The `systemd-unit` command, which prints the unit that runs a member on a plain host."""

import os
import re
import sys
from pathlib import Path

import click

from rmqcluster import assets
from rmqcluster.base.config import env_file, host_settings, table
from rmqcluster.base.config.files import read_bytes, read_text
from rmqcluster.base.config.host_settings import CREDENTIAL
from rmqcluster.base.process.privileges import BROKER_USER
from rmqcluster.deploy.hosts.systemd import waiting_for_mount
from rmqcluster.errors import ConfigurationError
from rmqcluster.operate.host_service import HIDDEN, UNIT, loaded_service, misread_lines


@click.command("systemd-unit")
def systemd_unit() -> None:
    """Print the systemd unit of a member. Save it as /etc/systemd/system/rmqcluster.service."""
    python = Path(sys.executable)  # not resolved, because the symbolic link is what selects a virtual environment
    text = waiting_for_mount(unit_text(python), _data_directory())
    # A refusal would come too late: the shell has already emptied the file that the output goes to.
    if obstacles := _obstacles_to_own_parser():
        text = text.replace(f"LoadCredential={CREDENTIAL}:", "EnvironmentFile=")
        consequence = (
            "systemd still parses the settings, so that no value changes. Correct this, and repeat the command"
        )
        for warning in (*obstacles, consequence):
            click.echo(f"warning: {warning}", err=True)
    click.echo(text, nl=False)
    if problem := out_of_reach(python):
        click.echo(f"warning: {problem}", err=True)


def _data_directory() -> str:
    """Return the data directory that this host's settings name, or "" if they name none or cannot be read."""
    path = host_settings.HOST_FILE
    if not os.path.exists(path):  # noqa: PTH110 - Path.exists raises if access is denied
        return ""
    try:
        return env_file.parse(read_bytes(path, env_file.BYTES_MAX), str(path)).values.get(table.MNESIA_BASE.name, "")
    except ConfigurationError as error:
        click.echo(f"warning: the unit may not wait for the mount of the data directory: {error}", err=True)
        return ""


def _obstacles_to_own_parser() -> list[str]:
    """Return the reasons why this host's member might get other values if systemd no longer parsed its settings."""
    try:
        service = loaded_service()
        return misread_lines(service) if service else []
    except ConfigurationError as error:
        return [str(error)]


def unit_text(python: Path) -> str:
    """Return the packaged unit file, with an `ExecStart` that uses this Python interpreter.

    Raises ConfigurationError inside the image, which does not contain that file.
    """
    command = f"ExecStart={_quoted(str(python))} -P -m rmqcluster entrypoint"
    return re.sub(r"^ExecStart=.*$", lambda _: command, read_text(assets.ROOT / UNIT), flags=re.MULTILINE)


def out_of_reach(python: Path) -> str:
    """Return the reason why the service could not read this installation, or "" if none is known."""
    for path in (python, python.resolve(), assets.ROOT):
        if any(map(path.is_relative_to, HIDDEN)):
            return (
                f"the service runs as {BROKER_USER}, and cannot read {path}. Install rmqcluster outside of home "
                "directories, for example with `python3 -m venv /opt/rmqcluster` or `pipx install --global`"
            )
    return ""


def _quoted(path: str) -> str:
    """Quote a path for `ExecStart`, because systemd splits a command at spaces, and expands `%`."""
    path = path.replace("%", "%%")
    return f'"{path}"' if " " in path else path
