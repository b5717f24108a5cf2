"""A CA that issues as the public ones do: through an intermediate, for 90 days, and for servers only."""

import copy
import socket
import ssl
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from tests.support.common import PATIENCE_SECONDS

PEM = serialization.Encoding.PEM
SIGNS_CERTIFICATES = x509.KeyUsage(True, False, False, False, False, True, True, False, False)


def _signed(name, key, issuer, days, extensions):
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    issuer_name, issuer_key = (issuer[0].subject, issuer[1]) if issuer else (subject, key)
    now = datetime.now(UTC)
    validity = now - timedelta(days=30), now + timedelta(days=days, hours=12)
    builder = x509.CertificateBuilder(issuer_name, subject, key.public_key(), x509.random_serial_number(), *validity)
    identifiers = (
        x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
        x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()),
    )
    for extension in (*extensions, *identifiers):
        builder = builder.add_extension(extension, critical=isinstance(extension, x509.BasicConstraints))
    return builder.sign(issuer_key, hashes.SHA256()), key


class PublicCa:
    def __init__(self, directory):
        directory.mkdir(exist_ok=True)
        self.root, self.cert, self.key = (directory / name for name in ("root.pem", "fullchain.pem", "privkey.pem"))
        extensions = x509.BasicConstraints(True, None), SIGNS_CERTIFICATES
        root = _signed("Root", ec.generate_private_key(ec.SECP384R1()), None, 3000, extensions)
        self._intermediate = _signed("Intermediate", ec.generate_private_key(ec.SECP384R1()), root, 900, extensions)
        self.root.write_bytes(root[0].public_bytes(PEM))

    def issue(self, *names, days=90, is_rsa=False, with_chain=True, usages=(ExtendedKeyUsageOID.SERVER_AUTH,)):
        """Replaces the two files, and returns the serial number."""
        key = rsa.generate_private_key(65537, 2048) if is_rsa else ec.generate_private_key(ec.SECP256R1())
        extensions = x509.SubjectAlternativeName(map(x509.DNSName, names)), x509.ExtendedKeyUsage(usages)
        certificate, _ = _signed("server", key, self._intermediate, days, extensions)
        chain = [certificate, self._intermediate[0]] if with_chain else [certificate]
        self.cert.write_bytes(b"".join(link.public_bytes(PEM) for link in chain))
        self.key.write_bytes(key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()))
        return certificate.serial_number

    def issuing_into(self, directory):
        """The same CA, for another of its customers."""
        other = copy.copy(self)
        other.cert, other.key = directory / self.cert.name, directory / self.key.name
        return other

    @property
    def variables(self):
        return {"TLS_PUBLIC_CA": str(self.root), "TLS_PUBLIC_CERT": str(self.cert), "TLS_PUBLIC_KEY": str(self.key)}


def served_serial(address, name, ca, version=ssl.TLSVersion.TLSv1_3):
    """Of the certificate that a client verifies, which asks for `name` and trusts only `ca`."""
    context = ssl.create_default_context(cafile=ca)
    context.maximum_version = version
    with (
        socket.create_connection(address, PATIENCE_SECONDS) as plain,
        context.wrap_socket(plain, server_hostname=name) as connection,
    ):
        return int(connection.getpeercert()["serialNumber"], 16)
