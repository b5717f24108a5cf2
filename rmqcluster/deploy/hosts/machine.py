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
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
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
from rmqcluster.deploy.hosts.data_directory import MARK, delete
from rmqcluster.deploy.hosts.data_move import DataMove
from rmqcluster.deploy.hosts.facts import FileSet, digest, identity_in
from rmqcluster.deploy.hosts.layout import ManagedFile
from rmqcluster.deploy.hosts.systemd import Systemd
from rmqcluster.errors import ConfigurationError, NotRunning

CONNECT_SECONDS = 3.0
REDIS_START_SECONDS = 30.0
POLL_SECONDS = 0.1
COPY_SECONDS = 10.0  # of one request
SETTLED_SECONDS = 5.0  # a file that has changed since is left for the last part of a copy
PROBES_AT_ONCE = 64


class Machine:
    """The host on which this process runs. `resources` holds its lock and its temporary files."""

    def __init__(self, resources: ExitStack, systemd: Systemd, root: Path = Path("/")) -> None:
        self._resources = resources
        self._systemd = systemd
        self._root = root
        self._began_at = datetime.now(UTC).timestamp()  # for comparing with the time stamps of files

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
        disk = DataVolume(replace(settings, paths=move.present.paths) if is_moving else settings).read()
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
            "is_moving": is_moving,
        }

    def data_obstacles(self, identity: Mapping[str, str]) -> list[str]:
        """Return why the broker could not use the wanted directory for its data."""
        return list(self._move_to(identity).obstacles())

    def copy_ahead(self, identity: Mapping[str, str]) -> int:
        """Copy some of the running member's data to the wanted directory, and return how many bytes are left."""
        return self._move_to(identity).copy_ahead(self._began_at - SETTLED_SECONDS, COPY_SECONDS)

    def remove_copies(self, identity: Mapping[str, str]) -> None:
        """Delete what moves of the member's data have left in other directories."""
        present = self._move_to(identity).source
        for copy in present.copies():
            copy.remove()
        present.unmark()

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
        return any(_answer(host, port) == "open" for port in ports)

    def probe(self, ports: Mapping[str, Sequence[int]]) -> dict[str, list[str]]:
        """Connect to these ports of each host, and return "open", "refused" or "silent" for each."""
        with ThreadPoolExecutor(PROBES_AT_ONCE) as pool:
            answers = {host: [pool.submit(_answer, host, port) for port in ports[host]] for host in ports}
        return {host: [answer.result() for answer in answers[host]] for host in ports}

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
        settings = self._move_to(identity).present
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

    def belongings(self, identity: Mapping[str, str]) -> list[str]:
        """Return the paths that `remove_belongings` and `remove_rmqcluster` delete."""
        paths = [*self._belongings(identity), self._path(layout.CLUSTER_RECORD), self._path(layout.RELEASES)]
        return [str(path) for path in paths if path.exists()]

    def remove_belongings(self, identity: Mapping[str, str]) -> None:
        """Delete the data, files and units of the stopped member and Redis."""
        for path in self._belongings(identity):
            delete(path)
        self._systemd.reload()

    def remove_rmqcluster(self) -> None:
        """Delete the cluster's record and all releases, also the one that this agent runs."""
        for path in (layout.CLUSTER_RECORD, layout.RELEASES):
            delete(self._path(path))
        for directory in (layout.MEMBER_FILES[layout.CA].path.parent, layout.REDIS_HOME, layout.HOME):
            with suppress(OSError):  # the operator's own files stay
                self._path(directory).rmdir()

    def _belongings(self, identity: Mapping[str, str]) -> list[Path]:
        """Return the paths in the order of their removal: the data before the settings that say where it is."""
        move = self._move_to(identity)
        directories = [*move.source.copies(), move.source]
        data = [path for directory in directories for path in (*directory.entries(), directory.base / MARK)]
        cookies = [move.present.paths.home / name for name in (COOKIE_FILE, KEYRING_FILE)]
        records = (layout.REDIS_DATA, layout.PREVIOUS, layout.START_RECORD, layout.REDIS_HOST_FILE)
        managed = (file.path for files in (layout.REDIS_FILES, layout.MEMBER_FILES) for file in files.values())
        return [*data, *cookies, *map(self._path, (*records, *managed))]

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

    def _user_id(self, user: str) -> int:
        return _account(user).pw_uid

    def _group_of(self, user: str) -> int:
        return _account(user).pw_gid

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


def _account(user: str) -> pwd.struct_passwd:
    try:
        return pwd.getpwnam(user)
    except KeyError:
        raise ConfigurationError(f"there is no user {user}. Install the package that creates it") from None


def _answer(host: str, port: int) -> str:
    try:
        socket.create_connection((host, port), CONNECT_SECONDS).close()
    except ConnectionRefusedError:
        return "refused"
    except OSError:
        return "silent"
    return "open"
