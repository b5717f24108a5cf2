"""`restore --rehearse`, which proves a backup in a throw-away broker."""

from contextlib import nullcontext
from dataclasses import asdict

import click

from rmqcluster.backups.model.message_choice import QueueChoice
from rmqcluster.backups.restoring import rehearsing, restore_mark
from rmqcluster.backups.restoring.message_restoring import RestoreOptions
from rmqcluster.cli.deployment import AnyDeployment
from rmqcluster.cli.maintain.backup_site import site_of
from rmqcluster.cli.maintain.wanted_backup import WantedBackup
from rmqcluster.cli.terminal import echo_json, waiting_for, warn
from rmqcluster.errors import ExitCode


def run_rehearsal(deployment: AnyDeployment, wanted: WantedBackup, choice: QueueChoice, *, as_json: bool) -> int:
    """Rehearse the restore of a backup, and print the result. The exit code is DEGRADED unless all has arrived."""
    with wanted.opened(deployment, None, RestoreOptions()) as found:
        source = found.source
        for line in source.lines:
            click.echo(line, err=as_json)
        is_own_point = found.points is not None and found.has_own_key
        kept = restore_mark.rehearsed(site_of(deployment), source.backup, warn) if is_own_point else nullcontext()
        with kept, waiting_for("the rehearsal", warn) as say:
            result = rehearsing.rehearse(deployment.target.ask_apart, source.backup, choice, say)
    for fault in result.faults:
        warn(f"rmqcluster: {fault}")
    if as_json:
        echo_json({"outcome": "incomplete" if result.faults else "done", **source.fields, **asdict(result)})
    else:
        verdict = "does not restore in full" if result.faults else "restores"
        click.echo(f"{result.summary()}\n{source.name} {verdict} on RabbitMQ {result.rabbitmq}; no cluster was changed")
    return int(ExitCode.DEGRADED if result.faults else ExitCode.OK)
