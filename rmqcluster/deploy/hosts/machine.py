"""What an agent can do on its host. Each public method of `Machine` is a request, and may be repeated safely.

Files are replaced one by one, each atomically, and only while their service is stopped. `identity` stands for the
settings that say what a member is called, and where its data and its RabbitMQ are.
"""

import fcntl
import json
import pwd
import shutil
import socket
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from importlib import import_module
from pathlib import Path, PurePosixPath
from typing import Any

from rmqcluster.base.atomic import write_file
from rmqcluster.base.config import env_file
from rmqcluster.base.config.certificates import expiry
from rmqcluster.base.config.keyring import COOKIE_FILE, KEYRING_FILE
from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Settings, TlsSettings
from rmqcluster.base.process.privileges import BROKER_USER
from rmqcluster.base.retry import Retry
from rmqcluster.base.strict_json import parse_json
from rmqcluster.broker.node.files import DataVolume
from rmqcluster.broker.node.unclean_stop import UncleanMark
from rmqcluster.broker.version import find_scripts
from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.hosts.facts import FileSet, digest
from rmqcluster.deploy.hosts.layout import ManagedFile
from rmqcluster.deploy.hosts.systemd import Systemd
from rmqcluster.errors import ConfigurationError, NotRunning

CONNECT_SECONDS = 3.0
REDIS_START_SECONDS = 30.0
POLL_SECONDS = 0.1


class Machine:
    """The host on which this process runs. `resources` holds its lock and its temporary files."""

    def __init__(self, resources: ExitStack, systemd: Systemd, root: Path = Path("/")) -> None:
        self._resources = resources
        self._systemd = systemd
        self._root = root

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
        try:
            version = find_scripts({}, settings.rabbitmq_dir).version
            self._group_of(BROKER_USER)
        except ConfigurationError as error:
            needs.append(str(error))
        disk = DataVolume(settings).read()
        files = self._read(layout.MEMBER_FILES)
        member, package_broker, redis = self._systemd.states(layout.UNIT, layout.PACKAGE_UNIT, layout.REDIS_UNIT)
        return {
            "node": settings.node,
            "python": sys.executable,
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
            "cluster": self._record(layout.CLUSTER_RECORD),
            "start": self._record(layout.START_RECORD),
        }

    def unresolved(self, names: Sequence[str]) -> list[str]:
        """Return those of these host names that have no address here."""
        failed = []
        for name in names:
            try:
                socket.getaddrinfo(name, None)
            except OSError:
                failed.append(name)
        return failed

    def reaches(self, host: str, ports: Sequence[int]) -> bool:
        """Tell whether one of a host's ports accepts a connection from here."""
        for port in ports:
            with suppress(OSError), socket.create_connection((host, port), CONNECT_SECONDS):
                return True
        return False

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
        digests = {name: digest(content) for name, content in files.items()}
        version = find_scripts({}, settings.rabbitmq_dir).version
        self._restart(files, {"revision": revision, "digests": digests, "version": version})

    def restart(self, revision: str) -> None:
        """Restart the member with the files that it has."""
        self._restart(None, self._record(layout.START_RECORD) | {"revision": revision})

    def roll_back(self, revision: str) -> None:
        """Restart the member with its previous files."""
        files = self._read({name: ManagedFile(layout.PREVIOUS / name) for name in layout.MEMBER_FILES})
        if layout.ENV not in files:
            raise ConfigurationError(f"the files in {layout.PREVIOUS} are gone. Undo the edit, and deploy it again")
        self._restart(files, self._record(layout.PREVIOUS / layout.START_RECORD.name) | {"revision": revision})

    def stop(self, unit: str) -> None:
        """Stop a service, and keep it from starting at a boot."""
        self._systemd.stop(unit)
        if self._path(layout.UNITS / unit).exists():
            self._systemd.disable(unit)

    def was_killed(self, identity: Mapping[str, str]) -> bool:
        """Tell whether the stopped member's broker did not finish its shutdown."""
        settings = self._settings(identity)
        return UncleanMark(settings.paths.mnesia_base, settings.node).is_set()

    def remove_member(self) -> None:
        """Stop the member and delete its files. Its data stays, with the record of the cluster that it belongs to."""
        self.stop(layout.UNIT)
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
        """Delete the copies of rmqcluster, except `current` and those of the member's present and previous files."""
        launchers = (layout.MEMBER_FILES[layout.LAUNCHER].path, layout.PREVIOUS / layout.LAUNCHER)
        in_use = b"".join(self._content(path) or b"" for path in launchers)
        for release in list(self._path(layout.RELEASES).glob("[!.]*")):
            if release.name != current and release.name.encode() not in in_use:
                # Move it first, so that a half-deleted release is never taken for a whole one.
                with tempfile.TemporaryDirectory(prefix=".", dir=release.parent) as trash:
                    release.rename(Path(trash, "release"))

    def _restart(self, files: FileSet | None, record: Mapping[str, Any]) -> None:
        self._systemd.stop(layout.UNIT)
        if files is not None:
            self._replace(layout.MEMBER_FILES, files, self._group_of(BROKER_USER))
        self._write(layout.START_RECORD, json.dumps(record).encode())
        self._systemd.start(layout.UNIT)

    def _settings(self, identity: Mapping[str, str]) -> Settings:
        return load(identity, None, role="client")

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

    def _group_of(self, user: str) -> int:
        try:
            return pwd.getpwnam(user).pw_gid
        except KeyError:
            raise ConfigurationError(f"there is no user {user}. Install the package that creates it") from None

    def _path(self, path: PurePosixPath) -> Path:
        return self._root / path.relative_to("/")

    def _content(self, path: PurePosixPath) -> bytes | None:
        with suppress(FileNotFoundError):
            return self._path(path).read_bytes()
        return None

    def _read(self, managed: Mapping[str, ManagedFile]) -> dict[str, bytes]:
        return {name: content for name, file in managed.items() if (content := self._content(file.path)) is not None}

    def _record(self, path: PurePosixPath) -> dict[str, Any]:
        with suppress(ValueError):
            if isinstance(record := parse_json(self._content(path) or b"{}"), dict):
                return record
        raise ConfigurationError(f"{path} is damaged. Delete it, and `up` writes it anew")

    def _replace(self, managed: Mapping[str, ManagedFile], files: FileSet, group: int) -> None:
        for name, file in managed.items():
            self._write(file.path, files.get(name), file.mode, group)

    def _write(self, path: PurePosixPath, content: bytes | None, mode: int = 0o600, group: int = -1) -> None:
        """Replace a file, or delete it if `content` is None."""
        if content is None:
            self._path(path).unlink(missing_ok=True)
        else:
            self._path(path).parent.mkdir(parents=True, exist_ok=True)
            write_file(self._path(path), content, mode, (-1, group))
