"""`rmqcluster swarm backup` and `restore`: the file is on this host, the work is done in the stack's containers."""

from pathlib import Path

import click

from rmqcluster.cli.maintain.backup import backup_options, restore_options, run_backup, run_restore
from rmqcluster.cli.swarm.group import keep_from_git, place, swarm
from rmqcluster.operate.backup.site import of_stack
from rmqcluster.swarm.project.wanted import COMPOSE

JSON = click.option("--json", "as_json", is_flag=True, help="JSON instead of text.")


@swarm.command("backup")
@backup_options
@JSON
def backup(file: Path, only: str | None, as_json: bool) -> int:
    """Write accounts, queue definitions and the task database to FILE. Queued messages are not included."""
    with place() as here:
        code = run_backup(of_stack(here), file, only, as_json=as_json)
    if Path(COMPOSE).exists():
        keep_from_git(file)
    return code


@swarm.command("restore")
@restore_options
@JSON
def restore(file: Path, plan: bool, only: str | None, skip_refused: bool, yes: bool, as_json: bool) -> int:
    """Restore a backup into the running stack. It asks before it overwrites anything."""
    with place() as here:
        return run_restore(of_stack(here), file, only, plan=plan, skip_refused=skip_refused, yes=yes, as_json=as_json)
