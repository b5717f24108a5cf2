"""The part of `standby` that deploys a saved cluster as a closed one, and stops or starts the user's own services."""

import os
from contextlib import closing
from pathlib import Path

from rmqcluster.backups.deciding.choosing import refusal
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.restoring import point_choice
from rmqcluster.backups.sites import gate
from rmqcluster.base import atomic
from rmqcluster.base.commands import STATUS, Command
from rmqcluster.base.config import table
from rmqcluster.base.hosting import Hosting
from rmqcluster.cli.deployment import AnyDeployment
from rmqcluster.cli.maintain import lost_site, restore_progress
from rmqcluster.cli.maintain.backup_site import destination_at, keys_of, points_of, site_of
from rmqcluster.cli.maintain.wanted_backup import FoundBackup, WantedBackup
from rmqcluster.cli.runner import RunOptions
from rmqcluster.cli.terminal import say
from rmqcluster.cluster.core.sites import SiteRole
from rmqcluster.cluster.core.versions import MESSAGE_BACKUPS
from rmqcluster.deploy.backups.cluster_files import STANDBY_MARK
from rmqcluster.deploy.backups.keys import KEY_FILE, find_keys
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.project import wanted as stack_project
from rmqcluster.errors import CommandFailed, ExitCode
from rmqcluster.operate.targets.choice import COMPOSE


def build(deployment: AnyDeployment, wanted: WantedBackup, run: RunOptions) -> int:
    """Deploy the cluster whose points are at the wanted address as its standby, and return the exit code."""
    is_demo = deployment.target.hosting is Hosting.DEMO
    is_continued = (
        restore_progress.is_blank(deployment) and Path(STANDBY_MARK).exists() == restore_progress.MARK.exists()
    )
    if not (is_demo or is_continued):
        raise refusal(
            f"a cluster is here already. Use an empty directory or, if it was replaced:  {Command('standby')}"
        )
    keys = keys_of(deployment, wanted.key_file) or find_keys(Path())
    with points_of(deployment, keys, wanted.address) as points:
        found = FoundBackup(point_choice.for_rehearsal(points, None), keys, False)
        if not MESSAGE_BACKUPS.works_on(found.source.backup.manifest.rabbitmq):
            raise refusal("those points have no messages, since their RabbitMQ is not 4.2 to 4.4. See docs/versions.md")
        site = (
            _demo(deployment, found, wanted, run) if is_demo else lost_site.rebuild(found, wanted, run, as_standby=True)
        )
    if run.only_plan:
        return int(ExitCode.OK)
    if gate.state_of(site).role != SiteRole.STANDBY:
        raise CommandFailed(f"this cluster is no standby, and admits applications. Remove it:  {Command('clean')}")
    if not is_demo:
        restore_progress.end()
    say(f"done: this site is the standby. See how far behind it is:  {STATUS}")
    return int(ExitCode.OK)


def _demo(deployment: AnyDeployment, found: FoundBackup, wanted: WantedBackup, run: RunOptions) -> BackupSite:
    saved = lost_site.saved_directory(found.source, found.keys)
    if saved is None or found.keys is None or wanted.hosts:
        raise refusal(f"a demo takes no --hosts, and needs the other demo's {KEY_FILE}")
    saved = saved.with_settings({table.BACKUP_TO.name: str(destination_at(str(wanted.address)))})
    deployment.found_standby(found.source.backup, saved, found.keys, run)
    return site_of(deployment)


def hold_back_applications(deployment: AnyDeployment, run: RunOptions, *, is_held: bool) -> int:
    """Note in the cluster's directory whether it is a standby's, and deploy or remove the user's services to match."""
    directory = deployment.key_directory()
    if directory is None or deployment.target.hosting is Hosting.DEMO:
        return int(ExitCode.OK)
    if not is_held:
        (directory / STANDBY_MARK).unlink(missing_ok=True)
        return lost_site.start_applications(directory, "Starting", run)
    atomic.write_file(directory / STANDBY_MARK, b"")
    if (directory / COMPOSE).exists():
        _remove_applications(stack_project.find(directory, os.environ))
    return int(ExitCode.OK)


def _remove_applications(project: stack_project.Project) -> None:
    """Remove the user's own services. `up` never does, since the mark may be outdated in a copy of the directory."""
    with closing(Engine(os.environ)) as engine:
        for name, service in engine.services(project.stack).items():
            if name in project.application_services:
                say(f"removing {name} until this site is promoted; its volumes stay")
                engine.remove_service(service.id)
