"""A bucket of S3 as destination. Pure."""

import base64
import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import ClassVar, Self
from urllib.parse import urlsplit

from rmqcluster.base.config import parse, table
from rmqcluster.base.config.settings import Secret
from rmqcluster.destinations.destination import BackupDestination, DestinationHost, server_of, split_url
from rmqcluster.errors import ConfigurationError

S3_ENDPOINT = table.BACKUP_S3_ENDPOINT.name
S3_REGION = table.BACKUP_S3_REGION.name
S3_VIRTUAL_HOST = table.BACKUP_S3_VIRTUAL_HOST.name
S3_CA = table.BACKUP_S3_CA.name
S3_KEY_ID = table.BACKUP_S3_KEY_ID.name
S3_SECRET = table.BACKUP_S3_SECRET.name
DEFAULT_REGION = "us-east-1"

_BUCKET = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{1,253}[A-Za-z0-9]")
_PREFIX_PART = re.compile(r"(?!\.\.?\Z)[A-Za-z0-9._=+,!-]+")
_HOST_LABELS = re.compile(r"[a-z0-9.-]+")
_REGION = re.compile(r"[A-Za-z0-9_-]{1,64}")
_VISIBLE = re.compile(r"[\x21-\x7e]+")
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----([^-]+)-----END CERTIFICATE-----")


@dataclass(frozen=True, slots=True)
class S3Destination(BackupDestination):
    START = "s3://"
    FORM = "s3://BUCKET/PREFIX"
    SETTINGS = (
        *(table.BACKUP_S3_ENDPOINT, table.BACKUP_S3_REGION, table.BACKUP_S3_VIRTUAL_HOST, table.BACKUP_S3_CA),
        *(table.BACKUP_S3_KEY_ID, table.BACKUP_S3_SECRET),
    )
    LIBRARIES: ClassVar = {"obstore": ("obstore", "typing-extensions")}

    bucket: str
    prefix: str  # without a slash at either end
    key_id: Secret
    secret: Secret
    endpoint: str = ""  # empty for Amazon's
    region: str = DEFAULT_REGION
    ca: str = field(default="", repr=False)  # certificates in PEM, which are trusted beside the system's
    is_virtual_host: bool = False

    def __str__(self) -> str:
        return f"s3://{self.bucket}/{self.prefix}".removesuffix("/")

    @classmethod
    def parse(cls, address: str, settings: Mapping[str, str], source: str) -> Self:
        url = split_url(address)
        if url is None:
            raise ConfigurationError(f"{source} must be {cls.FORM}")
        if "@" in url.netloc + url.path:
            raise ConfigurationError(f"{source} must not contain a login. Put that into {S3_KEY_ID} and {S3_SECRET}")
        if not _BUCKET.fullmatch(url.netloc):
            raise ConfigurationError(
                f"{source} must have a bucket's name after s3://. The server goes into {S3_ENDPOINT}"
            )
        parts = [part for part in url.path.split("/") if part]
        if not all(map(_PREFIX_PART.fullmatch, parts)):
            raise ConfigurationError(
                f"the prefix in {source} must be names of letters, digits and ._=+,!- between slashes"
            )
        region = settings.get(S3_REGION, "").strip() or DEFAULT_REGION
        if not _REGION.fullmatch(region):
            raise ConfigurationError(f"{S3_REGION} must be the name of a region, such as eu-central-1")
        key_id, secret = (_login(settings, name, source) for name in (S3_KEY_ID, S3_SECRET))
        endpoint = _endpoint(settings)
        is_virtual_host = _is_virtual_host(settings, url.netloc, endpoint)
        return cls(url.netloc, "/".join(parts), key_id, secret, endpoint, region, _ca(settings), is_virtual_host)

    @property
    def base_url(self) -> str:
        """The server's URL. In the virtual-host style, its host begins with the bucket."""
        amazon = f"https://s3.{self.region}.amazonaws.com{'.cn' if self.region.startswith('cn-') else ''}"
        url = self.endpoint or amazon
        return url.replace("://", f"://{self.bucket}.", 1) if self.is_virtual_host else url

    @property
    def server(self) -> DestinationHost:
        return DestinationHost(urlsplit(self.endpoint).hostname or "", S3_ENDPOINT)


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
    url = split_url(text) if _VISIBLE.fullmatch(text) and "@" not in text else None
    is_url = url is not None and url.scheme in ("http", "https") and server_of(url, 443) is not None
    if url is None or not is_url or not all(_PREFIX_PART.fullmatch(part) for part in url.path.split("/") if part):
        raise ConfigurationError(f"{S3_ENDPOINT} must be a URL without a login, such as https://s3.example.com:9000")
    return url.geturl().rstrip("/")


def _is_virtual_host(settings: Mapping[str, str], bucket: str, endpoint: str) -> bool:
    try:
        is_wanted = parse.boolean(settings.get(S3_VIRTUAL_HOST, "").strip() or "0")
    except ValueError as allowed:
        raise ConfigurationError(f"{S3_VIRTUAL_HOST} must be {allowed}") from None
    if is_wanted and (parse.is_ip_address(urlsplit(endpoint).hostname or "") or not _HOST_LABELS.fullmatch(bucket)):
        raise ConfigurationError(
            f"{S3_VIRTUAL_HOST} makes the bucket a part of the server's name. So give a name in {S3_ENDPOINT}, not an "
            "IP address, and a bucket without capitals or underscores; or remove that setting"
        )
    return is_wanted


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
