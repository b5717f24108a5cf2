"""`systemd-unit`: the unit that runs a member on a plain host."""

import sys
from pathlib import Path

import click

from rmqcluster.operate.systemd_unit import out_of_reach, unit_text


@click.command("systemd-unit")
def systemd_unit() -> None:
    """Print the systemd unit of a member. Save it as /etc/systemd/system/rmqcluster.service."""
    python = Path(sys.executable)  # not resolved: the link is what selects a virtual environment
    click.echo(unit_text(python), nl=False)
    if why := out_of_reach(python):
        click.echo(f"warning: {why}", err=True)
