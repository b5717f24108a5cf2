"""Where restore points go, parsed from the BACKUP_* settings. Pure.

`str` of a destination is its address without any login. No error repeats a setting's value, which may contain one.
"""

import base64
import re
import ssl
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import SplitResult, urlsplit

from rmqcluster.base.config import parse
from rmqcluster.base.config.settings import Secret
from rmqcluster.errors import ConfigurationError

TO = "BACKUP_TO"
S3_ENDPOINT = "BACKUP_S3_ENDPOINT"
S3_REGION = "BACKUP_S3_REGION"
S3_CA = "BACKUP_S3_CA"
S3_KEY_ID = "BACKUP_S3_KEY_ID"
S3_SECRET = "BACKUP_S3_SECRET"  # noqa: S105
SSH_KEY_FILE = "BACKUP_SSH_KEY_FILE"
SSH_HOST_KEY = "BACKUP_SSH_HOST_KEY"
DEFAULT_REGION = "us-east-1"
SSH_PORT = 22

_FORMS = "s3://BUCKET/PREFIX, sftp://USER@HOST[:PORT]/PATH, or the absolute path of a directory"
_BUCKET = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{1,253}[A-Za-z0-9]")
_PREFIX_PART = re.compile(r"(?!\.\.?\Z)[A-Za-z0-9._=+,!-]+")
_REGION = re.compile(r"[A-Za-z0-9_-]{1,64}")
_USER = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._@-]{0,127}")
_VISIBLE = re.compile(r"[\x21-\x7e]+")
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----([^-]+)-----END CERTIFICATE-----")
_HOST_KEY = re.compile(r"(?<![^\s,])(ssh-ed25519|ssh-rsa|ecdsa-sha2-nistp(?:256|384|521))[ \t]+([A-Za-z0-9+/]+=*)")


@dataclass(frozen=True, slots=True)
class S3Destination:
    bucket: str
    prefix: str  # without a slash at either end
    key_id: Secret
    secret: Secret
    endpoint: str = ""  # empty for Amazon's
    region: str = DEFAULT_REGION
    ca: str = field(default="", repr=False)  # certificates in PEM, which are trusted beside the system's

    def __str__(self) -> str:
        return f"s3://{self.bucket}/{self.prefix}".removesuffix("/")


@dataclass(frozen=True, slots=True)
class SftpDestination:
    user: str = field(repr=False)
    host: str
    port: int
    path: str  # absolute, or relative to the user's home
    key_file: Path
    host_keys: tuple[tuple[str, str], ...]  # the type and the base64 text of each key that the server may show

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        port = "" if self.port == SSH_PORT else f":{self.port}"
        return f"sftp://{host}{port}{self.path if self.path.startswith('/') else f'/~/{self.path}'}"


@dataclass(frozen=True, slots=True)
class DirectoryDestination:
    path: Path

    def __str__(self) -> str:
        return str(self.path)


Destination = S3Destination | SftpDestination | DirectoryDestination


def configured_destination(settings: Mapping[str, str]) -> Destination | None:
    """Return the destination in BACKUP_TO, or None if points go to the local volume. Raises ConfigurationError."""
    address = settings.get(TO, "").strip()
    return parse_destination(address, settings) if address else None


def parse_destination(address: str, settings: Mapping[str, str], source: str = TO) -> Destination:
    """Return the destination at `address`, with its login from `settings`.

    Raises ConfigurationError, in which `source` names the setting or option that gave the address.
    """
    if not address.isprintable():
        raise ConfigurationError(f"{source} has a control character or an invisible one. Remove that")
    if address.startswith("/"):
        return DirectoryDestination(Path(address))
    url = _split(address)
    if url is None or url.scheme not in ("s3", "sftp"):
        raise ConfigurationError(f"{source} must be {_FORMS}")
    return _s3(url, settings, source) if url.scheme == "s3" else _sftp(url, settings, source)


def _split(text: str) -> SplitResult | None:
    """Return the parts of a URL, or None unless it has a host, and neither a query nor a fragment."""
    with suppress(ValueError):
        url = urlsplit(text)
        if url.netloc and "?" not in text and "#" not in text:
            return url
    return None


def _server(url: SplitResult, default_port: int) -> tuple[str, int] | None:
    """Return a URL's host and port, or None if either is invalid."""
    with suppress(ValueError):
        if url.port != 0:
            return parse.host(url.hostname or ""), url.port or default_port
    return None


def _s3(url: SplitResult, settings: Mapping[str, str], source: str) -> S3Destination:
    if "@" in url.netloc + url.path:
        raise ConfigurationError(f"{source} must not contain a login. Put that into {S3_KEY_ID} and {S3_SECRET}")
    if not _BUCKET.fullmatch(url.netloc):
        raise ConfigurationError(f"{source} must have a bucket's name after s3://. The server goes into {S3_ENDPOINT}")
    parts = [part for part in url.path.split("/") if part]
    if not all(map(_PREFIX_PART.fullmatch, parts)):
        raise ConfigurationError(f"the prefix in {source} must be names of letters, digits and ._=+,!- between slashes")
    region = settings.get(S3_REGION, "").strip() or DEFAULT_REGION
    if not _REGION.fullmatch(region):
        raise ConfigurationError(f"{S3_REGION} must be the name of a region, such as eu-central-1")
    key_id, secret = (_login(settings, name, source) for name in (S3_KEY_ID, S3_SECRET))
    return S3Destination(url.netloc, "/".join(parts), key_id, secret, _endpoint(settings), region, _ca(settings))


def _login(settings: Mapping[str, str], name: str, source: str) -> Secret:
    value = settings.get(name, "").strip()
    if not value:
        raise ConfigurationError(f"{source} is on S3, which needs {S3_KEY_ID} and {S3_SECRET}. Set {name}")
    if not value.isprintable() or (name == S3_KEY_ID and not _VISIBLE.fullmatch(value)):
        raise ConfigurationError(f"{name} has a character that S3 cannot take. Copy it again from your provider")
    return Secret(value)


def _endpoint(settings: Mapping[str, str]) -> str:
    text = settings.get(S3_ENDPOINT, "").strip()
    if not text:
        return ""
    url = _split(text) if _VISIBLE.fullmatch(text) and "@" not in text else None
    is_url = url is not None and url.scheme in ("http", "https") and _server(url, 443) is not None
    if url is None or not is_url or not all(_PREFIX_PART.fullmatch(part) for part in url.path.split("/") if part):
        raise ConfigurationError(f"{S3_ENDPOINT} must be a URL without a login, such as https://s3.example.com:9000")
    return url.geturl().rstrip("/")


def _ca(settings: Mapping[str, str]) -> str:
    """Return the certificates in BACKUP_S3_CA, where they may be on one line."""
    text = settings.get(S3_CA, "").strip()
    if not text:
        return ""
    try:
        pem = "".join(ssl.DER_cert_to_PEM_cert(base64.b64decode(body)) for body in _CERTIFICATE.findall(text))
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=pem)
    except (ssl.SSLError, ValueError):
        raise ConfigurationError(
            f"{S3_CA} must be the CA's certificate itself, in quotes and on one line, as this prints it:  "
            "xargs < ca.pem"
        ) from None
    return pem


def _sftp(url: SplitResult, settings: Mapping[str, str], source: str) -> SftpDestination:
    if url.password is not None:
        raise ConfigurationError(f"{source} must not contain a password. Name a private key in {SSH_KEY_FILE}")
    server = _server(url, SSH_PORT)
    user = url.username or ""
    path = url.path.removeprefix("/~/").rstrip("/")
    if server is None or not _USER.fullmatch(user) or path in ("", "/~"):
        raise ConfigurationError(
            f"{source} must be sftp://USER@HOST[:PORT]/PATH, or end in /~/PATH for one in the home"
        )
    key_file = settings.get(SSH_KEY_FILE, "").strip()
    if not key_file or not key_file.isprintable() or "PRIVATE KEY" in key_file:
        raise ConfigurationError(f"{source} is on sftp, so {SSH_KEY_FILE} must be the path of the user's private key")
    return SftpDestination(user, *server, path, Path(key_file), _host_keys(settings, *server))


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
