"""Makes and examines the content of the PEM files that servers have. Damaged content counts as no certificate."""

from contextlib import suppress
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from rmqcluster.deploy.pki import pem


def with_key(cert: Path, key: Path) -> bytes:
    """Return a chain and its key as the content of one file. Raises ConfigurationError."""
    chain = b"".join(certificate.public_bytes(Encoding.PEM) for certificate in pem.certificates(cert))
    return chain + pem.private_key(key).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def is_trusted(chain: bytes, bundle: bytes) -> bool:
    """Tell whether the first certificate of `chain` descends from a root in `bundle`, whatever their dates."""
    presented = _certificates(chain)
    authorities = _certificates(bundle)
    unverified = {*presented, *authorities}
    issuers = {authority for authority in authorities if pem.is_issuer(authority, of=authority)}
    while issuers:
        unverified -= issuers
        issuers = {child for child in unverified if any(pem.is_issuer(issuer, of=child) for issuer in issuers)}
    return bool(presented) and presented[0] not in unverified


def ends_too_soon(chain: bytes) -> bool:
    """Tell whether the first certificate could expire while the cluster lives."""
    return any(pem.ends_too_soon(certificate) for certificate in _certificates(chain)[:1])


def fingerprint(chain: bytes) -> str:
    return pem.chain_fingerprint(_certificates(chain))


def dns_names(chain: bytes) -> list[str]:
    """Return the DNS names of the first certificate."""
    with suppress(IndexError, ValueError, x509.ExtensionNotFound):
        names = _certificates(chain)[0].extensions.get_extension_for_class(x509.SubjectAlternativeName)
        return names.value.get_values_for_type(x509.DNSName)
    return []


def alternative_names(chain: bytes) -> set[str]:
    """Return all names and addresses of the first certificate."""
    with suppress(IndexError, ValueError, x509.ExtensionNotFound):
        names = _certificates(chain)[0].extensions.get_extension_for_class(x509.SubjectAlternativeName)
        return {str(name.value) for name in names.value}
    return set()


def _certificates(content: bytes) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(content)
    except (ValueError, x509.InvalidVersion):
        return []
