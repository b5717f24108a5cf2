"""`systemd-unit`: the unit that runs a member on a plain host."""

import re
import sys
from pathlib import Path

import click

from rmqcluster import assets
from rmqcluster.base.config.files import read_text
from rmqcluster.base.process.privileges import BROKER_USER

UNIT = "rmqcluster.service"
HIDDEN = ("/home", "/root", "/run/user")  # by ProtectHome


@click.command("systemd-unit")
def systemd_unit() -> None:
    """Print the systemd unit of a member. Save it as /etc/systemd/system/rmqcluster.service."""
    python = Path(sys.executable)  # not resolved: the link is what selects a virtual environment
    click.echo(unit_text(python), nl=False)
    if why := out_of_reach(python):
        click.echo(f"warning: {why}", err=True)


def unit_text(python: Path) -> str:
    """Raises ConfigurationError inside the image, which has no assets."""
    command = f"ExecStart={_quoted(str(python))} -P -m rmqcluster entrypoint"
    return re.sub(r"^ExecStart=.*$", lambda _: command, read_text(assets.ROOT / UNIT), flags=re.MULTILINE)


def out_of_reach(python: Path) -> str:
    """Why the service could not run this installation; "" if nothing is known against it."""
    for path in (python, python.resolve(), assets.ROOT):
        if any(map(path.is_relative_to, HIDDEN)):
            return (
                f"the service runs as {BROKER_USER}, and cannot read {path}. Install rmqcluster outside of home "
                "directories, for example with `python3 -m venv /opt/rmqcluster` or `pipx install --global`"
            )
    return ""


def _quoted(path: str) -> str:
    """systemd splits a command at spaces, and expands %."""
    path = path.replace("%", "%%")
    return f'"{path}"' if " " in path else path
