"""Creates the keys and certificates of the local CA, with every extension that strict TLS clients ask for.

The certificates outlast the cluster, because no server has the CA's key with which to renew its own.
"""

import ipaddress
import secrets
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from rmqcluster.deploy.pki.model import Leaf

AUTHORITY_LIFE = timedelta(days=200 * 365)
LEAF_LIFE = timedelta(days=100 * 365)
# Apple's clients refuse a server certificate that lasts over 825 days, unless it begins before July 2019. The early
# date also suits a host whose clock is behind.
VALID_FROM = datetime(2019, 6, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class KeyPair:
    """A certificate with its private key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    def as_pem(self) -> bytes:
        """Return the certificate followed by the unencrypted key, as the content of one PEM file."""
        encoding = serialization.Encoding.PEM
        key = self.key.private_bytes(encoding, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        return self.certificate.public_bytes(encoding) + key


def new_authority() -> KeyPair:
    """Create a self-signed CA.

    Its name has a random part: two CAs are trusted while one replaces the other, and clients look them up by name.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    return _self_signed(_name(f"rmqcluster CA {secrets.token_hex(4)}"), key, AUTHORITY_LIFE)


def extended(authority: KeyPair) -> KeyPair:
    """Return the same CA with a later end. Its name and key stay, so either certificate verifies all that it signs."""
    return _self_signed(authority.certificate.subject, authority.key, AUTHORITY_LIFE)


def new_shared_key() -> KeyPair:
    """Create a self-signed certificate that two ends of a connection both present, and trust alone."""
    key = ec.generate_private_key(ec.SECP256R1())
    return _self_signed(_name("rmqcluster transfer"), key, LEAF_LIFE)


def new_leaf(leaf: Leaf, authority: KeyPair) -> KeyPair:
    """Create a key, and a server certificate for it that is signed by `authority`."""
    key = ec.generate_private_key(ec.SECP256R1())
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, *([ExtendedKeyUsageOID.CLIENT_AUTH] if leaf.is_client else [])]
    names = alternative_names([*leaf.hosts, *leaf.spare_hosts])
    builder = (
        _builder(_name(f"rmqcluster {leaf.name}"), key, LEAF_LIFE, is_authority=False)
        .issuer_name(authority.certificate.subject)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(authority.key.public_key()), critical=False)
        # Erlang 26.2.5 ignores this extension unless it is marked as critical.
        .add_extension(x509.ExtendedKeyUsage(usages), critical=True)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
    )
    return KeyPair(builder.sign(authority.key, hashes.SHA256()), key)


def alternative_names(hosts: Iterable[str]) -> list[x509.GeneralName]:
    """Return these hosts as subject alternative names, without duplicates."""
    return list(dict.fromkeys(map(_alternative_name, hosts)))


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host.lower())


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _self_signed(name: x509.Name, key: ec.EllipticCurvePrivateKey, life: timedelta) -> KeyPair:
    return KeyPair(_builder(name, key, life, is_authority=True).issuer_name(name).sign(key, hashes.SHA256()), key)


def _builder(
    name: x509.Name, key: ec.EllipticCurvePrivateKey, life: timedelta, *, is_authority: bool
) -> x509.CertificateBuilder:
    """Start a certificate with the fields and extensions that both a CA and a server need."""
    usage = x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder()
        .subject_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(VALID_FROM)
        .not_valid_after(datetime.now(UTC) + life)
        .add_extension(x509.BasicConstraints(is_authority, 0 if is_authority else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
