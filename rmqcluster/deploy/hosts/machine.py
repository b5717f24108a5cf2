"""What an agent can do on its host. Each public method of `Machine` is a request, and may be repeated safely.

Files are replaced one by one, each atomically, and only while their service is stopped, except by `update_files`.
`identity` stands for the settings that say what a member is called, and where its data and its RabbitMQ are.
"""

import fcntl
import json
import os
import platform
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from datetime import UTC, datetime
from importlib import import_module
from pathlib import Path
from typing import Any

from rmqcluster.base.atomic import delete, write_file
from rmqcluster.base.config import env_file, table
from rmqcluster.base.config.certificates import expiry
from rmqcluster.base.config.keyring import COOKIE_FILE, KEYRING_FILE
from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Settings, TlsSettings
from rmqcluster.base.process.privileges import BROKER_USER
from rmqcluster.base.retry import Retry
from rmqcluster.broker.node import move_mark
from rmqcluster.broker.node.files import DataVolume
from rmqcluster.broker.node.unclean_stop import UncleanMark
from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.disk import Disk
from rmqcluster.deploy.hosts import aliases, layout
from rmqcluster.deploy.hosts.backup_requests import BackupRequests
from rmqcluster.deploy.hosts.data_move import DataMove, TransferProcess
from rmqcluster.deploy.hosts.facts import FileSet, HostPython, digest, identity_in
from rmqcluster.deploy.hosts.layout import ManagedFile
from rmqcluster.deploy.hosts.network import NetworkRequests, alias_files, prefers_hosts_file
from rmqcluster.deploy.hosts.systemd import Systemd
from rmqcluster.deploy.relocation import handover
from rmqcluster.deploy.relocation.copies import Role
from rmqcluster.deploy.relocation.data_directory import MARK
from rmqcluster.deploy.relocation.transfer import MoveProgress, MoveRequest
from rmqcluster.deploy.relocation.volumes import BrokerData
from rmqcluster.errors import ConfigurationError, NotRunning

REDIS_START_SECONDS = 30.0
POLL_SECONDS = 0.1
COPY_SECONDS = 10.0  # of one request


class Machine(NetworkRequests, BackupRequests):
    """The host on which this process runs. `resources` holds its lock and its temporary files."""

    def __init__(self, resources: ExitStack, systemd: Systemd, root: Path = Path("/")) -> None:
        super().__init__(systemd, root)
        self._resources = resources
        self._copying: Iterator[int] | None = None
        self._transfer: TransferProcess | None = None

    def ping(self) -> None:
        """Do nothing. Any request keeps the agent alive."""

    def lock(self) -> bool:
        """Take the lock that allows changes, until the agent ends. Return False if another agent has it."""
        path = self._path(layout.LOCK)
        path.touch(0o600)
        try:
            fcntl.flock(self._resources.enter_context(path.open("rb")), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def facts(self, identity: Mapping[str, str]) -> dict[str, Any]:
        """Return the fields of `HostFacts`."""
        if not self._systemd.is_present():
            raise ConfigurationError("it does not run systemd, which `up` needs. Use another host")
        settings = self._settings(identity)
        needs = []
        version = None
        is_moving = False
        try:
            version = find_scripts({}, settings.rabbitmq_dir).version
            move = self._move_to(identity)
            is_moving = move.is_due
        except ConfigurationError as error:
            needs.append(str(error))
        present = replace(settings, paths=move.present.paths) if is_moving else settings
        data = handover.copy_here(BrokerData(present))
        disk = Disk(has_data=False) if data.role is Role.ARRIVING else DataVolume(present).read()
        own_name = self._own_name(identity)
        files = self._read(layout.MEMBER_FILES)
        units = (layout.UNIT, layout.PACKAGE_UNIT, layout.REDIS_UNIT, layout.BACKUP_UNIT)
        member, package_broker, redis, backup = self._systemd.states(*units)
        return {
            "node": settings.node,
            "python": sys.executable,
            "interpreter": _interpreter(),
            "needs": needs,
            "installed_version": version,
            "disk_version": disk.marker.version if disk.marker else None,
            "has_data": disk.has_data,
            "other_nodes": disk.others,
            "files": files,
            "settings": self._member_settings(files),
            "has_expired_certificate": self._has_expired_certificate(),
            "member": member,
            "package_broker": package_broker,
            "redis": redis,
            "redis_server": self._redis_server(),
            "redis_files": self._read(layout.REDIS_FILES),
            "redis_host": (self._content(layout.REDIS_HOST_FILE) or b"").decode(errors="replace").strip(),
            "backup": backup,
            "backup_files": self._read(layout.BACKUP_FILES),
            "sealed_fingerprint": (self._content(layout.SEALED_FINGERPRINT) or b"").decode(errors="replace"),
            "cluster": self._record(layout.CLUSTER_RECORD),
            "start": self._record(layout.START_RECORD),
            "is_moving": is_moving,
            "own_name": "" if own_name == settings.host else own_name,
            "data": data,
            "aliases": aliases.read(self._path(layout.ALIAS_FILES[layout.ALIASES].path)),
        }

    def data_obstacles(self, identity: Mapping[str, str]) -> list[str]:
        """Return why the broker could not use the wanted directory for its data."""
        return list(self._move_to(identity).obstacles())

    def copy_ahead(self, identity: Mapping[str, str]) -> int:
        """Copy some of the running member's data to the wanted directory, and return how many bytes are left."""
        self._copying = self._copying or self._move_to(identity).copy(is_stopped=False)
        ends_at = time.monotonic() + COPY_SECONDS
        for left_bytes in self._copying:
            if left_bytes and time.monotonic() >= ends_at:
                return left_bytes
        self._copying = None
        return 0

    def start_transfer(self, identity: Mapping[str, str], fields: Mapping[str, Any], key: bytes) -> None:
        """Start the job for a `MoveRequest` with these fields, on the member's present data. `key` may be empty."""
        self.end_transfer()
        move = self._move_to(identity)
        request = MoveRequest(**fields)
        if key:
            move.create_directory()
            key_file = Path(self.scratch_directory(), "transfer.pem")
            write_file(key_file, key, 0o640, (-1, self._group_of(BROKER_USER)))
            request = replace(request, key_file=str(key_file))
        self._transfer = self._resources.enter_context(TransferProcess(move.present, move.owner, request))

    def transfer_progress(self) -> MoveProgress:
        return self._transfer.progress() if self._transfer else MoveProgress(1, "the connection to it was lost")

    def end_transfer(self) -> None:
        if self._transfer:
            self._transfer.close()
            self._transfer = None

    def takes_aliases(self) -> bool:
        """Tell whether a line in the hosts file can decide what a name means here."""
        nsswitch = (self._content(layout.NSSWITCH) or b"").decode(errors="replace")
        return prefers_hosts_file(nsswitch) and os.access(self._path(layout.HOSTS_FILE), os.W_OK)

    def set_aliases(self, addresses: Mapping[str, Sequence[str]]) -> None:
        """Give the names of moved members these addresses, also after a reboot, and drop all other aliases."""
        files = alias_files(addresses, sys.executable)
        if not files and not self._read(layout.ALIAS_FILES):
            return
        aliases_file = layout.ALIAS_FILES[layout.ALIASES].path
        self._write(aliases_file, files.get(layout.ALIASES), 0o644)
        aliases.apply(self._path(aliases_file), self._path(layout.HOSTS_FILE))
        units = (layout.ALIAS_WATCH, layout.ALIAS_UNIT)
        for unit in () if files else units:
            self.stop(unit)
        self._replace(layout.ALIAS_FILES, files, -1)
        for unit in units if files else ():
            self._systemd.start(unit)

    def remove_copies(self, identity: Mapping[str, str]) -> None:
        """Delete what moves of the member's data have left in other directories."""
        present = self._move_to(identity).source
        for copy in present.copies():
            copy.remove()
        present.unmark()

    def journal(self, unit: str, count: int | None, since: int = 0, cursor: str = "") -> list[dict[str, Any]]:
        return self._systemd.journal(unit, count, since, cursor)

    def scratch_directory(self) -> str:
        """Make a directory that the broker's user can read, and that is removed when the agent ends."""
        directory = self._resources.enter_context(
            tempfile.TemporaryDirectory(prefix="rmqcluster-up-", dir=self._root / "run")
        )
        shutil.chown(directory, group=self._group_of(BROKER_USER))
        Path(directory).chmod(0o750)
        return directory

    def put(self, directory: str, files: FileSet) -> None:
        """Write files into a scratch directory. A member's files get their usual modes, and others are only root's."""
        for name, content in files.items():
            mode = layout.MEMBER_FILES[name].mode if name in layout.MEMBER_FILES else 0o600
            write_file(Path(directory, name), content, mode, (-1, self._group_of(BROKER_USER)))

    def store(self, cluster: Mapping[str, Any]) -> None:
        """Replace this host's copy of the `ClusterRecord`."""
        self._write(layout.CLUSTER_RECORD, json.dumps(cluster).encode())

    def keep_previous(self) -> None:
        """Copy the member's present files to where `roll_back` finds them."""
        for name, file in layout.MEMBER_FILES.items():
            self._write(layout.PREVIOUS / name, self._content(file.path))
        self._write(layout.PREVIOUS / layout.START_RECORD.name, self._content(layout.START_RECORD))

    def deploy(self, files: FileSet, revision: str, identity: Mapping[str, str]) -> None:
        """Start or restart the member with these files."""
        settings = self._settings(identity)
        import_module("rmqcluster.supervisor.run.member")  # writes its byte code, which the service may not do
        self._systemd.mask(layout.PACKAGE_UNIT)
        if self._content(layout.MEMBER_FILES[layout.ENV].path) is None:
            # The cookie is the package's own, or that of a member which was removed.
            for name in (COOKIE_FILE, KEYRING_FILE):
                (settings.paths.home / name).unlink(missing_ok=True)
            self._move_to(identity).create_directory()
        digests = {name: digest(content) for name, content in files.items()}
        version = find_scripts({}, settings.rabbitmq_dir).version
        self._restart(files, {"revision": revision, "digests": digests, "version": version})

    def update_files(self, files: FileSet) -> None:
        """Replace these of the member's files while it runs."""
        self._replace({name: layout.MEMBER_FILES[name] for name in files}, files, self._group_of(BROKER_USER))
        record = self._record(layout.START_RECORD)
        if record.get("digests"):
            record["digests"] |= {name: digest(content) for name, content in files.items()}
            self._write(layout.START_RECORD, json.dumps(record).encode())

    def restart(self, revision: str) -> None:
        """Restart the member with the files that it has."""
        self._restart(None, self._record(layout.START_RECORD) | {"revision": revision})

    def roll_back(self, revision: str) -> None:
        """Restart the member with its previous files."""
        files = self._read({name: ManagedFile(layout.PREVIOUS / name) for name in layout.MEMBER_FILES})
        if layout.ENV not in files:
            raise ConfigurationError(f"the files in {layout.PREVIOUS} are gone. Undo the edit, and deploy it again")
        self._restart(files, self._record(layout.PREVIOUS / layout.START_RECORD.name) | {"revision": revision})

    def was_killed(self, identity: Mapping[str, str]) -> bool:
        """Tell whether the stopped member's broker did not finish its shutdown."""
        settings = self._move_to(identity).present
        return UncleanMark(settings.paths.mnesia_base, settings.node).is_set()

    def remove_member(self) -> None:
        """Stop the member and delete its files. Its data stays, with the record of the cluster that it belongs to."""
        self.remove_backups()
        self.stop(layout.UNIT)
        self.set_aliases({})
        self._write(layout.START_RECORD, None)
        self._replace(layout.MEMBER_FILES, {}, -1)
        shutil.rmtree(self._path(layout.PREVIOUS), ignore_errors=True)

    def deploy_redis(self, files: FileSet, user: str, port: int) -> None:
        """Start or restart Redis with these files, and wait until it listens."""
        self._systemd.stop(layout.REDIS_UNIT)
        self._replace(layout.REDIS_FILES, files, self._group_of(user))
        self._systemd.start(layout.REDIS_UNIT)
        if not Retry(REDIS_START_SECONDS, POLL_SECONDS).until(lambda: self.reaches("127.0.0.1", [port])):
            log = "\n".join(entry["text"] for entry in self.journal(layout.REDIS_UNIT, 10))
            raise NotRunning(f"Redis does not start. Correct what its log names:\n{log}")

    def remove_redis(self) -> None:
        """Stop Redis, and delete its files and its data, which would be out of date if it came back."""
        self.stop(layout.REDIS_UNIT)
        shutil.rmtree(self._path(layout.REDIS_DATA), ignore_errors=True)
        self._replace(layout.REDIS_FILES, {}, -1)

    def point_to_redis(self, host: str) -> None:
        self._write(layout.REDIS_HOST_FILE, f"{host}\n".encode(), 0o644)

    def prune_releases(self, current: str) -> None:
        """Delete the copies of rmqcluster and of libraries, except `current` and those that a launcher names."""
        launchers = [layout.MEMBER_FILES[layout.LAUNCHER].path, layout.PREVIOUS / layout.LAUNCHER]
        launchers.append(layout.BACKUP_FILES[layout.BACKUP_LAUNCHER].path)
        in_use = b"".join(self._content(path) or b"" for path in launchers)
        for release in list(self._path(layout.RELEASES).glob("[!.]*")):
            if release.name != current and release.name.encode() not in in_use:
                # Move it first, so that a half-deleted release is never taken for a whole one.
                with tempfile.TemporaryDirectory(prefix=".", dir=release.parent) as trash:
                    release.rename(Path(trash, "release"))

    def belongings(self, identity: Mapping[str, str]) -> list[str]:
        """Return the paths that `remove_belongings` and `remove_rmqcluster` delete."""
        paths = [*self._belongings(identity), self._path(layout.CLUSTER_RECORD), self._path(layout.RELEASES)]
        return [str(path) for path in paths if path.exists()]

    def remove_belongings(self, identity: Mapping[str, str]) -> None:
        """Delete the data, files and units of the stopped member, Redis and backup service."""
        self.set_aliases({})
        for path in self._belongings(identity):
            delete(path)
        self._systemd.reload()

    def remove_rmqcluster(self) -> None:
        """Delete the cluster's record and all releases, also the one that this agent runs."""
        for path in (layout.CLUSTER_RECORD, layout.RELEASES):
            delete(self._path(path))
        issued = layout.MEMBER_FILES[layout.CA].path.parent
        for directory in (layout.LOCAL_POINTS.parent, issued, layout.REDIS_HOME, layout.HOME):
            with suppress(OSError):  # the operator's own files stay
                self._path(directory).rmdir()

    def _belongings(self, identity: Mapping[str, str]) -> list[Path]:
        """Return the paths in the order of their removal: the data before the settings that say where it is."""
        move = self._move_to(identity)
        directories = [*move.source.copies(), move.source]
        data = [path for directory in directories for path in (*directory.entries(), directory.base / MARK)]
        data.append(move.source.base / move_mark.FILE_NAME)
        cookies = [move.present.paths.home / name for name in (COOKIE_FILE, KEYRING_FILE)]
        records = (layout.REDIS_DATA, layout.PREVIOUS, layout.START_RECORD, layout.REDIS_HOST_FILE)
        file_sets = (layout.ALIAS_FILES, layout.REDIS_FILES, layout.MEMBER_FILES)
        managed = (file.path for files in file_sets for file in files.values())
        of_backups = (
            layout.LOCAL_POINTS,
            layout.ARRIVING_POINTS,
            layout.BACKUP_HOME,
            layout.UNITS / layout.BACKUP_UNIT,
        )
        return [*data, *cookies, *map(self._path, (*of_backups, *records, *managed))]

    def _move_to(self, identity: Mapping[str, str]) -> DataMove:
        """Return the way from the settings on this host, if it has any, to those with this identity."""
        env = self._content(layout.HOME / layout.ENV)
        present = identity if env is None else identity_in(self._member_settings({layout.ENV: env}))
        owner = (self._user_id(BROKER_USER), self._group_of(BROKER_USER))
        return DataMove(self._settings(present), self._settings(identity), owner)

    def _restart(self, files: FileSet | None, record: Mapping[str, Any]) -> None:
        self._systemd.stop(layout.UNIT)
        if files is not None:
            self._move_to(identity_in(self._member_settings(files))).complete()
            self._replace(layout.MEMBER_FILES, files, self._group_of(BROKER_USER))
        self._write(layout.START_RECORD, json.dumps(record).encode())
        self._systemd.start(layout.UNIT)

    def _settings(self, identity: Mapping[str, str]) -> Settings:
        return load(identity, None, role="client")

    def _own_name(self, identity: Mapping[str, str]) -> str:
        """Return the host part that the member's name would have, had the member not moved here."""
        prefix = identity.get(table.NODENAME.name, "").partition("@")[0]
        return self._settings({**identity, table.NODENAME.name: prefix}).host

    def _member_settings(self, files: FileSet) -> dict[str, str]:
        values = env_file.parse(files.get(layout.ENV, b""), str(layout.HOME / layout.ENV)).values
        return {name: value for name, value in values.items() if value}

    def _has_expired_certificate(self) -> bool:
        ca = self._path(layout.MEMBER_FILES[layout.CA].path)
        certificate = self._path(layout.MEMBER_FILES[layout.CERTIFICATE].path)
        now = datetime.now(UTC).timestamp()
        return any(end is not None and end < now for end in expiry(TlsSettings(ca=ca, cert=certificate)))

    def _redis_server(self) -> list[str]:
        for user in ("redis", "valkey"):
            with suppress(ConfigurationError):
                self._group_of(user)
                if program := shutil.which(f"{user}-server", path=layout.SYSTEM_PATH):
                    return [program, user]
        return []


def _interpreter() -> HostPython:
    library, version = platform.libc_ver()
    glibc_minor = int(version.split(".")[1]) if library == "glibc" else 0
    return HostPython(f"{sys.version_info.major}.{sys.version_info.minor}", platform.machine(), glibc_minor)
