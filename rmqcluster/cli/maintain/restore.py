"""The command `restore`, which brings a backup back into the running cluster."""

import os
from pathlib import Path

import click

from rmqcluster.cli.deployment import AnyDeployment
from rmqcluster.cli.maintain.backup_site import QUEUES, VHOST, site_of
from rmqcluster.cli.runner import Question, RunOptions, confirm
from rmqcluster.cli.session import deployment_options, json_option
from rmqcluster.cli.terminal import echo_json, ended_in_order, waiting_for, warn
from rmqcluster.errors import ExitCode
from rmqcluster.operate.backup import archive, reports, restoring
from rmqcluster.operate.backup.message_choice import QueueChoice
from rmqcluster.operate.backup.message_restoring import RestoreOptions
from rmqcluster.operate.backup.restoring import DEFINITIONS, MESSAGES, TASKS
from rmqcluster.operate.backup.site import BackupSite

FILE = click.argument("file", type=click.Path(path_type=Path))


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
        site_of(deployment), file, only, plan=plan, skip_refused=skip_refused, yes=yes, as_json=as_json, options=options
    )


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
