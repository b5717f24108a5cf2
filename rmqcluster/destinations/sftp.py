"""A directory of an sftp server as destination. Pure."""

import base64
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar, Self

from rmqcluster.base.config import table
from rmqcluster.destinations.destination import TO, BackupDestination, DestinationHost, server_of, split_url
from rmqcluster.errors import ConfigurationError

SSH_KEY_FILE = table.BACKUP_SSH_KEY_FILE.name
SSH_HOST_KEY = table.BACKUP_SSH_HOST_KEY.name
SSH_PORT = 22

_USER = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._@-]{0,127}")
_HOST_KEY = re.compile(r"(?<![^\s,])(ssh-ed25519|ssh-rsa|ecdsa-sha2-nistp(?:256|384|521))[ \t]+([A-Za-z0-9+/]+=*)")


@dataclass(frozen=True, slots=True)
class SftpDestination(BackupDestination):
    START = "sftp://"
    FORM = "sftp://USER@HOST[:PORT]/PATH"
    SETTINGS = (table.BACKUP_SSH_KEY_FILE, table.BACKUP_SSH_HOST_KEY)
    KEY_FILE = table.BACKUP_SSH_KEY_FILE
    LIBRARIES: ClassVar = {"paramiko": ("paramiko", "bcrypt", "cffi", "cryptography", "invoke", "pycparser", "pynacl")}

    user: str = field(repr=False)
    host: str
    port: int
    path: str  # absolute, or relative to the user's home
    private_key: Path
    host_keys: tuple[tuple[str, str], ...]  # the type and the base64 text of each key that the server may show

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        port = "" if self.port == SSH_PORT else f":{self.port}"
        return f"sftp://{host}{port}{self.path if self.path.startswith('/') else f'/~/{self.path}'}"

    @classmethod
    def parse(cls, address: str, settings: Mapping[str, str], source: str) -> Self:
        url = split_url(address)
        if url is None:
            raise ConfigurationError(f"{source} must be {cls.FORM}")
        if url.password is not None:
            raise ConfigurationError(f"{source} must not contain a password. Name a private key in {SSH_KEY_FILE}")
        server = server_of(url, SSH_PORT)
        user = url.username or ""
        path = url.path.removeprefix("/~/").rstrip("/")
        if server is None or not _USER.fullmatch(user) or path in ("", "/~"):
            raise ConfigurationError(
                f"{source} must be sftp://USER@HOST[:PORT]/PATH, or end in /~/PATH for one in the home"
            )
        key_file = settings.get(SSH_KEY_FILE, "").strip()
        if not key_file or not key_file.isprintable() or "PRIVATE KEY" in key_file:
            raise ConfigurationError(
                f"{source} is on sftp, so {SSH_KEY_FILE} must be the path of the user's private key"
            )
        return cls(user, *server, path, Path(key_file), _host_keys(settings, *server))

    @property
    def server(self) -> DestinationHost:
        return DestinationHost(self.host, TO)

    @property
    def key_file(self) -> Path:
        return self.private_key


def _host_keys(settings: Mapping[str, str], host: str, port: int) -> tuple[tuple[str, str], ...]:
    """Return the keys in BACKUP_SSH_HOST_KEY, which may be lines of a .pub file, of known_hosts or of ssh-keyscan."""
    keys = tuple((match[1], match[2]) for match in _HOST_KEY.finditer(settings.get(SSH_HOST_KEY, "")))
    if not keys or not all(_is_public_key(*key) for key in keys):
        raise ConfigurationError(
            f'{SSH_HOST_KEY} must be the public key of {host}, port {port}, such as "ssh-ed25519 AAAAC3…". '
            "Copy it from /etc/ssh/ssh_host_ed25519_key.pub on that server, or from your known_hosts"
        )
    return keys


def _is_public_key(kind: str, text: str) -> bool:
    """Tell whether `text` encodes a whole key of this type: fields that each follow their length, the type first."""
    try:
        rest = base64.b64decode(text, validate=True)
    except ValueError:
        return False
    fields = []
    while len(rest) >= 4 and (end := 4 + int.from_bytes(rest[:4], "big")) <= len(rest):
        fields.append(rest[4:end])
        rest = rest[end:]
    return not rest and len(fields) == (2 if kind == "ssh-ed25519" else 3) and fields[0] == kind.encode()
