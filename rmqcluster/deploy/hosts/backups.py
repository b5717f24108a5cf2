"""Plans and deploys the backup service, which runs beside every member.

That is a stage of its own after the rollout. So nothing about it restarts a member or holds up the members' change, and
it can go ahead on the hosts that answer while another is down.
"""

import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace

from rmqcluster.base.commands import UP
from rmqcluster.base.config import env_file, files, table
from rmqcluster.base.config.sources import Reader
from rmqcluster.base.text import Say
from rmqcluster.cluster.core.hosts import MEMBERS_VARIABLE
from rmqcluster.deploy.backups import cluster_files, service_setup
from rmqcluster.deploy.backups.cluster_files import ClusterFiles
from rmqcluster.deploy.backups.keys import BackupKeys, parse_keys
from rmqcluster.deploy.backups.service_setup import BackupSetup
from rmqcluster.deploy.hosts import certificates, layout
from rmqcluster.deploy.hosts.backup_unit import BackupUnit
from rmqcluster.deploy.hosts.facts import FileSet, HostFacts
from rmqcluster.deploy.hosts.fleet import HostFleet, in_parallel
from rmqcluster.deploy.hosts.libraries import Libraries
from rmqcluster.deploy.hosts.project import HostsProject
from rmqcluster.deploy.hosts.wanted import WantedHosts
from rmqcluster.deploy.pki import client_trust, provided
from rmqcluster.deploy.rollout.files import setting_differences
from rmqcluster.deploy.rollout.model import RolloutPlan, Step, StepKind
from rmqcluster.destinations import registry
from rmqcluster.errors import CommandFailed, ConfigurationError, NotRunning, PlatformUnavailable

NAME = "backup service"  # in a plan; no host can have this name
KEY_FILE_BYTES_MAX = 64 * 1024
_CHANGES = {
    layout.BACKUP_KEY: "its key: changed",
    layout.BACKUP_SSH_KEY: "its key for sftp: changed",
    layout.BACKUP_CERTIFICATES: "gets the member's new certificate",
    layout.BACKUP_LAUNCHER: "gets another release or other libraries",
    layout.BACKUP_UNIT: f"{layout.BACKUP_UNIT}: changed",
}


class BackupsNotDeployed(NotRunning):
    """The members are as they are wanted, but the backup service is not."""


def saved_files(project: HostsProject, keys: BackupKeys) -> ClusterFiles:
    """Return what blank hosts need of the operator's directory. Raises ConfigurationError."""
    return cluster_files.gather(
        project.directory,
        project.directory / layout.ENV,
        keys.points,
        paths=[certificates.DIRECTORY, *layout.OPERATOR_FILES],
        settings=project.variables,  # with the edits of `scale` or `rotate`, which are saved only after consent
        path_settings=(*provided.VARIABLES, *registry.KEY_FILES),
        derived=project.directory / certificates.DIRECTORY / client_trust.FILE,
    )


def deployed_keys(fleet: HostFleet) -> Iterator[BackupKeys]:
    """Yield the keys that the service has on each host. A damaged file counts as none, so that `up` replaces it."""
    for facts in fleet.facts.values():
        with suppress(ConfigurationError):
            if content := facts.backup_files.get(layout.BACKUP_KEY):
                yield parse_keys(content.decode(errors="replace"), layout.BACKUP_KEY)


class HostBackups:
    """The service on the hosts that have answered. Making it raises ConfigurationError, and changes nothing."""

    def __init__(self, fleet: HostFleet, wanted: WantedHosts) -> None:
        self._fleet = fleet
        self._wanted = wanted
        self._archives: dict[Libraries, list[bytes] | CommandFailed] = {}
        self._downloading = threading.Lock()
        self.setup: BackupSetup | None = None  # None if the service is not wanted
        project = fleet.project
        if not service_setup.is_wanted(project.variables):
            return
        _check_settings(project.variables)
        destination = service_setup.destination_of(project.directory, project.variables)
        running = {keys.points.fingerprint for keys in deployed_keys(fleet)}
        keys, is_new = service_setup.keys_to_deploy(project.directory, running)
        self.setup = BackupSetup(project.directory, destination, keys, is_new, saved_files(project, keys))
        key_file = destination.key_file if destination else None
        key = files.read_bytes(key_file, KEY_FILE_BYTES_MAX) if key_file else b""
        # A member whose host is down stays in the list, as long as the others have it there.
        nodes = {fleet.facts[name].node for name in fleet.wanted} | {*(self._known_nodes() if fleet.failures else ())}
        self._unit = BackupUnit(
            wanted.release, project.variables, wanted.settings, sorted(nodes), keys, destination, key
        )

    def added_to(self, plan: RolloutPlan) -> RolloutPlan:
        """Return the plan with what changes for the service, as its last step."""
        lines = {name: [*self._differences(self._fleet.facts[name])] for name in self._fleet.wanted}
        due = [name for name in lines if lines[name]]
        plan = replace(plan, warnings=(*plan.warnings, *(self.setup.warnings if self.setup else ())))
        if not due:
            return plan
        differences = []
        for line in dict.fromkeys(line for name in due for line in lines[name]) if self._fleet.started else ():
            names = [name for name in due if line in lines[name]]
            differences.append(f"{NAME}{'' if len(names) == len(lines) else ' on ' + ', '.join(names)}: {line}")
        step = Step(StepKind.DEPLOY, (NAME,), f"deploy the {NAME}")
        if self.setup is None:
            step = Step(StepKind.REMOVE, (NAME,), f"remove the {NAME}; its points stay")
        effects = plan.effects if plan.steps else (*plan.effects, "No broker restarts for this.")
        return replace(plan, differences=(*plan.differences, *differences), steps=(*plan.steps, step), effects=effects)

    def new_destinations(self) -> list[str]:
        """Return the hosts whose service does not have the wanted server, login and key yet."""
        if self.setup is None or self.setup.destination is None or self.setup.destination.server is None:
            return []
        facts = {name: self._fleet.facts[name] for name in self._fleet.wanted}
        return [name for name, host in facts.items() if _access(host.backup_files) != _access(self._files_of(host))]

    def deploy(self, say: Say) -> None:
        """Deploy the wanted service where that is due. Raises BackupsNotDeployed only after trying all hosts."""
        assert self.setup is not None
        self.setup.store_keys()
        if due := self._due():
            say(f"deploying the {NAME}")
        failures = {name: failure for name, failure in in_parallel(self._deploy, due).items() if failure}
        if failures:
            heading = f"the members are as planned, but the {NAME} on {', '.join(failures)} is not:"
            raise BackupsNotDeployed("\n".join([heading, *dict.fromkeys(failures.values()), f"Then type:  {UP}"]))

    def remove(self, tell_brokers: Callable[[], object], say: Say) -> None:
        """Remove the unwanted service. Its files go last, so that an interrupted command finds something left to do."""
        if due := self._due():
            say(f"removing the {NAME}")
            self._fleet.call(due, "stop", layout.BACKUP_UNIT)
            tell_brokers()
            self._fleet.call(due, "remove_backups")

    def follow_member(self, name: str) -> None:
        """Give a running service the secrets and certificate that its member has just got, so that points go on.

        A failure is left to `deploy`, which tries again.
        """
        facts = self._fleet.facts[name]
        if self.setup is not None and facts.backup.runs and name in self._fleet.wanted:
            with suppress(CommandFailed, PlatformUnavailable):
                self._restart_if_due(name)

    def _deploy(self, name: str) -> str:
        """Deploy the service on one host. Return why that has failed, or ""."""
        assert self.setup is not None
        try:
            self._fleet.hosts[name].call("store_sealed", self.setup.sealed(), self.setup.fingerprint)
            self._restart_if_due(name)
        except (CommandFailed, PlatformUnavailable) as error:
            return str(error)
        return ""

    def _restart_if_due(self, name: str) -> None:
        host, facts = self._fleet.hosts[name], self._fleet.facts[name]
        wanted = self._files_of(facts)
        if facts.backup.runs and facts.backup_files == wanted:
            return
        libraries = self._unit.libraries(facts)
        if not host.call("has_libraries", libraries.directory.name):
            host.call("install_libraries", libraries.directory.name, self._archives_of(libraries), libraries.modules)
        if name in self.new_destinations():  # a service that works is not replaced by one that cannot
            key = wanted.get(layout.BACKUP_SSH_KEY, b"")
            settings = {row.name: value for row in registry.SETTINGS if (value := _settings_in(wanted).get(row.name))}
            host.call("try_destination", [str(self._unit.release.directory), str(libraries.directory)], settings, key)
        host.call("deploy_backups", wanted, self._unit.directory)

    def _archives_of(self, libraries: Libraries) -> list[bytes]:
        """Return the libraries' files. Hosts of one kind share one download, or its failure."""
        with self._downloading:
            if libraries not in self._archives:
                try:
                    self._archives[libraries] = libraries.archives()
                except CommandFailed as error:
                    self._archives[libraries] = error
        if isinstance(result := self._archives[libraries], CommandFailed):
            raise result
        return result

    def _due(self) -> list[str]:
        self._fleet.refresh()
        return [name for name in self._fleet.wanted if any(self._differences(self._fleet.facts[name]))]

    def _files_of(self, host: HostFacts) -> FileSet:
        return self._unit.files_of(host, self._wanted.files_of(host))

    def _differences(self, host: HostFacts) -> Iterator[str]:
        if self.setup is None:
            yield from ["is no longer wanted"] if host.backup_files else ()
            return
        if layout.BACKUP_UNIT not in host.backup_files:
            yield "is new"
            return
        if not host.backup.runs:
            yield "is not running"
        wanted = self._files_of(host)
        if host.backup_files.get(layout.BACKUP_ENV) != wanted[layout.BACKUP_ENV]:
            yield from _changed_settings(_settings_in(host.backup_files), _settings_in(wanted))
        yield from (line for name, line in _CHANGES.items() if host.backup_files.get(name) != wanted.get(name))
        if host.sealed_fingerprint != self.setup.fingerprint:
            yield "gets a new sealed copy of this directory"

    def _known_nodes(self) -> Iterator[str]:
        for facts in self._fleet.facts.values():
            yield from filter(None, _settings_in(facts.backup_files).get(MEMBERS_VARIABLE, "").split(","))


def _settings_in(service_files: FileSet) -> dict[str, str]:
    with suppress(ConfigurationError):
        return dict(env_file.parse(service_files.get(layout.BACKUP_ENV, b""), layout.BACKUP_ENV).values)
    return {}


def _changed_settings(before: dict[str, str], after: dict[str, str]) -> list[str]:
    """Return a line for each of the service's own settings that changes, and one for any others."""
    own = [row for row in table.BACKUP_SETTINGS if row.services]
    lines = []
    for row in own:
        lines += setting_differences(row.name, before.get(row.name), after.get(row.name), is_secret=not row.shown)
    return lines or ["gets the members' new settings"]


def _access(service_files: FileSet) -> list[object]:
    """Return all that decides whether a service with these files can use its destination."""
    settings = _settings_in(service_files)
    keys = (service_files.get(name) for name in (layout.BACKUP_KEY, layout.BACKUP_SSH_KEY))
    return [*keys, *(settings.get(row.name) for row in registry.SETTINGS)]


def _check_settings(variables: Mapping[str, str]) -> None:
    reader = Reader(variables, None, lenient=False)
    for row in table.BACKUP_SETTINGS:
        reader.optional(row)
    if reader.problems:
        raise ConfigurationError("\n".join(f"{layout.ENV}: {problem}" for problem in reader.problems))
