"""The command `restore`, which brings a backup file or a restore point back into the running cluster."""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import click

from rmqcluster.backups import taking
from rmqcluster.backups.deciding.choosing import REFUSED
from rmqcluster.backups.model import contents
from rmqcluster.backups.model.backup import Backup
from rmqcluster.backups.model.contents import BACKUP_PARAMETER, RESTORE_PARAMETER, QueueName
from rmqcluster.backups.model.message_choice import QueueChoice
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.replay import unfinished
from rmqcluster.backups.restoring import message_reports, reports, restore_mark, restoring, sources
from rmqcluster.backups.restoring.message_restoring import RestoreOptions
from rmqcluster.backups.restoring.restore_plan import (
    DEFINITIONS,
    MESSAGES,
    TASKS,
    RestorePlan,
    check_unoccupied,
    plan_restore,
)
from rmqcluster.backups.restoring.sources import RestoreSource
from rmqcluster.base.commands import Command, with_names
from rmqcluster.cli.deployment import AnyDeployment
from rmqcluster.cli.maintain import restore_progress
from rmqcluster.cli.maintain.backup_site import FROM, KEY, PARTIAL, QUEUES, VHOST, site_of
from rmqcluster.cli.maintain.rehearsal import run_rehearsal
from rmqcluster.cli.maintain.wanted_backup import WantedBackup
from rmqcluster.cli.runner import Question, RunOptions, confirm, recorded
from rmqcluster.cli.session import deployment_options, json_option
from rmqcluster.cli.terminal import echo_json, ended_in_order, waiting_for, warn
from rmqcluster.errors import ExitCode, OperationRefused, RmqclusterError

OTHER_SECRETS = (
    "note: this cluster keeps its own passwords and CA, which applications will need. To get back those of a lost "
    "stack or of lost hosts, restore on blank hosts, from an empty directory"
)
A_COPY = (
    "note: this makes a copy of another cluster. It starts none of that one's shovels or federation links, and adds "
    "nothing to its restore points at BACKUP_TO. If this cluster replaces it, add: --take-over"
)


@click.command()
@click.argument("file", type=click.Path(path_type=Path), required=False)
@click.option(
    "--at",
    metavar="TIME",
    help="Use the last restore point until this time, such as 14:04, 2026-03-01T13:04Z, or 30m for that long ago.",
)
@click.option("--plan", is_flag=True, help="Check the backup and show what would change.")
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
@PARTIAL
@click.option("--abandon", is_flag=True, help="Give up an unfinished restore, which holds up restore points.")
@click.option(
    "--take-over",
    is_flag=True,
    help="This cluster replaces the backup's: start its shovels and federation links, and write to its destination.",
)
@FROM
@click.option("--hosts", metavar="HOSTS", help="Restore a lost cluster over ssh on these hosts, as in `init --hosts`.")
@click.option("--rehearse", is_flag=True, help="Restore into a throw-away broker instead, and compare what arrives.")
@KEY
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
@deployment_options()
def restore(
    deployment: AnyDeployment,
    file: Path | None,
    at: str | None,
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
    partial: bool = False,
    abandon: bool = False,
    key_file: Path | None = None,
    address: str | None = None,
    hosts: str | None = None,
    rehearse: bool = False,
    take_over: bool = False,
) -> int:
    """Restore a restore point, or the backup FILE, into the running cluster. It asks before it overwrites anything.

    Without FILE it takes the newest point, and from a directory that `backup --keep` wrote the newest file. With
    --queue or --vhost, only messages are restored, from before their last purge or deletion. A time without a zone is
    in yours. In an empty directory, it first deploys the saved cluster on blank hosts. A restore may be interrupted and
    run again.
    """
    values = {"into": into, "from": address, "key": key_file, "hosts": hosts}
    flags = {"add": add, "take-over": take_over, "skip-refused": skip_refused, "plan": plan, "json": as_json}
    choice = QueueChoice(queues, vhost, _words(values, flags))
    options = RestoreOptions(choice, into, add, start_over, takes_over=take_over, allows_partial=partial)
    wanted = WantedBackup(file, at, address, key_file, hosts, rehearse)
    run = RunOptions(plan, yes, as_json)
    if abandon:
        if wanted != WantedBackup() or only is not None or options != RestoreOptions():
            raise click.UsageError("--abandon restores nothing, so it takes no backup and no choice")
        return _abandon(deployment, run)
    if into is not None and len(set(queues)) != 1:
        raise click.UsageError("--into needs exactly one --queue")
    if take_over and (only in (MESSAGES, TASKS) or not options.choice.is_everything):
        raise click.UsageError("--take-over is for a whole restore, or for one with --only definitions")
    if only in (DEFINITIONS, TASKS) and options != RestoreOptions(takes_over=take_over):
        raise click.UsageError(f"--only {only} restores no messages, so it takes none of their options")
    if rehearse and (plan or only or hosts or options != RestoreOptions(options.choice)):
        raise click.UsageError("--rehearse changes no cluster, so it takes only options that choose a backup or queues")
    only = only if options.choice.is_everything else MESSAGES
    with ended_in_order():
        if rehearse:
            return run_rehearsal(deployment, wanted, options.choice, as_json=as_json)
        restore_progress.refuse_standby(deployment)
        if (file or address) and only is None and restore_progress.is_blank(deployment):
            return _on_blank_hosts(deployment, wanted, options, run, skip_refused=skip_refused)
        if hosts is not None:
            raise click.UsageError("--hosts is for a whole restore with FILE or --from, in an empty directory")
        with wanted.opened(deployment, only, options) as found:
            source = found.source
            if only is None and source.backup.directory and not found.has_own_key:
                source = replace(source, lines=(*source.lines, OTHER_SECRETS), asks=True)
            code = run_restore(site_of(deployment), source, only, options, run, skip_refused=skip_refused)
        if only is None and not plan:
            restore_progress.end_for(deployment)
        return code


def _words(values: Mapping[str, object], flags: Mapping[str, bool]) -> tuple[str, ...]:
    """Return the given options as they are typed. Advice repeats neither `--yes` nor `--start-over`."""
    given = (with_names("", **{name: str(value)}).strip() for name, value in values.items() if value is not None)
    return (*given, *(f"--{name}" for name, is_set in flags.items() if is_set))


def _on_blank_hosts(
    deployment: AnyDeployment, wanted: WantedBackup, options: RestoreOptions, run: RunOptions, *, skip_refused: bool
) -> int:
    """Deploy the saved cluster from this directory, and restore everything into it."""
    from rmqcluster.cli.maintain import lost_site  # It needs Docker's SDK, which a member's image lacks.

    with wanted.opened(deployment, None, replace(options, takes_over=True)) as found:
        site = lost_site.rebuild(found, wanted, run)
        if run.only_plan:
            return int(ExitCode.OK)
        source = replace(found.source, lines=(), asks=False, argument="")
        # Applications that were left running may have published already.
        options = replace(options, adds=True, takes_over=True)
        code = int(ExitCode.OK)
        if not lost_site.has_ended(site):
            code = run_restore(site, source, None, options, run, skip_refused=skip_refused)
    restore_progress.end()
    return max(code, lost_site.start_applications(Path(), "The restore has ended. Starting", run))


def _abandon(deployment: AnyDeployment, run: RunOptions) -> int:
    """Remove the marks of an unfinished restore, if there is one."""
    site = site_of(deployment)
    running = site.contents()
    is_whole = contents.is_unfinished(running)
    is_unfinished = is_whole or bool(contents.needed_stamps(running) or unfinished.begun(running))
    effect = "no restore point is made" if is_whole else "its backup is kept"
    text = f"a restore is unfinished, so {effect}" if is_unfinished else "no restore is unfinished"
    if is_unfinished and not run.only_plan:
        then = "The cluster will be backed up as it is, half restored" if is_whole else "Its backup may then expire"
        confirm(Question(f"{then}. Continue?"), run)
        if is_whole:
            source_id = running.parameter(RESTORE_PARAMETER).get("of")
            taking.record(site, {**site.contents().parameter(BACKUP_PARAMETER), "abandoned": source_id})
            restore_mark.clear(site)
            restore_progress.end_for(deployment)
        restore_mark.release_all(site)
        unfinished.abandon(site, running)
        text = "done: the restore is given up. What it has restored stays"
    echo_json({"was_unfinished": is_unfinished}) if run.as_json else click.echo(text)
    return int(ExitCode.OK)


def _say_how_to_continue(source: RestoreSource, planned: RestorePlan) -> None:
    if source.argument:  # The half-restored queues may be in a newer backup by then.
        choice = planned.options.choice
        only = f"--only {planned.only}" if planned.only and choice.is_everything else ""
        words = " ".join(filter(None, ("restore", source.argument, only, choice.as_typed)))
        warn(f"To continue from the same backup, type:  {Command(words)}")


def run_restore(
    site: BackupSite,
    source: RestoreSource,
    only: str | None,
    options: RestoreOptions,
    run: RunOptions,
    *,
    skip_refused: bool = False,
) -> int:
    """Show what restoring `source` would change and, unless only the plan is wanted, restore it. Return the exit code.

    If RabbitMQ refuses or would refuse definitions, and `skip_refused` is not set, an error is raised after the output.
    """
    for line in source.lines:
        click.echo(line, err=run.as_json)
    options = replace(options, is_from_log=source.mark is not None)
    backup, restore_plan = _planned(site, source, only, options, skip_refused=skip_refused)
    document = reports.plan_json(backup, restore_plan) | dict(source.fields)
    if run.only_plan and run.as_json:
        echo_json(document)
    else:
        click.echo(reports.plan_text(backup, restore_plan), err=run.as_json)
    if restore_plan.is_copy and options.choice.is_everything:
        click.echo(A_COPY, err=run.as_json)
    if run.only_plan:
        return _checked(source, restore_plan, as_json=run.as_json)
    check_unoccupied(restore_plan)
    if question := _question(source, restore_plan, options):
        confirm(Question(question), run)
    with recorded():
        return _carry_out(site, source, backup, restore_plan, document if run.as_json else None)


def _carry_out(
    site: BackupSite,
    source: RestoreSource,
    backup: Backup,
    restore_plan: RestorePlan,
    document: Mapping[str, object] | None,
) -> int:
    """Restore, print the result, and return the exit code. `document` is the plan, if JSON is wanted."""
    options = restore_plan.options
    try:
        with waiting_for("the restore", warn) as say:
            restored = restoring.carry_out(site, backup, restore_plan, say, source.mark)
    except (RmqclusterError, KeyboardInterrupt, SystemExit):
        _say_how_to_continue(source, restore_plan)
        raise
    for warning in (
        *map(reports.refused_text, restored.refused),
        *map(reports.left_text, restored.replicas),
        *map(message_reports.shifted_text, restored.shifted_streams),
    ):
        warn(warning)
    if restored.failed_queues:
        _say_how_to_continue(source, restore_plan)
    error = restoring.unfinished(restore_plan, restored)
    if source.offer and source.offer.emptied and options.into is None and not error:
        try:
            sources.record_refill(site, source.offer)
        except RmqclusterError as unrecorded:
            warn(f"rmqcluster: do not repeat this restore, which the cluster has failed to note: {unrecorded}")
    refused = [*restore_plan.refused, *restored.refused]
    if document is not None:
        result = {
            "refused": [reports.deviation_json(deviation) for deviation in refused],
            "tasks_restored": restored.has_tasks,
            "messages_restored": restored.messages,
            "failed_queues": [[*queue, problem] for queue, problem in restored.failed_queues.items()],
            "shifted_streams": [[*stream.key, stream.least, stream.most] for stream in restored.shifted_streams],
        }
        echo_json({"outcome": "incomplete" if error else "done", **document, **result})
    if error:
        raise error
    if document is None:
        is_of_messages = restore_plan.only == MESSAGES or not options.choice.is_everything
        exceptions = ", except for what is refused or skipped above" if refused or restore_plan.skipped else ""
        subject = f"{restored.messages:,} messages of {source.name} are" if is_of_messages else f"{source.name} is"
        click.echo(f"done: {subject} restored{exceptions}")
    return int(ExitCode.DEGRADED if restored.replicas else ExitCode.OK)


def _planned(
    site: BackupSite, source: RestoreSource, only: str | None, options: RestoreOptions, *, skip_refused: bool
) -> tuple[Backup, RestorePlan]:
    """Return the part of the backup that is restored, and the plan for it."""
    backup = source.backup
    if not options.choice.is_everything:
        narrowed = sources.for_queues(site, source, options.choice, has_other_target=options.into is not None)
        backup, only = (backup, only) if narrowed is None else (narrowed, None)
    planned = plan_restore(site, source.name, backup, only, skip_refused=skip_refused, options=options)
    if source.offer and (messages := planned.messages) and _occupied(planned) <= source.offer.emptied:
        planned = replace(planned, messages=replace(messages, options=replace(options, adds=True)))
    return backup, planned


def _occupied(planned: RestorePlan) -> set[QueueName]:
    """Return the queues that get messages although they have or may have some."""
    return {target.key for target in (planned.messages.targets if planned.messages else ()) if target.waiting != 0}


def _checked(source: RestoreSource, planned: RestorePlan, *, as_json: bool) -> int:
    """End `--plan`. Queues that have messages are no fault of the backup, so they lead only to a note."""
    if error := restoring.unfinished(planned, restoring.Restored()):
        raise error
    source.require_intact(planned)
    try:
        check_unoccupied(planned)
    except OperationRefused as refusal:
        click.echo(f"note: {str(refusal).removeprefix(REFUSED)}", err=as_json)
    return int(ExitCode.OK)


def _question(source: RestoreSource, planned: RestorePlan, typed: RestoreOptions) -> str:
    """Return what the operator has to agree to, or "" if the restore only does what was asked, and harms nothing."""
    if planned.overwrites:
        return "This overwrites data. Continue?"
    if planned.may_harm:
        return "This may affect running applications, as noted above. Continue?"
    if _occupied(planned) and not typed.adds and not (planned.messages and planned.messages.continues):
        return "The messages go behind those that have arrived since. Continue?"
    return f"Restore from {source.name}?" if source.asks else ""
