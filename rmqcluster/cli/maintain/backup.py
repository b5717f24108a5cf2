"""The commands `backup` and `restore`, for the brokers' definitions, the task database and messages.

A backup is one file. With `--keep`, it is added to a directory of dated files.
"""

import os
import sys
from pathlib import Path
from typing import Any

import click

from rmqcluster.cli.deployment import AnyDeployment
from rmqcluster.cli.runner import Question, RunOptions, confirm
from rmqcluster.cli.session import deployment_options, json_option
from rmqcluster.cli.terminal import echo_json, ended_in_order, is_terminal, waiting_for, warn
from rmqcluster.errors import ExitCode
from rmqcluster.operate.backup import archive, message_reports, reports, restoring, taking
from rmqcluster.operate.backup.batches import Omission
from rmqcluster.operate.backup.brokers import BackupRequest
from rmqcluster.operate.backup.message_choice import QueueChoice
from rmqcluster.operate.backup.message_requests import BackupMessagesRequest
from rmqcluster.operate.backup.message_restoring import RestoreOptions
from rmqcluster.operate.backup.message_saving import MessageOptions
from rmqcluster.operate.backup.restoring import DEFINITIONS, MESSAGES, TASKS
from rmqcluster.operate.backup.site import BackupSite
from rmqcluster.operate.messages.requests import Operator

FILE = click.argument("file", type=click.Path(path_type=Path))
QUEUES = click.option(
    "--queue", "queues", multiple=True, metavar="NAME", help="Only the messages of this queue. May be repeated."
)
VHOST = click.option("--vhost", metavar="NAME", help="Only the messages of this virtual host.")


@click.command()
@FILE
@click.option(
    "--keep",
    type=click.IntRange(min=1),
    metavar="N",
    help="Treat FILE as a directory: add a dated backup, and keep the newest N.",
)
@click.option(
    "--only", type=click.Choice([DEFINITIONS]), help="Back up only the definitions, without the task database."
)
@click.option("--messages", is_flag=True, help="Include the messages of quorum queues and streams.")
@QUEUES
@VHOST
@json_option
@deployment_options()
def backup(
    deployment: AnyDeployment,
    file: Path,
    only: str | None,
    as_json: bool,
    keep: int | None = None,
    messages: bool = False,
    queues: tuple[str, ...] = (),
    vhost: str | None = None,
) -> int:
    """Write accounts, queue definitions and the task database to FILE, and with --messages the waiting messages.

    It never asks. An earlier backup is replaced or deleted only after the new one was read back.
    """
    choice = QueueChoice(queues, vhost)
    if not messages and not choice.is_everything:
        raise click.UsageError("--queue and --vhost choose messages; add --messages")
    code = run_backup(_site(deployment), file, only, as_json=as_json, keep=keep, messages=choice if messages else None)
    for line in deployment.keep_from_git(file):
        warn(line)
    return code


@click.command()
@FILE
@click.option("--plan", is_flag=True, help="Check the file and show what would change.")
@click.option("--only", type=click.Choice([DEFINITIONS, TASKS, MESSAGES]), help="Restore only this part of the backup.")
@click.option(
    "--skip-refused",
    is_flag=True,
    help="Skip the definitions, or single keys of them, that RabbitMQ refuses, and restore the rest.",
)
@QUEUES
@VHOST
@click.option("--into", metavar="NAME", help="Put the messages of --queue into this queue. It is declared if missing.")
@click.option("--add", is_flag=True, help="Restore messages also to queues that have some, behind those.")
@click.option("--start-over", is_flag=True, help="Restore all messages, instead of continuing an interrupted restore.")
@click.option("--yes", is_flag=True, help="Overwrite without asking.")
@json_option
@deployment_options()
def restore(
    deployment: AnyDeployment,
    file: Path,
    plan: bool,
    only: str | None,
    skip_refused: bool,
    yes: bool,
    as_json: bool,
    queues: tuple[str, ...] = (),
    vhost: str | None = None,
    into: str | None = None,
    add: bool = False,
    start_over: bool = False,
) -> int:
    """Restore a backup into the running cluster. It asks before it overwrites anything.

    If FILE is a directory that `backup --keep` wrote, its newest backup is restored.
    With --queue or --vhost, only messages are restored. A restore may be interrupted and run again.
    """
    options = RestoreOptions(QueueChoice(queues, vhost), into, add, start_over)
    if into is not None and len(set(queues)) != 1:
        raise click.UsageError("--into needs exactly one --queue")
    if only in (DEFINITIONS, TASKS) and options != RestoreOptions():
        raise click.UsageError(f"--only {only} restores no messages, so it takes none of their options")
    only = only if options.choice.is_everything else MESSAGES
    return run_restore(
        _site(deployment), file, only, plan=plan, skip_refused=skip_refused, yes=yes, as_json=as_json, options=options
    )


def _site(deployment: AnyDeployment) -> BackupSite:
    """Return the means of reaching this cluster's brokers and its task database."""

    def ask(verb: str, argument: Any) -> Any:
        return deployment.target.ask(BackupRequest(verb, argument))["answer"]

    def ask_about_messages(verb: str, argument: Any, operator: Operator | None) -> Any:
        return deployment.target.ask(BackupMessagesRequest(verb, argument), operator)

    return BackupSite(ask, deployment.task_database, ask_about_messages)


def run_backup(
    site: BackupSite,
    file: Path,
    only: str | None,
    *,
    as_json: bool,
    keep: int | None = None,
    messages: QueueChoice | None = None,
) -> int:
    """Take a backup, print the result and any warnings, and return the exit code.

    The code is DEGRADED if the backup is incomplete, a queue could not be read, its time could not be recorded, or an
    old one could not be deleted.
    """
    with ended_in_order(), waiting_for("the backup", warn) as say:
        # Only a terminal gets the progress, since cron mails whatever is on standard error.
        progress = say if is_terminal(sys.stderr) else lambda _: None
        options = MessageOptions(messages, progress) if messages else None
        if keep is None:
            result = taking.take(site, file, with_tasks=only is None, messages=options)
        else:
            result = taking.take_generation(site, file, keep, with_tasks=only is None, messages=options)
    file = result.pruned.new.path if result.pruned else file
    echo_json(reports.taken_json(file, result)) if as_json else click.echo(reports.taken_text(file, result))
    if not result.is_complete:
        warn(f"rmqcluster: {reports.incomplete_text(file, result)}")
    for warning in message_reports.failure_warnings(result.saved_queues or ()):
        warn(f"rmqcluster: {warning}")
    if inexact_warning := reports.inexact_text(result):
        warn(f"rmqcluster: {inexact_warning}")
    if result.unrecorded:
        state = "whole" if result.is_complete else "kept"
        warn(f"rmqcluster: the backup is {state}, but the metric of its age was not updated: {result.unrecorded}")
    for warning in reports.pruned_warnings(result.pruned) if result.pruned else ():
        warn(f"rmqcluster: {warning}")
    has_failures = result.unrecorded or result.omits(Omission.FAILED) or (result.pruned and result.pruned.undeleted)
    return int(ExitCode.OK if result.is_complete and not has_failures else ExitCode.DEGRADED)


def run_restore(
    site: BackupSite,
    file: Path,
    only: str | None,
    *,
    plan: bool,
    yes: bool,
    as_json: bool,
    skip_refused: bool = False,
    options: RestoreOptions | None = None,
) -> int:
    """Show what restoring `file` would change and, unless `plan` is set, restore it. Return the exit code.

    If `file` is a directory, its newest backup is used, unless `newest_in` refuses, for example because an older one
    holds more. The operator is asked only if data would be overwritten, or queues that are in use would be affected. If
    RabbitMQ refuses or would refuse definitions, and `skip_refused` is not set, an error is raised after the output.
    """
    if is_directory := os.path.isdir(file):  # noqa: PTH112 - Path.is_dir raises if access is denied
        file = restoring.newest_in(site, file, only, options.choice if options else None)
        click.echo(f"The newest backup is {file}", err=as_json)
    with ended_in_order(), archive.opened(file) as saved_backup:
        restore_plan = restoring.plan(site, file, saved_backup, only, skip_refused=skip_refused, options=options)
        document = reports.plan_json(saved_backup, restore_plan) | ({"file": str(file)} if is_directory else {})
        if plan and as_json:
            echo_json(document)
        else:
            click.echo(reports.plan_text(saved_backup, restore_plan), err=as_json)
        restoring.check_unoccupied(restore_plan)
        if plan:
            if error := restoring.unfinished(restore_plan, restoring.Restored()):
                raise error
            return int(ExitCode.OK)
        if restore_plan.overwrites or restore_plan.may_harm:
            risk = (
                "This overwrites data"
                if restore_plan.overwrites
                else "This affects queues that are in use, as noted above"
            )
            confirm(Question(f"{risk}. Continue?"), RunOptions(yes=yes))
        with waiting_for("the restore", warn) as say:
            restored = restoring.carry_out(site, saved_backup, restore_plan, say)
    for warning in (*map(reports.refused_text, restored.refused), *map(reports.left_text, restored.replicas)):
        warn(warning)
    error = restoring.unfinished(restore_plan, restored)
    refused = [*restore_plan.refused, *restored.refused]
    if as_json:
        result = {
            "refused": [reports.deviation_json(deviation) for deviation in refused],
            "tasks_restored": restored.has_tasks,
            "messages_restored": restored.messages,
        }
        echo_json({"outcome": "incomplete" if error else "done", **document, **result})
    if error:
        raise error
    if not as_json:
        exceptions = ", except for what is refused or skipped above" if refused or restore_plan.skipped else ""
        subject = f"{restored.messages:,} messages of {file} are" if only == MESSAGES else f"{file} is"
        click.echo(f"done: {subject} restored{exceptions}")
    return int(ExitCode.DEGRADED if restored.replicas else ExitCode.OK)
