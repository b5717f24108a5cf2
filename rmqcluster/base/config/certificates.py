"""A member's own PEM files: whether peers will accept them, and when they expire. With the standard library alone."""

import codecs
import re
import ssl
from base64 import b64decode
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from rmqcluster.base.config import files, table
from rmqcluster.base.config.settings import TlsSettings
from rmqcluster.base.config.tls_context import client_context, server_context
from rmqcluster.errors import ConfigurationError

_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----([A-Za-z0-9+/=\s]+)-----END CERTIFICATE-----")
_VERSION, _EXTENSIONS, _UTC_TIME, _DNS_NAME = 0xA0, 0xA3, 0x17, 0x82  # DER tags
_ALTERNATIVE_NAMES = bytes.fromhex("551d11")  # the object identifier 2.5.29.17
_FLIGHTS = 4  # a handshake takes at most three
_WRONG_NAME = (62, 64)  # OpenSSL's codes for a host name and an IP address
_WRONG_TIME = (9, 10)
_WRONG_PURPOSE = 26


class Validity(NamedTuple):
    """In Unix seconds."""

    not_before: int
    not_after: int


@dataclass(frozen=True, slots=True)
class _Certificate:
    subject: bytes
    issuer: bytes
    validity: Validity
    dns_names: tuple[str, ...]


def check(tls: TlsSettings, host: str | None) -> None:
    """Shake hands with itself, as a peer would that calls it `host`. Raises ConfigurationError."""
    if tls.ca is None or tls.cert is None or tls.key is None:
        return  # `load` has refused that for a member
    _check_holds_certificate(table.TLS_CA.name, tls.ca)
    server = check_pair(table.TLS_CERT.name, tls.cert, table.TLS_KEY.name, tls.key)
    try:
        client = client_context(tls)
        if tls.is_only:
            server.verify_mode = ssl.CERT_REQUIRED
            server.load_verify_locations(tls.ca)
    except OSError as error:
        raise ConfigurationError(f"{table.TLS_CA.name}: {tls.ca} is damaged; give a PEM file") from error
    client.check_hostname = host is not None
    try:
        names = _shake_hands(client, server, host)
    except ssl.SSLError as error:
        raise ConfigurationError(f"{table.TLS_CERT.name}: {tls.cert} {_why_refused(error, tls.ca, host)}") from error
    if (
        tls.is_only
        and host is not None
        and host.lower() not in names
        and f"*.{host.lower().partition('.')[2]}" in names
    ):
        raise ConfigurationError(
            f"{table.TLS_CERT.name}: {tls.cert} covers {host} only by a wildcard, which Erlang does not accept between "
            "brokers; issue one that names it"
        )


def check_pair(cert_setting: str, cert: Path, key_setting: str, key: Path) -> ssl.SSLContext:
    """A server's context with these files. Raises ConfigurationError, which names the setting to correct."""
    _check_holds_certificate(cert_setting, cert)
    _content(key_setting, key)
    try:
        return server_context(TlsSettings(cert=cert, key=key))
    except OSError as error:
        what = "belongs to another certificate than" if "MISMATCH" in str(error) else "cannot be used with"
        raise ConfigurationError(
            f"{key_setting}: {key} {what} {cert}; give that certificate's key as PEM, without a password. "
            f"If it is the right key, check {cert_setting}: the certificate must be intact and come before its issuers"
        ) from error


def _check_holds_certificate(setting: str, path: Path) -> None:
    if not _PEM.search(_content(setting, path)):
        raise ConfigurationError(f"{setting}: {path} holds no certificate; give a PEM file")


def _content(setting: str, path: Path) -> bytes:
    try:
        content = files.read_bytes(path)
    except ConfigurationError as error:
        raise ConfigurationError(f"{setting}: {error}") from error
    if content.startswith(codecs.BOM_UTF8):  # OpenSSL skips it, and Erlang skips the whole first block
        raise ConfigurationError(f"{setting}: {path} begins with a byte order mark; save it as ASCII")
    return content


def _shake_hands(client: ssl.SSLContext, server: ssl.SSLContext, host: str | None) -> set[str]:
    """The names in the server's certificate. Raises SSLError."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    caller, called = client.wrap_bio(down, up, server_hostname=host), server.wrap_bio(up, down, server_side=True)
    for side in (caller, called) * _FLIGHTS:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return {str(one[1]).lower() for one in (caller.getpeercert() or {}).get("subjectAltName", ())}


def _why_refused(error: ssl.SSLError, ca: Path, host: str | None) -> str:
    if not isinstance(error, ssl.SSLCertVerificationError):
        return f"cannot be used ({error.reason}); issue a new one"
    if error.verify_code in _WRONG_NAME:
        return f"is not valid for {host}, the host in this member's node name; issue one with that name"
    if error.verify_code in _WRONG_TIME:
        return f"or its CA is not valid now ({error.verify_message}); renew it, or correct this machine's clock"
    if error.verify_code == _WRONG_PURPOSE:
        return "is restricted to another purpose; issue one for both serverAuth and clientAuth"
    return (
        f"is not verified by {ca} ({error.verify_message}); give its CA in {table.TLS_CA.name}, "
        "and append any intermediate certificates to it"
    )


def expiry(tls: TlsSettings) -> tuple[int | None, int | None]:
    """When the certificate expires, and the first of the CAs above it, in Unix seconds. None is unknown."""
    ends = [validity.not_after for validity in validities(tls)]
    return next(iter(ends), None), min(ends[1:], default=None)


def validities(tls: TlsSettings) -> list[Validity]:
    """Of the certificate, and then of each CA above it; none if it cannot be read."""
    chain, trusted = _certificates(tls.cert), _certificates(tls.ca)
    if not chain:
        return []
    # A bundle may hold CAs that have nothing to do with this certificate, and a renewed one beside the old one.
    by_name = {one.subject: one for one in sorted(chain[1:] + trusted, key=lambda one: one.validity.not_after)}
    above, name = [], chain[0].issuer
    while issuer := by_name.pop(name, None):
        above.append(issuer.validity)
        name = issuer.issuer
    return [chain[0].validity, *above]


def dns_names(path: Path) -> tuple[str, ...]:
    """Among the subject alternative names of the file's first certificate; none if it cannot be read."""
    return next((certificate.dns_names for certificate in _certificates(path)), ())


def _certificates(path: Path | None) -> list[_Certificate]:
    try:
        return [_parsed(b64decode(one)) for one in _PEM.findall(files.read_bytes(path))] if path else []
    except (ConfigurationError, ValueError, IndexError):
        return []


def _parsed(der: bytes) -> _Certificate:
    """RFC 5280, section 4.1. Raises ValueError or IndexError."""
    signed = _elements(_elements(der)[0][1])[0][1]
    _serial, _algorithm, issuer, validity, subject, *_ = (body for tag, body in _elements(signed) if tag != _VERSION)
    not_before, not_after = (_unix_seconds(tag, time) for tag, time in _elements(validity))
    return _Certificate(subject, issuer, Validity(not_before, not_after), _dns_names(signed))


def _unix_seconds(tag: int, time: bytes) -> int:
    century = "" if tag != _UTC_TIME else "19" if time >= b"50" else "20"
    digits = century + time.decode()
    return max(0, int(datetime.fromisoformat(f"{digits[:8]}T{digits[8:]}").timestamp()))


def _dns_names(signed: bytes) -> tuple[str, ...]:
    """RFC 5280, section 4.2.1.6."""
    extensions = dict(_elements(signed)).get(_EXTENSIONS)
    for _, extension in _items(extensions) if extensions else ():
        (_, identifier), *_critical, (_, value) = _elements(extension)
        if identifier == _ALTERNATIVE_NAMES:
            return tuple(name.decode(errors="replace") for tag, name in _items(value) if tag == _DNS_NAME)
    return ()


def _items(sequence: bytes) -> list[tuple[int, bytes]]:
    _tag, content = _elements(sequence)[0]
    return _elements(content)


def _elements(der: bytes) -> list[tuple[int, bytes]]:
    """Tag and content of each."""
    found, at = [], 0
    while at < len(der):
        tag, length, at = der[at], der[at + 1], at + 2
        if length >= 0x80:  # the number of bytes that hold the length
            length, at = int.from_bytes(der[at : at + length - 0x80]), at + length - 0x80
        found.append((tag, der[at : at + length]))
        at += length
    return found
