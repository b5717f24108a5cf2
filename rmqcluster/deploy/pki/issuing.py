"""Creates the keys and certificates of the local CA, with every extension that strict TLS clients ask for."""

import ipaddress
import secrets
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from rmqcluster.deploy.pki.model import Leaf

AUTHORITY_LIFE = timedelta(days=3650)
LEAF_LIFE = timedelta(days=730)  # Apple's clients refuse more than 825 days
CLOCK_SKEW = timedelta(days=1)  # certificates are backdated by this much, for hosts whose clock is behind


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
    name = _name(f"rmqcluster CA {secrets.token_hex(4)}")
    builder = _builder(name, key, AUTHORITY_LIFE, is_authority=True).issuer_name(name)
    return KeyPair(builder.sign(key, hashes.SHA256()), key)


def new_shared_key() -> KeyPair:
    """Create a self-signed certificate that two ends of a connection both present, and trust alone."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = _name("rmqcluster transfer")
    return KeyPair(_builder(name, key, LEAF_LIFE, is_authority=True).issuer_name(name).sign(key, hashes.SHA256()), key)


def new_leaf(leaf: Leaf, authority: KeyPair) -> KeyPair:
    """Create a key, and a server certificate for it that is signed by `authority`."""
    key = ec.generate_private_key(ec.SECP256R1())
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, *([ExtendedKeyUsageOID.CLIENT_AUTH] if leaf.is_client else [])]
    builder = (
        _builder(_name(f"rmqcluster {leaf.name}"), key, LEAF_LIFE, is_authority=False)
        .issuer_name(authority.certificate.subject)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(authority.key.public_key()), critical=False)
        # Erlang 26.2.5 ignores this extension unless it is marked as critical.
        .add_extension(x509.ExtendedKeyUsage(usages), critical=True)
        .add_extension(x509.SubjectAlternativeName(alternative_names(leaf)), critical=False)
    )
    return KeyPair(builder.sign(authority.key, hashes.SHA256()), key)


def alternative_names(leaf: Leaf) -> list[x509.GeneralName]:
    """Return the leaf's hosts as subject alternative names, without duplicates."""
    return list(dict.fromkeys(map(_alternative_name, leaf.hosts)))


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host.lower())


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _builder(
    name: x509.Name, key: ec.EllipticCurvePrivateKey, life: timedelta, *, is_authority: bool
) -> x509.CertificateBuilder:
    """Start a certificate with the fields and extensions that both a CA and a server need."""
    now = datetime.now(UTC)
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
        .not_valid_before(now - CLOCK_SKEW)
        .not_valid_after(now + life)
        .add_extension(x509.BasicConstraints(is_authority, 0 if is_authority else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
