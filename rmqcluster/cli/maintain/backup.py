"""`backup` and `restore`: definitions and the task database, in one file."""

from pathlib import Path

import click

from rmqcluster.cli import questions
from rmqcluster.cli.session import F, Session, command_options, echo_json, warn
from rmqcluster.cli.terminal import ended_in_order, waiting_for
from rmqcluster.errors import ExitCode
from rmqcluster.operate.backup import archive, reports, restoring, taking
from rmqcluster.operate.backup.restoring import DEFINITIONS, TASKS
from rmqcluster.operate.backup.site import BackupSite, of_session

FILE = click.argument("file", type=click.Path(path_type=Path))


def backup_options(command: F) -> F:
    return FILE(click.option("--only", type=click.Choice([DEFINITIONS]), help="Leave the task database out.")(command))


def restore_options(command: F) -> F:
    command = click.option("--yes", is_flag=True, help="Overwrite without asking.")(command)
    command = click.option(
        "--skip-refused", is_flag=True, help="Go on without the definitions, or their keys, that RabbitMQ refuses."
    )(command)
    command = click.option("--only", type=click.Choice([DEFINITIONS, TASKS]), help="Restore this part alone.")(command)
    return FILE(click.option("--plan", is_flag=True, help="Check the file and show what would change.")(command))


@click.command()
@backup_options
@command_options()
def backup(session: Session, file: Path, only: str | None, as_json: bool) -> int:
    """Write accounts, queue definitions and the task database to FILE. Queued messages are not included.

    It never asks. If it fails, an earlier FILE stays as it is.
    """
    return run_backup(of_session(session), file, only, as_json=as_json)


@click.command()
@restore_options
@command_options()
def restore(
    session: Session, file: Path, plan: bool, only: str | None, skip_refused: bool, yes: bool, as_json: bool
) -> int:
    """Restore a backup into the running cluster. It asks before it overwrites anything.

    It may be interrupted and run again.
    """
    return run_restore(of_session(session), file, only, plan=plan, skip_refused=skip_refused, yes=yes, as_json=as_json)


def run_backup(site: BackupSite, file: Path, only: str | None, *, as_json: bool) -> int:
    with ended_in_order(), waiting_for("the backup", warn):
        taken = taking.take(site, file, with_tasks=only is None)
    echo_json(reports.taken_json(file, taken)) if as_json else click.echo(reports.taken_text(file, taken))
    if not taken.is_complete:
        warn(f"rmqcluster: {reports.incomplete_text(file, taken)}")
    if inexact := reports.inexact_text(taken):
        warn(f"rmqcluster: {inexact}")
    if taken.unrecorded:
        state = "whole" if taken.is_complete else "kept"
        warn(f"rmqcluster: the backup is {state}, but the metric of its age was not updated: {taken.unrecorded}")
    return int(ExitCode.OK if taken.is_complete and not taken.unrecorded else ExitCode.DEGRADED)


def run_restore(
    site: BackupSite, file: Path, only: str | None, *, plan: bool, yes: bool, as_json: bool, skip_refused: bool = False
) -> int:
    with ended_in_order(), archive.opened(file) as saved:
        found = restoring.plan(site, file, saved, only, skip_refused=skip_refused)
        document = reports.plan_json(saved, found)
        if not (plan and as_json):
            click.echo(reports.plan_text(saved, found), err=as_json)
        if plan:
            if as_json:
                echo_json(document)
            if error := restoring.unfinished(found, restoring.Restored()):
                raise error
            return int(ExitCode.OK)
        if (found.overwrites or found.may_harm) and not yes:
            why = "This overwrites data" if found.overwrites else "This affects queues that are in use, as noted above"
            questions.confirm(f"{why}. Continue?", err=True)
        with waiting_for("the restore", warn) as say:
            done = restoring.carry_out(site, saved, found, say)
    for words in (*map(reports.refused_text, done.refused), *map(reports.left_text, done.replicas)):
        warn(words)
    error, refused = restoring.unfinished(found, done), [*found.refused, *done.refused]
    if as_json:
        result = {"refused": [reports.deviation_json(one) for one in refused], "tasks_restored": done.has_tasks}
        echo_json({"outcome": "incomplete" if error else "done", **document, **result})
    if error:
        raise error
    if not as_json:
        but = ", except for what is refused or skipped above" if refused or found.skipped else ""
        click.echo(f"done: {file} is restored{but}")
    return int(ExitCode.DEGRADED if done.replicas else ExitCode.OK)
