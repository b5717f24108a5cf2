"""Would servers and their clients accept these files? The common mistakes by name, then a handshake in memory."""

import hashlib
import ssl
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from rmqcluster.base.config.certificates import dns_names
from rmqcluster.base.config.public_certificate import usable_names
from rmqcluster.deploy.pki import pem
from rmqcluster.deploy.pki.model import Leaf, PemFiles, PublicCertificate, Trust
from rmqcluster.errors import ConfigurationError

_WRONG_HOST = (62, 64)  # OpenSSL's X509_V_ERR_HOSTNAME_MISMATCH and X509_V_ERR_IP_ADDRESS_MISMATCH
_FLIGHTS = 3  # of a handshake, from each side


def check(files: PemFiles, leaf: Leaf) -> Trust:
    """Raises ConfigurationError with the file and what to do."""
    trusted, chain = pem.authorities(files.ca), pem.certificates(files.cert)
    _check_key(files.cert, files.key, chain)
    path = _path_to_root(files, chain, trusted)
    for one in path:
        _check_dates(one, files.cert if one in chain else files.ca)
    _check_usage(files.cert, chain[0], is_client=leaf.is_client)
    if missing := _uncovered_hosts(files, leaf):
        raise ConfigurationError(
            f"the certificate in {files.cert} is not valid for {', '.join(missing)}. "
            f"Have one issued with these subject alternative names: {', '.join(leaf.hosts)}"
        )
    needs = [one for one in path if one not in chain or one is path[-1]]
    trusts, needed = (frozenset(map(pem.fingerprint, some)) for some in (trusted, needs))
    return Trust(trusts, needed, min(one.not_valid_after_utc for one in path))


def read_public(cert: Path, key: Path) -> PublicCertificate:
    """Raises ConfigurationError if a server could not offer it."""
    chain = pem.certificates(cert)
    _check_key(cert, key, chain)
    names = usable_names(dns_names(cert))
    if not names:
        raise ConfigurationError(
            f"the certificate in {cert} has no domain name by which clients could ask for it. "
            "Have one issued with a subject alternative name such as mq.example.org"
        )
    fingerprint = hashlib.sha256(b"".join(certificate.signature for certificate in chain)).hexdigest()[:12]
    return PublicCertificate(cert, key, names, fingerprint, chain[0].not_valid_after_utc)


def verify_public(public: PublicCertificate, ca: Path | None) -> None:
    """As a client would that trusts `ca`, or else this host's CAs. Raises ConfigurationError."""
    certificate = pem.certificates(public.cert)[0]
    _check_dates(certificate, public.cert)
    _check_usage(public.cert, certificate, is_client=False)
    if ca is not None:
        pem.certificates(ca)
    try:
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.load_cert_chain(public.cert, public.key)
        _shake_hands(public.names[0].replace("*", "any"), server, ssl.create_default_context(cafile=ca))
    except ssl.SSLError as error:
        trusted = ca or "this host's CAs"
        raise ConfigurationError(
            f"a client that trusts {trusted} refuses {public.cert}: {_reason(error)}. Give the file with the whole "
            "chain, often named fullchain.pem. If its CA is not a public one, name its root in TLS_PUBLIC_CA"
        ) from None


def _reason(error: ssl.SSLError) -> str:
    return getattr(error, "verify_message", None) or error.reason or "a file that OpenSSL cannot read"


def _check_key(cert: Path, key: Path, chain: Sequence[x509.Certificate]) -> None:
    public = pem.public_bytes(pem.private_key(key).public_key())
    matches = [pem.public_bytes(one.public_key()) == public for one in chain]
    if not any(matches):
        raise ConfigurationError(
            f"the key in {key} does not belong to the certificate in {cert}. "
            "Name the key with which that certificate was requested"
        )
    if not matches[0]:
        raise ConfigurationError(f"{cert} is in the wrong order. Put the server's certificate before its issuers")


def _path_to_root(
    files: PemFiles, chain: Sequence[x509.Certificate], trusted: Sequence[x509.Certificate]
) -> list[x509.Certificate]:
    """Erlang and libpq trust only a chain that ends in a root."""
    path = [chain[0]]
    if pem.is_issuer(chain[0], of=chain[0]):
        raise ConfigurationError(f"the certificate in {files.cert} is self-signed. Use one that a CA has issued")
    while not (path[-1] in trusted and pem.is_issuer(path[-1], of=path[-1])):
        issuers = [one for one in (*trusted, *chain) if one not in path and pem.is_issuer(one, of=path[-1])]
        if not issuers:
            raise ConfigurationError(
                f"the chain of {files.cert} does not reach a root in {files.ca}: "
                f"{path[-1].issuer.rfc4514_string()!r} is missing. "
                f"Append intermediate CAs to {files.cert}, and the root to {files.ca}"
            )
        path.append(max(issuers, key=lambda one: (one in trusted, one.not_valid_after_utc)))
    return path


def _check_dates(certificate: x509.Certificate, file: Path) -> None:
    now, what = datetime.now(UTC), f"the certificate {certificate.subject.rfc4514_string()!r} in {file}"
    if certificate.not_valid_after_utc < now:
        raise ConfigurationError(f"{what} expired at {certificate.not_valid_after_utc:%Y-%m-%d %H:%MZ}. Renew it")
    if certificate.not_valid_before_utc > now:
        raise ConfigurationError(
            f"{what} is not valid before {certificate.not_valid_before_utc:%Y-%m-%d %H:%MZ}. "
            "Wait until then, or correct this host's clock"
        )


def _check_usage(file: Path, certificate: x509.Certificate, *, is_client: bool) -> None:
    try:
        allowed = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return  # then any is allowed
    needed = {"serverAuth": ExtendedKeyUsageOID.SERVER_AUTH}
    needed |= {"clientAuth": ExtendedKeyUsageOID.CLIENT_AUTH} if is_client else {}
    if missing := [name for name, usage in needed.items() if usage not in allowed]:
        why = ", since members are each other's clients" if is_client else ""
        raise ConfigurationError(
            f"the certificate in {file} lacks the extended key usage {' and '.join(missing)}. "
            f"Have one issued with {' and '.join(needed)}{why}"
        )


def _uncovered_hosts(files: PemFiles, leaf: Leaf) -> list[str]:
    try:
        server, client = _contexts(files, is_client=leaf.is_client)  # once: loading takes longer than a handshake
        return [host for host in leaf.hosts if not _is_valid_for(host, server, client)]
    except ssl.SSLError as error:
        reason = _reason(error)
        raise ConfigurationError(
            f"a strict TLS client refuses {files.cert} with {files.ca}: {reason}. Have the certificate, or its CA, "
            "issued again as RFC 5280 asks; this shows which:  "
            f"openssl verify -x509_strict -auth_level 2 -CAfile {files.ca} -untrusted {files.cert} {files.cert}"
        ) from None


def _contexts(files: PemFiles, *, is_client: bool) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.hostname_checks_common_name = False
    for context in (server, client):
        context.verify_flags |= ssl.VERIFY_X509_STRICT  # the default from Python 3.13 on
        context.load_verify_locations(files.ca)
        if is_client or context is server:
            context.load_cert_chain(files.cert, files.key)
    server.verify_mode = ssl.CERT_REQUIRED if is_client else ssl.CERT_NONE
    return server, client


def _shake_hands(host: str, server: ssl.SSLContext, client: ssl.SSLContext) -> None:
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(back, there, server_hostname=host), server.wrap_bio(there, back, server_side=True)
    for end in ends * _FLIGHTS:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()


def _is_valid_for(host: str, server: ssl.SSLContext, client: ssl.SSLContext) -> bool:
    try:
        _shake_hands(host.replace("*", "any"), server, client)
    except ssl.SSLError as error:
        if getattr(error, "verify_code", None) in _WRONG_HOST:
            return False
        raise
    return True
