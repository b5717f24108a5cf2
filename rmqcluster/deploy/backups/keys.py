"""The keys of backups, their two files, and encryption with age.

The *points' key* opens restore points and manual backups. Its recipient is written nowhere, so whatever it decrypts was
encrypted by somebody who has the key. The *directory's key* opens the sealed directory, which has the CA's key. It is
only in `backup.key`, which the operator keeps elsewhere. The other file has its recipient, which is enough to seal.

`pyrage` is compiled, and a member's image lacks it. So it is imported only when it is used.
"""

import hashlib
import re
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO, Any

from rmqcluster.base import atomic
from rmqcluster.base.config import files
from rmqcluster.base.config.settings import Secret
from rmqcluster.errors import Busy, CommandFailed, ConfigurationError

KEY_FILE = "backup.key"
POINTS_KEY_FILE = "backup-points.key"
AGE_HEADER = b"age-encryption.org/v1\n"  # how everything encrypted begins
_FILE_BYTES_MAX = 64 * 1024
_FIRST_COMMENT = "# This key opens the restore points and backups of an rmqcluster."
_RECIPIENT_LABEL = "# The directory is sealed to:"
_IDENTITY = re.compile(r"AGE-SECRET-KEY-1[0-9A-Z]*")
_RECIPIENT = re.compile(rf"{re.escape(_RECIPIENT_LABEL)}\s*(\S*)")


class Undecryptable(CommandFailed):
    """Data is damaged, or was encrypted for another key."""


@dataclass(frozen=True, slots=True)
class BackupKey:
    """An age identity. `str` and `repr` hide it."""

    identity: Secret

    @classmethod
    def generate(cls) -> "BackupKey":
        return cls(Secret(str(_age().x25519.Identity.generate())))

    @property
    def fingerprint(self) -> str:
        """A name for the key that anybody may see. It reveals neither the identity nor the recipient."""
        return hashlib.sha256(b"rmqcluster key fingerprint " + self.identity.value.encode()).hexdigest()[:16]

    @property
    def recipient(self) -> str:
        return str(self._parsed().to_public())

    def encrypt(self, data: bytes) -> bytes:
        return encrypt_to(self.recipient, data)

    def decrypt(self, data: bytes) -> bytes:
        """Raises Undecryptable."""
        try:
            return bytes(_age().decrypt(data, [self._parsed()]))
        except (_age().DecryptError, OSError) as error:
            raise Undecryptable("it is damaged, or was encrypted with another key") from error

    def encrypt_file(self, source: IO[bytes], target: IO[bytes]) -> None:
        """Encrypt the rest of `source` into `target`, in constant memory. Raises OSError."""
        with _Watched(source) as reader, _Watched(target) as writer:
            _age().encrypt_io(reader, writer, [self._parsed().to_public()])

    def decrypt_file(self, source: IO[bytes], target: IO[bytes]) -> None:
        """Decrypt the rest of `source` into `target`, in constant memory.

        Raises OSError, or Undecryptable. In either case `target` may have a part, which must not be used.
        """
        with _Watched(source) as reader, _Watched(target) as writer:
            try:
                _age().decrypt_io(reader, writer, [self._parsed()])
            except (_age().DecryptError, OSError) as error:
                raise Undecryptable("it is damaged, or was encrypted with another key") from error

    def _parsed(self) -> Any:
        return _age().x25519.Identity.from_str(self.identity.value)


class _Watched:
    """A file whose first error is raised at the end of the block.

    pyrage reports a file's errors as its own, and drops those of its last write.
    """

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._error: BaseException | None = None

    def __enter__(self) -> "_Watched":
        return self

    def __exit__(self, *_: object) -> None:
        if self._error is not None:
            raise self._error

    def read(self, size: int = -1) -> bytes:
        return bytes(self._call(self._file.read, size))

    def write(self, data: bytes) -> int:
        return int(self._call(self._file.write, data))

    def flush(self) -> None:
        self._call(self._file.flush)

    def _call(self, method: Any, *arguments: object) -> Any:
        try:
            return method(*arguments)
        except (Exception, KeyboardInterrupt, SystemExit) as error:
            self._error = self._error or error
            raise


@dataclass(frozen=True, slots=True)
class BackupKeys:
    """What a key file has."""

    points: BackupKey
    directory_recipient: str = ""  # empty if the file has nothing but the points' key
    directory: BackupKey | None = None  # only in `backup.key`

    @classmethod
    def generate(cls) -> "BackupKeys":
        directory = BackupKey.generate()
        return cls(BackupKey.generate(), directory.recipient, directory)

    def without_directory_key(self) -> "BackupKeys":
        return replace(self, directory=None)

    def as_text(self) -> str:
        """Return the content of a key file, which `age --decrypt --identity` also takes."""
        lines = [_FIRST_COMMENT, self.points.identity.value]
        if self.directory is not None:
            lines += ["# This key opens the cluster's directory in them. Keep this file away from the cluster's hosts."]
            lines += [self.directory.identity.value]
        if self.directory_recipient:
            lines += [f"{_RECIPIENT_LABEL} {self.directory_recipient}"]
        return "\n".join(lines) + "\n"


def encrypt_to(recipient: str, data: bytes) -> bytes:
    """Encrypt `data` so that only the key of this recipient opens it."""
    return bytes(_age().encrypt(data, [_age().x25519.Recipient.from_str(recipient)]))


def parse_keys(text: str, name: str) -> BackupKeys:
    """Parse the content of the key file `name`. Raises ConfigurationError, which never shows that content."""
    found = []
    recipient = ""
    for number, line in enumerate(map(str.strip, text.split("\n")), 1):
        try:
            if match := _RECIPIENT.search(line):
                recipient = str(_age().x25519.Recipient.from_str(match[1]))
            # A password manager's field may have joined all lines into one, which then looks like a comment.
            is_joined = line.startswith(_FIRST_COMMENT)
            words = _IDENTITY.findall(line) if is_joined else [] if line.startswith("#") else line.split()
            found += [BackupKey(Secret(str(_age().x25519.Identity.from_str(word)))) for word in words]
        except (_age().IdentityError, _age().RecipientError, UnicodeError):
            raise _unusable(name, f"line {number} is damaged, or is not a key of age") from None
    if len(found) not in (1, 2):
        raise _unusable(name, f"it has {len(found)} keys instead of one or two")
    if len(found) == 1:
        if recipient == found[0].recipient:
            raise _unusable(name, "its first key is missing")
        return BackupKeys(found[0], recipient)
    points, directory = found
    if recipient not in ("", directory.recipient) or points == directory:
        raise _unusable(name, "its keys were exchanged or replaced")
    return BackupKeys(points, directory.recipient, directory)


def read_keys(path: Path) -> BackupKeys:
    """Read either kind of key file, which may be a pipe from a password manager. Raises ConfigurationError."""
    return parse_keys(files.read_text(path, _FILE_BYTES_MAX, pipes=True), str(path))


def find_keys(directory: Path) -> BackupKeys | None:
    """Return the keys in a cluster's directory, or None if it has neither file. Raises ConfigurationError."""
    paths = [path for name in (KEY_FILE, POINTS_KEY_FILE) if (path := directory / name).exists() or path.is_symlink()]
    found = [read_keys(path) for path in paths]
    if len({keys.points for keys in found}) > 1:
        raise ConfigurationError(
            f"{paths[0]} and {paths[1]} have different keys. Move away the one that belongs to another cluster"
        )
    return next((keys for keys in found if keys.directory_recipient), found[0] if found else None)


def ensure_keys(directory: Path, new: BackupKeys | None = None) -> tuple[BackupKeys, bool]:
    """Return the keys in a cluster's directory, and whether they were created now. No file is ever replaced.

    A directory without keys gets `new`, if they are given. Raises Busy, CommandFailed or ConfigurationError.
    """
    try:
        with atomic.locked(directory, Busy):
            found = find_keys(directory)
            keys = found or new or BackupKeys.generate()
            # The full file comes first, so that a crash leaves no recipient whose key is lost.
            if found is None:
                atomic.write_file(directory / KEY_FILE, keys.as_text().encode())
            if not (directory / POINTS_KEY_FILE).exists():
                atomic.write_file(directory / POINTS_KEY_FILE, keys.without_directory_key().as_text().encode())
    except OSError as error:
        raise CommandFailed(f"the key of backups cannot be written into {directory}: {error.strerror}") from error
    if not keys.directory_recipient:
        raise _unusable(str(directory / POINTS_KEY_FILE), "it does not say to which key the directory is sealed")
    return keys, found is None


def _unusable(name: str, reason: str) -> ConfigurationError:
    return ConfigurationError(f"{name} cannot be used as the key of backups: {reason}. Use your copy of {KEY_FILE}")


def _age() -> Any:
    import pyrage  # type: ignore[import-untyped]

    return pyrage
