"""Checks a member's own PEM files: whether peers will accept them, and when they expire.

Supervisors use this, so it needs only the standard library. It has a small DER parser for the few fields that it reads
from a certificate.
"""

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

# DER tags.
_VERSION = 0xA0
_EXTENSIONS = 0xA3
_UTC_TIME = 0x17
_DNS_NAME = 0x82

_ALTERNATIVE_NAMES = bytes.fromhex("551d11")  # 2.5.29.17, the object identifier of subjectAltName
_FLIGHTS = 4  # how many turns each side gets; a handshake needs at most three

# OpenSSL's codes for a failed verification.
_WRONG_NAME = (62, 64)  # the host name or the IP address does not match
_WRONG_TIME = (9, 10)  # not valid yet, or expired
_WRONG_PURPOSE = 26


class Validity(NamedTuple):
    """The period in which a certificate is valid, in seconds since the epoch."""

    not_before: int
    not_after: int


@dataclass(frozen=True, slots=True)
class _Certificate:
    subject: bytes
    issuer: bytes
    validity: Validity
    dns_names: tuple[str, ...]


def check(tls: TlsSettings, host: str | None) -> None:
    """Raise ConfigurationError if a peer that connects to `host` would not accept this member's TLS files.

    It finds that out with a TLS handshake in memory, in which these files are used on both sides. Only in the mode
    `only` is the certificate also verified as a client's, and refused if it covers `host` just by a wildcard. If `host`
    is None, the certificate's names are not checked. If one of the three files is not named, nothing is checked.
    """
    if tls.ca is None or tls.cert is None or tls.key is None:
        return  # `load` has already refused this for a member.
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
        names = shake_hands(client, server, host)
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
    """Check that a certificate and a key can be used together, and return a server's context with them.

    Raises ConfigurationError, which names the setting to correct: `cert_setting` or `key_setting`.
    """
    _check_holds_certificate(cert_setting, cert)
    _read_pem(key_setting, key)
    try:
        return server_context(TlsSettings(cert=cert, key=key))
    except OSError as error:
        problem = "belongs to another certificate than" if "MISMATCH" in str(error) else "cannot be used with"
        raise ConfigurationError(
            f"{key_setting}: {key} {problem} {cert}; give that certificate's key as PEM, without a password. "
            f"If it is the right key, check {cert_setting}: the certificate must be intact and come before its issuers"
        ) from error


def _check_holds_certificate(setting: str, path: Path) -> None:
    if not _PEM.search(_read_pem(setting, path)):
        raise ConfigurationError(f"{setting}: {path} holds no certificate; give a PEM file")


def _read_pem(setting: str, path: Path) -> bytes:
    """Read a PEM file. Raises ConfigurationError, naming `setting`, if it is unreadable or has a byte order mark."""
    try:
        content = files.read_bytes(path)
    except ConfigurationError as error:
        raise ConfigurationError(f"{setting}: {error}") from error
    if content.startswith(codecs.BOM_UTF8):  # OpenSSL ignores the mark, but Erlang would skip the whole first block.
        raise ConfigurationError(f"{setting}: {path} begins with a byte order mark; save it as ASCII")
    return content


def shake_hands(client: ssl.SSLContext, server: ssl.SSLContext, host: str | None) -> set[str]:
    """Run a TLS handshake in memory, and return the alternative names in the server's certificate. Raises SSLError."""
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    client_side = client.wrap_bio(to_client, to_server, server_hostname=host)
    server_side = server.wrap_bio(to_server, to_client, server_side=True)
    for side in (client_side, server_side) * _FLIGHTS:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return {str(entry[1]).lower() for entry in (client_side.getpeercert() or {}).get("subjectAltName", ())}


def _why_refused(error: ssl.SSLError, ca: Path, host: str | None) -> str:
    """Explain a failed handshake, as the rest of a sentence that begins with the certificate's path."""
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
    """Return when the certificate expires, and when the first of the CAs above it does.

    Both are in seconds since the epoch, or None if they are unknown.
    """
    expiry_times = [validity.not_after for validity in validities(tls)]
    return next(iter(expiry_times), None), min(expiry_times[1:], default=None)


def validities(tls: TlsSettings) -> list[Validity]:
    """Return the validity of the certificate, followed by that of each CA above it. Empty if it cannot be read."""
    chain = _certificates(tls.cert)
    trusted = _certificates(tls.ca)
    if not chain:
        return []
    # A bundle may hold unrelated CAs, so follow the issuers by name. It may also hold a renewed CA beside the old
    # one, so the one that expires last wins.
    by_name = {
        candidate.subject: candidate
        for candidate in sorted(chain[1:] + trusted, key=lambda candidate: candidate.validity.not_after)
    }
    issuer_validities = []
    name = chain[0].issuer
    while issuer := by_name.pop(name, None):
        issuer_validities.append(issuer.validity)
        name = issuer.issuer
    return [chain[0].validity, *issuer_validities]


def dns_names(path: Path) -> tuple[str, ...]:
    """Return the DNS names among the alternative names of a file's first certificate. Empty if it cannot be read."""
    return next((certificate.dns_names for certificate in _certificates(path)), ())


def _certificates(path: Path | None) -> list[_Certificate]:
    """Return the certificates in a PEM file, or an empty list if the file is missing or any of them is damaged."""
    try:
        return [_parsed(b64decode(block)) for block in _PEM.findall(files.read_bytes(path))] if path else []
    except (ConfigurationError, ValueError, IndexError):
        return []


def _parsed(der: bytes) -> _Certificate:
    """Parse a DER certificate, as RFC 5280 defines it in section 4.1. Raises ValueError or IndexError."""
    signed = _elements(_elements(der)[0][1])[0][1]  # the content of tbsCertificate
    _serial, _algorithm, issuer, validity, subject, *_ = (body for tag, body in _elements(signed) if tag != _VERSION)
    not_before, not_after = (_unix_seconds(tag, time) for tag, time in _elements(validity))
    return _Certificate(subject, issuer, Validity(not_before, not_after), _dns_names(signed))


def _unix_seconds(tag: int, time: bytes) -> int:
    """Convert a certificate's UTCTime or GeneralizedTime to seconds since the epoch."""
    century = ""
    if tag == _UTC_TIME:  # Its year has only two digits, and lies between 1950 and 2049.
        century = "19" if time >= b"50" else "20"
    digits = century + time.decode()
    return max(0, int(datetime.fromisoformat(f"{digits[:8]}T{digits[8:]}").timestamp()))


def _dns_names(signed: bytes) -> tuple[str, ...]:
    """Return the DNS names in a tbsCertificate's subjectAltName extension (RFC 5280, section 4.2.1.6)."""
    extensions = dict(_elements(signed)).get(_EXTENSIONS)
    for _, extension in _items(extensions) if extensions else ():
        (_, identifier), *_critical, (_, value) = _elements(extension)
        if identifier == _ALTERNATIVE_NAMES:
            return tuple(name.decode(errors="replace") for tag, name in _items(value) if tag == _DNS_NAME)
    return ()


def _items(sequence: bytes) -> list[tuple[int, bytes]]:
    """Return the tag and content of each element inside a DER sequence."""
    _tag, content = _elements(sequence)[0]
    return _elements(content)


def _elements(der: bytes) -> list[tuple[int, bytes]]:
    """Split consecutive DER elements, and return the tag and content of each."""
    elements = []
    offset = 0
    while offset < len(der):
        tag = der[offset]
        length = der[offset + 1]
        offset += 2
        if length >= 0x80:  # In the long form, this byte only says how many bytes hold the length.
            length_bytes = length - 0x80
            length = int.from_bytes(der[offset : offset + length_bytes])
            offset += length_bytes
        elements.append((tag, der[offset : offset + length]))
        offset += length
    return elements
