"""The part of `restore` and `standby` that brings back a cluster's directory, and deploys it on blank hosts."""

import os
import secrets
import time
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from rmqcluster.backups.model.contents import BACKUP_PARAMETER, RESTORE_PARAMETER, is_unfinished
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.restoring import new_site
from rmqcluster.backups.restoring.sources import RestoreSource
from rmqcluster.backups.storing import next_passwords
from rmqcluster.backups.storing.points.point_list import PointList
from rmqcluster.base import atomic
from rmqcluster.base.commands import STATUS, UP, Command, DemoCommand
from rmqcluster.base.config import files, table
from rmqcluster.base.config.sources import Reader
from rmqcluster.base.retry import Retry
from rmqcluster.cli import questions
from rmqcluster.cli.deployment import AnyDeployment
from rmqcluster.cli.maintain import restore_progress
from rmqcluster.cli.maintain.backup_site import destination_at, points_of, site_of
from rmqcluster.cli.maintain.wanted_backup import FoundBackup, WantedBackup
from rmqcluster.cli.named_cluster import current_target
from rmqcluster.cli.rollout import PlanOptions
from rmqcluster.cli.runner import Question, RunOptions, confirm
from rmqcluster.cli.session import deployment_of
from rmqcluster.cli.terminal import say
from rmqcluster.cluster.core.hosts import HOSTS_VARIABLE
from rmqcluster.cluster.core.points import PASSWORDS_PARAMETER
from rmqcluster.deploy.backups import sealing
from rmqcluster.deploy.backups.cluster_files import ENV, STANDBY_MARK, ClusterFiles
from rmqcluster.deploy.backups.keys import BackupKeys, ensure_keys
from rmqcluster.deploy.hosts.backups import BackupsNotDeployed
from rmqcluster.deploy.hosts.new_site import over_ssh
from rmqcluster.deploy.pki import client_trust
from rmqcluster.deploy.swarm.deploy import acts, tls, up
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.images import names as image_names
from rmqcluster.deploy.swarm.project import gitignore
from rmqcluster.deploy.swarm.project import wanted as stack_project
from rmqcluster.errors import CommandFailed, ExitCode, OperationRefused, RmqclusterError, WrongArgument
from rmqcluster.operate.targets.choice import COMPOSE, DEFAULT_STACK

POLL_SECONDS = 10.0
WATCH_SECONDS_MAX = 120.0


class _NotBlank(OperationRefused):
    """The hosts have data of the saved stack."""


class _StillRuns(OperationRefused):
    """The saved cluster makes points."""


def rebuild(found: FoundBackup, wanted: WantedBackup, run: RunOptions, *, as_standby: bool = False) -> BackupSite:
    """Write the saved directory and deploy its cluster, unless only the plan is wanted. Return that cluster.

    The user's own services wait for `start_applications`, since their messages would overtake the restored ones.
    """
    if run.as_json:
        raise WrongArgument("a restore on blank hosts has no --json. Nothing was done")
    began_at = time.monotonic()
    for line in found.source.lines:
        say(line)
    is_first_attempt = not Path(ENV).exists()
    is_newest = wanted.file is None and wanted.at is None and not as_standby
    if is_first_attempt:
        _write_directory(found, wanted, run, as_standby=as_standby)
    elif is_newest:
        _check_directory_fits(found)
    deployment = deployment_of(current_target())
    site = site_of(deployment)
    if run.only_plan:
        return site
    _deploy(deployment, run, is_first_attempt, partial(_watch, deployment, found, wanted.address, began_at))
    if not is_first_attempt and has_ended(site):
        return site
    # A host may not have told of its volumes. Over ssh, `up` refuses the saved cluster's hosts.
    if Path(COMPOSE).exists() and site.contents().cluster_id == found.source.backup.manifest.cluster_id:
        raise _not_blank("the saved cluster has started with its own data", f"See:  {STATUS}")
    if found.points is not None:
        _list_again(deployment, found, wanted.address)
    if is_newest and not is_first_attempt:
        _check_no_other_is_begun(site, found.source)
    return site


def has_ended(site: BackupSite) -> bool:
    """Tell whether an earlier attempt has restored everything. The newest point may then be this cluster's own."""
    running = site.contents()
    return bool(running.parameter(BACKUP_PARAMETER).get("continues")) and not is_unfinished(running)


def start_applications(directory: Path, doing: str, run: RunOptions) -> int:
    """Deploy the user's own services, which a mark in the directory has held back. Return the exit code."""
    is_stack = (directory / COMPOSE).exists()
    if not (names := stack_project.find(directory, os.environ).application_services if is_stack else []):
        return int(ExitCode.OK)
    say(f"{doing} {', '.join(names)}; if that fails, go on with:  {UP}")
    return deployment_of(current_target()).up(PlanOptions(yes=run.yes), {})


def saved_directory(source: RestoreSource, keys: BackupKeys | None) -> ClusterFiles | None:
    """Return the backup's directory with the passwords that were valid, or None if it has none that can be opened."""
    if not (source.backup.directory and keys and (saved := sealing.unseal(source.backup.directory, keys))):
        return None
    contents = source.backup.contents
    return saved.with_settings(
        next_passwords.in_effect(saved, contents.parameter(PASSWORDS_PARAMETER), contents.rows("users"), keys)
    )


def _check_directory_fits(found: FoundBackup) -> None:
    """Refuse a later point whose passwords, certificates or settings may differ from those that were written here."""
    written_from, checksum = restore_progress.begun_from()
    saved = saved_directory(found.source, found.keys)
    is_same_point = written_from == found.source.backup.manifest.at.isoformat(timespec="seconds")
    if not is_same_point and (saved is None or saved.checksum != checksum):
        raise _has_newer_point(found.source, "this directory is from an earlier one with other files", written_from)


def _check_no_other_is_begun(site: BackupSite, source: RestoreSource) -> None:
    begun_from = site.contents().parameter(RESTORE_PARAMETER).get("at")
    if begun_from not in (None, int(source.backup.manifest.at.timestamp())):
        time = datetime.fromtimestamp(begun_from, UTC).isoformat()
        raise _has_newer_point(source, "an earlier one is half restored", time)


def _has_newer_point(source: RestoreSource, finding: str, earlier_time: str) -> OperationRefused:
    return OperationRefused(
        f"nothing more is restored: the newest is {source.name}, but {finding}. To get the newest, type "
        f"{Command('clean')} here, and restore again in an empty directory. To go on with the earlier one, and do "
        f"without all that was saved later, add:  --at {earlier_time}"
    )


def _write_directory(found: FoundBackup, wanted: WantedBackup, run: RunOptions, *, as_standby: bool) -> None:
    """Say what will happen and, unless only that is wanted, write the saved files here. It replaces none."""
    source, keys, address = found.source, found.keys, wanted.address
    saved = saved_directory(source, keys)
    if keys is None or saved is None or not (new_site.is_over_ssh(saved) or COMPOSE in saved.files):
        raise OperationRefused(
            f"refused, nothing was changed: no cluster is here, and {source.name} has no directory of a stack or of "
            f"hosts. Start a cluster, with {Command('init')} or {DemoCommand('up')} and restore into that"
        )
    checksum = saved.checksum
    saved = new_site.in_role(_for_these_hosts(saved, wanted.hosts), os.environ, is_standby=as_standby)
    if address and (destination := destination_at(address)).server:
        key = files.read_bytes(destination.key_file) if destination.key_file else b""
        saved = new_site.with_destination(saved, type(destination), address, os.environ, key)
    if conflicts := saved.conflicts(Path()):
        raise OperationRefused(f"refused, nothing was changed: {conflicts[0]} is in the way. Use an empty directory")
    place = saved.settings.get(HOSTS_VARIABLE) or f"this Swarm, as stack {saved.settings.get('STACK', DEFAULT_STACK)}"
    say(f"No cluster is here. The saved directory goes into {Path.cwd()}, and is deployed on {place}.")
    if as_standby:
        say("It follows the saved cluster's points, and admits no application until it is promoted.")
    else:
        say("It replaces the saved cluster: it starts its shovels and federation links, and goes on with its points.")
    if run.only_plan:
        return
    questions.name_cluster(lambda: f"a new one on {place}")
    confirm(
        Question("Deploy the standby there?" if as_standby else "Deploy the saved cluster there, and restore it?"), run
    )
    if ensure_keys(Path(), keys)[0].points != keys.points:
        raise OperationRefused("refused, nothing was changed: another key of backups is here. Use an empty directory")
    restore_progress.begin(source.backup.manifest.at, checksum)
    if as_standby:
        atomic.write_file(Path(STANDBY_MARK), b"")
    saved.write(Path())
    for line in gitignore.protect(Path(), {}):
        say(line)


def _for_these_hosts(saved: ClusterFiles, hosts: str | None) -> ClusterFiles:
    if new_site.is_over_ssh(saved):
        return over_ssh(saved, hosts, secrets.token_urlsafe())
    if hosts is not None:
        raise WrongArgument("the saved cluster is a stack, so it takes no --hosts. Type this on a manager of a Swarm")
    with closing(Engine(os.environ)) as engine:
        if engine.services(stack := saved.settings.get("STACK", DEFAULT_STACK)):
            raise OperationRefused(
                f"refused, nothing was changed: stack {stack} is deployed on this Swarm, and would get its messages "
                "twice. To restore into it, type this in its own directory"
            )
        return new_site.on_swarm(saved, {name for node in engine.nodes() for name in (node.name, node.id)})


def _deploy(deployment: AnyDeployment, run: RunOptions, is_first_attempt: bool, watch: Callable[[], None]) -> None:
    """Build the cluster of this directory, `watch` for the saved one, and start it.

    A later attempt keeps the images: a new build may give them other ids than those that the other hosts have loaded.
    """
    try:
        if Path(COMPOSE).exists():
            _write_client_trust()
            if (is_first_attempt or _lacks_images()) and deployment.build():
                raise CommandFailed("the images were not built")
            _check_no_volumes()
        watch()
        code = deployment.up(PlanOptions(yes=run.yes, offers_correction=True), {})
    except BackupsNotDeployed as error:
        say(f"warning: {error}\nThe restore goes on.", err=True)
        return
    except (_NotBlank, _StillRuns):
        raise
    except RmqclusterError as error:
        error.args = (f"{error}\nNothing is restored yet. Once that is corrected, type the same command again",)
        raise
    if code:
        say("warning: the new cluster is not healthy; the restore goes on as far as it can", err=True)


def _write_client_trust() -> None:
    """Write the one file that `compose.yml` may name although it is not saved, since it has this host's CAs."""
    project = stack_project.find(Path(), os.environ)
    if (ca := tls.ca_file(project)).exists():
        client_trust.write(ca, tls.directory(project))


def _check_no_volumes() -> None:
    """Refuse a stack that is only down. Searching the hosts takes an image, so this has to wait for the build."""
    project = stack_project.find(Path(), os.environ)
    with closing(Engine(os.environ)) as engine:
        if engine.services(project.stack):  # An earlier attempt has deployed them.
            return
        if hosts := acts.hosts_with_volumes(engine, project.stack, up.broker_image(project, engine)):
            advice = f"To start it with that data, type:  {UP}"
            raise _not_blank(f"stack {project.stack} still has volumes on {', '.join(hosts)}", advice)


def _not_blank(finding: str, advice: str) -> OperationRefused:
    """Return the refusal, and make this an ordinary directory, from which a restore adds no message unasked."""
    restore_progress.end()
    return _NotBlank(
        f"nothing is restored: {finding}, which may be newer than the backup. This is now its directory. {advice}  "
        f"To delete that data instead, type {Command('clean')} here, and restore again in an empty directory"
    )


def _watch(deployment: AnyDeployment, found: FoundBackup, address: str | None, began_at: float) -> None:
    """Wait until the saved cluster would have made its next point. Raises OperationRefused if it has."""
    if found.points is None:
        return
    every_seconds = Reader({}, Path(ENV), lenient=True).value(table.BACKUP_EVERY)
    if seconds := _seconds_to_watch(found.points.points[-1].at, every_seconds, time.monotonic() - began_at):
        say(f"watching for {seconds:.0f} s whether the saved cluster still makes points")
    Retry(seconds, POLL_SECONDS).until(partial(_list_again, deployment, found, address))


def _seconds_to_watch(last_point_at: datetime, every_seconds: float, watched_seconds: float) -> float:
    """Return how much longer a cluster that still runs may take for its next point."""
    needed_seconds = min(1.5 * every_seconds, WATCH_SECONDS_MAX)
    is_long_silent = (datetime.now(UTC) - last_point_at).total_seconds() > 5 * every_seconds
    return 0.0 if is_long_silent else max(0.0, needed_seconds - watched_seconds)


def _list_again(deployment: AnyDeployment, found: FoundBackup, address: str | None) -> None:
    assert found.points is not None
    with points_of(deployment, found.keys, address) as later:
        _check_source_is_lost(found.points, later)


def _lacks_images() -> bool:
    with closing(Engine(os.environ)) as engine:
        _, missing = image_names.of_project(stack_project.find(Path(), os.environ), engine.image)
    return bool(missing)


def _check_source_is_lost(before: PointList, after: PointList) -> None:
    """Raise OperationRefused if the saved cluster has made a point between these two listings."""
    last, newest = before.points[-1].summary, after.points[-1].summary
    if newest.number > last.number and newest.cluster_id == last.cluster_id:
        raise _StillRuns(
            f"the saved cluster still runs: it has just made {after.points[-1].label}. Nothing is restored, because "
            f"its applications, tasks and shovels would run twice. Stop it, and type this again. To only try the "
            f"backup, add --rehearse; {Command('clean')} here removes what may have been deployed"
        )
