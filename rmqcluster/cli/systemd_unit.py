"""The `systemd-unit` command, which prints the unit that runs a member on a plain host."""

import re
import sys
from pathlib import Path

import click

from rmqcluster import assets
from rmqcluster.base.config.files import read_text
from rmqcluster.base.process.privileges import BROKER_USER

UNIT = "rmqcluster.service"
HIDDEN = ("/home", "/root", "/run/user")  # the directories that the unit's ProtectHome hides from the service


@click.command("systemd-unit")
def systemd_unit() -> None:
    """Print the systemd unit of a member. Save it as /etc/systemd/system/rmqcluster.service."""
    python = Path(sys.executable)  # not resolved, because the symbolic link is what selects a virtual environment
    click.echo(unit_text(python), nl=False)
    if problem := out_of_reach(python):
        click.echo(f"warning: {problem}", err=True)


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
