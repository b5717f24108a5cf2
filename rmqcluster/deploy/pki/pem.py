"""Reads certificates and keys from PEM files.

A file that cannot be used raises ConfigurationError, whose message never shows the file's content.
"""

import codecs
import hashlib
import re
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes, PublicKeyTypes

from rmqcluster.base.config.files import read_bytes
from rmqcluster.deploy.pki.model import RENEW_WITHIN
from rmqcluster.errors import ConfigurationError

_KEY = re.compile(rb"-----BEGIN [A-Z ]*PRIVATE KEY-----")
_MARKER = re.compile(rb"-----(?:BEGIN|END) ")
_MARKER_LINE = re.compile(rb"-----(?:BEGIN|END) [A-Z0-9 ]+-----[ \t]*\r?")


def certificates(path: Path) -> list[x509.Certificate]:
    """Return all certificates in the file, in order. It has to hold at least one, and none may be damaged."""
    content = _content(path)
    if b"-----BEGIN CERTIFICATE-----" not in content:
        raise ConfigurationError(
            f"{path} has no certificate in PEM format. Name the right file, or convert it:  "
            "openssl x509 -inform DER -in FILE; openssl pkcs12 -nokeys -in FILE"
        )
    try:
        loaded = x509.load_pem_x509_certificates(content)
        for certificate in loaded:  # These fields are parsed on first use, so read them now to detect any damage.
            _ = certificate.subject, certificate.issuer, certificate.extensions, certificate.public_key()
    except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension):
        loaded = []
    if len(loaded) != content.count(b"-----BEGIN CERTIFICATE-----"):
        raise ConfigurationError(f"{path} has a certificate that is damaged or cut off. Copy the file again")
    return loaded


def private_key(path: Path) -> PrivateKeyTypes:
    """Return the private key in the file, which has to hold exactly one, unencrypted."""
    content = _content(path)
    count = len(_KEY.findall(content))
    if count != 1:
        raise ConfigurationError(f"{path} has {count or 'no'} private keys in PEM format. Name a file with exactly one")
    try:
        return serialization.load_pem_private_key(content, password=None)
    except TypeError:
        raise ConfigurationError(
            f"the key in {path} is encrypted, and a server has nobody to ask for the passphrase. "
            f"Decrypt it:  openssl pkey -in {path} -out NEW"
        ) from None
    except (ValueError, UnsupportedAlgorithm):
        raise ConfigurationError(f"the key in {path} is damaged or of an unknown kind. Copy the file again") from None


def authorities(path: Path) -> list[x509.Certificate]:
    """Return the certificates of a CA bundle. A bundle with a private key is refused, because every client gets it."""
    if _KEY.search(_content(path)):
        raise ConfigurationError(f"{path} has a private key, and every client gets this file. Leave only certificates")
    return certificates(path)


def is_issuer(issuer: x509.Certificate, of: x509.Certificate) -> bool:
    """Tell whether `issuer` has signed the certificate `of`."""
    try:
        of.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        return False
    return True


def ends_too_soon(certificate: x509.Certificate) -> bool:
    """Tell whether the certificate could expire while the cluster lives."""
    return certificate.not_valid_after_utc - datetime.now(UTC) <= RENEW_WITHIN


def public_bytes(key: PublicKeyTypes) -> bytes:
    return key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)


def fingerprint(authority: x509.Certificate) -> str:
    """Return a short hash that identifies a CA.

    It covers only the name and the public key, so it stays the same when the CA's certificate is extended.
    """
    return hashlib.sha256(authority.subject.public_bytes() + public_bytes(authority.public_key())).hexdigest()[:12]


def chain_fingerprint(chain: Sequence[x509.Certificate]) -> str:
    return hashlib.sha256(b"".join(certificate.signature for certificate in chain)).hexdigest()[:12]


def _content(path: Path) -> bytes:
    """Read a PEM file, and refuse formatting that a server would stumble over.

    The servers get the file as it is, and Erlang silently skips a block that does not start at the beginning of a line.
    """
    content = read_bytes(path)
    if content.startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        raise ConfigurationError(f"{path} begins with a byte order mark, which servers do not read. Save it as ASCII")
    for number, line in enumerate(content.split(b"\n"), 1):
        if _MARKER.search(line) and not _MARKER_LINE.fullmatch(line):
            raise ConfigurationError(
                f"{path}: line {number}: -----BEGIN …----- and -----END …----- each need a line of their own, "
                "not indented and ended by LF or CRLF. Correct it"
            )
    return content
