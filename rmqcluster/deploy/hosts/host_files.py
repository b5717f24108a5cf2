"""What all parts of `Machine` share: the host's services, its users, and the files that `up` manages on it."""

import pwd
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Any

from rmqcluster.base.atomic import write_file
from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.hosts.facts import FileSet
from rmqcluster.deploy.hosts.layout import ManagedFile
from rmqcluster.deploy.hosts.systemd import Systemd
from rmqcluster.errors import ConfigurationError


class HostFiles:
    """The host on which this process runs, with its files below `root`."""

    def __init__(self, systemd: Systemd, root: Path) -> None:
        self._systemd = systemd
        self._root = root

    def stop(self, unit: str) -> None:
        """Stop a service, and keep it from starting at a boot."""
        self._systemd.stop(unit)
        if self._path(layout.UNITS / unit).exists():
            self._systemd.disable(unit)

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
