"""Checks, before anything is deployed, that servers and their clients would accept a set of certificate files.

The common mistakes are checked one by one, so that each gets its own advice. A TLS handshake in memory then catches the
rest.
"""

import ssl
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from rmqcluster.base.config.certificates import dns_names, shake_hands
from rmqcluster.base.config.public_certificate import usable_names
from rmqcluster.deploy.pki import pem
from rmqcluster.deploy.pki.model import Leaf, PemFiles, PublicCertificate, Trust
from rmqcluster.errors import ConfigurationError

_WRONG_HOST = (62, 64)  # OpenSSL's X509_V_ERR_HOSTNAME_MISMATCH and X509_V_ERR_IP_ADDRESS_MISMATCH


def check(files: PemFiles, leaf: Leaf) -> Trust:
    """Check that the files give a server the certificate that `leaf` asks for, and return the CAs involved.

    Raises ConfigurationError, which names the faulty file and says what to do.
    """
    trusted = pem.authorities(files.ca)
    chain = pem.certificates(files.cert)
    _check_key(files.cert, files.key, chain)
    chain_to_root = _path_to_root(files, chain, trusted)
    for certificate in chain_to_root:
        _check_dates(certificate, files.cert if certificate in chain else files.ca)
    _check_usage(files.cert, chain[0], is_client=leaf.is_client)
    if missing_hosts := _uncovered_hosts(files, leaf):
        raise ConfigurationError(
            f"the certificate in {files.cert} is not valid for {', '.join(missing_hosts)}. "
            f"Have one issued with these subject alternative names: {', '.join(leaf.hosts)}"
        )
    # A peer has to have the root already, and any intermediate CA that the server does not send.
    needed_authorities = [
        certificate for certificate in chain_to_root if certificate not in chain or certificate is chain_to_root[-1]
    ]
    trusts = frozenset(map(pem.fingerprint, trusted))
    needed = frozenset(map(pem.fingerprint, needed_authorities))
    return Trust(trusts, needed, min(certificate.not_valid_after_utc for certificate in chain_to_root))


def read_public(cert: Path, key: Path) -> PublicCertificate:
    """Read the certificate that is offered to clients outside the cluster.

    Raises ConfigurationError if a server could not offer it: the key does not fit, or it has no domain name.
    """
    chain = pem.certificates(cert)
    _check_key(cert, key, chain)
    names = usable_names(dns_names(cert))
    if not names:
        raise ConfigurationError(
            f"the certificate in {cert} has no domain name by which clients could ask for it. "
            "Have one issued with a subject alternative name such as mq.example.org"
        )
    return PublicCertificate(cert, key, names, pem.chain_fingerprint(chain), chain[0].not_valid_after_utc)


def verify_public(public: PublicCertificate, ca: Path | None) -> None:
    """Verify the public certificate as a client would that trusts `ca`, or this host's CAs if `ca` is None.

    The client asks only for the first of its names. Raises ConfigurationError if such a client would refuse it.
    """
    certificate = pem.certificates(public.cert)[0]
    _check_dates(certificate, public.cert)
    _check_usage(public.cert, certificate, is_client=False)
    if ca is not None:
        pem.certificates(ca)  # raises a clearer error for a bad file than OpenSSL would
    try:
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.load_cert_chain(public.cert, public.key)
        shake_hands(ssl.create_default_context(cafile=ca), server, public.names[0].replace("*", "any"))
    except ssl.SSLError as error:
        trusted = ca or "this host's CAs"
        raise ConfigurationError(
            f"a client that trusts {trusted} refuses {public.cert}: {_reason(error)}. Give the file with the whole "
            "chain, often named fullchain.pem. If its CA is not a public one, name its root in TLS_PUBLIC_CA"
        ) from None


def _reason(error: ssl.SSLError) -> str:
    """Return OpenSSL's reason for the error, in its most specific form."""
    return getattr(error, "verify_message", None) or error.reason or "a file that OpenSSL cannot read"


def _check_key(cert: Path, key: Path, chain: Sequence[x509.Certificate]) -> None:
    """Raise ConfigurationError unless the private key belongs to the first certificate of the chain."""
    public_key = pem.public_bytes(pem.private_key(key).public_key())
    matches = [pem.public_bytes(certificate.public_key()) == public_key for certificate in chain]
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
    """Return the server's certificate, followed by its issuers up to a trusted root.

    Raises ConfigurationError if there is no such path, because Erlang and libpq trust only a chain that ends in a root.
    A self-signed server certificate is refused too.
    """
    path = [chain[0]]
    if pem.is_issuer(chain[0], of=chain[0]):
        raise ConfigurationError(f"the certificate in {files.cert} is self-signed. Use one that a CA has issued")
    while not (path[-1] in trusted and pem.is_issuer(path[-1], of=path[-1])):
        issuers = [
            candidate
            for candidate in (*trusted, *chain)
            if candidate not in path and pem.is_issuer(candidate, of=path[-1])
        ]
        if not issuers:
            raise ConfigurationError(
                f"the chain of {files.cert} does not reach a root in {files.ca}: "
                f"{path[-1].issuer.rfc4514_string()!r} is missing. "
                f"Append intermediate CAs to {files.cert}, and the root to {files.ca}"
            )
        path.append(max(issuers, key=lambda issuer: (issuer in trusted, issuer.not_valid_after_utc)))
    return path


def _check_dates(certificate: x509.Certificate, file: Path) -> None:
    """Raise ConfigurationError if the certificate has expired or is not valid yet."""
    now = datetime.now(UTC)
    description = f"the certificate {certificate.subject.rfc4514_string()!r} in {file}"
    if certificate.not_valid_after_utc < now:
        raise ConfigurationError(
            f"{description} expired at {certificate.not_valid_after_utc:%Y-%m-%d %H:%MZ}. Renew it"
        )
    if certificate.not_valid_before_utc > now:
        raise ConfigurationError(
            f"{description} is not valid before {certificate.not_valid_before_utc:%Y-%m-%d %H:%MZ}. "
            "Wait until then, or correct this host's clock"
        )


def _check_usage(file: Path, certificate: x509.Certificate, *, is_client: bool) -> None:
    """Raise ConfigurationError unless the certificate may be used by a server, and by a client if `is_client`."""
    try:
        allowed = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return  # without the extension, every usage is allowed
    needed = {"serverAuth": ExtendedKeyUsageOID.SERVER_AUTH}
    needed |= {"clientAuth": ExtendedKeyUsageOID.CLIENT_AUTH} if is_client else {}
    if missing := [name for name, usage in needed.items() if usage not in allowed]:
        reason = ", since members are each other's clients" if is_client else ""
        raise ConfigurationError(
            f"the certificate in {file} lacks the extended key usage {' and '.join(missing)}. "
            f"Have one issued with {' and '.join(needed)}{reason}"
        )


def _uncovered_hosts(files: PemFiles, leaf: Leaf) -> list[str]:
    """Return the hosts of `leaf` for which the certificate is not valid, by trying a handshake for each.

    Raises ConfigurationError if a handshake fails for any other reason.
    """
    try:
        # All hosts share these contexts, because loading the files takes longer than a handshake.
        server, client = _contexts(files, is_client=leaf.is_client)
        return [host for host in leaf.hosts if not _is_valid_for(host, server, client)]
    except ssl.SSLError as error:
        reason = _reason(error)
        raise ConfigurationError(
            f"a strict TLS client refuses {files.cert} with {files.ca}: {reason}. Have the certificate, or its CA, "
            "issued again as RFC 5280 asks; this shows which:  "
            f"openssl verify -x509_strict -auth_level 2 -CAfile {files.ca} -untrusted {files.cert} {files.cert}"
        ) from None


def _contexts(files: PemFiles, *, is_client: bool) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return strict TLS contexts for a server and a client. With `is_client`, both present the certificate."""
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.hostname_checks_common_name = False
    for context in (server, client):
        context.verify_flags |= ssl.VERIFY_X509_STRICT  # the default from Python 3.13 on
        context.load_verify_locations(files.ca)
        if is_client or context is server:
            context.load_cert_chain(files.cert, files.key)
    server.verify_mode = ssl.CERT_REQUIRED if is_client else ssl.CERT_NONE
    return server, client


def _is_valid_for(host: str, server: ssl.SSLContext, client: ssl.SSLContext) -> bool:
    """Tell whether the client accepts the server under this name. Other failures raise ssl.SSLError."""
    try:
        shake_hands(client, server, host.replace("*", "any"))
    except ssl.SSLError as error:
        if getattr(error, "verify_code", None) in _WRONG_HOST:
            return False
        raise
    return True
