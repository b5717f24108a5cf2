"""A CA of our own in a directory, and the certificates that it has issued. Functions raise ConfigurationError.

A key shares its file with its certificate, so that one rename replaces both and no reader sees half a change.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from rmqcluster.base.atomic import locked, sync_directory, write_file
from rmqcluster.deploy.pki import issuing, pem
from rmqcluster.deploy.pki.issuing import KeyPair
from rmqcluster.deploy.pki.model import AuthorityStage, Leaf, PemFiles
from rmqcluster.errors import Busy, ConfigurationError

BUNDLE = "ca.pem"  # public: what clients trust
CURRENT, NEXT, PREVIOUS = "ca.key", "ca-next.key", "ca-previous.pem"
RENEW_WITHIN = timedelta(days=30)


def has_authority(directory: Path) -> bool:
    return os.path.lexists(directory / CURRENT)


def ensure(
    directory: Path, leaves: Sequence[Leaf], *, renew: bool = False, also_trusted: Path | None = None
) -> dict[str, PemFiles]:
    """The files of each leaf by its name; an empty directory gets a new CA.

    A leaf is kept unless it lacks a host, expires soon, is another CA's, or `renew` is set.
    """
    others = pem.authorities(also_trusted) if also_trusted else []
    with _locked(directory):
        authority = _authority(directory)
        own = [directory / name for name in (CURRENT, NEXT, PREVIOUS) if (directory / name).exists()]
        trusted = [*others, *(pem.certificates(path)[0] for path in own)]
        bundle = b"".join(sorted({one.public_bytes(Encoding.PEM) for one in trusted}))
        if not (directory / BUNDLE).exists() or (directory / BUNDLE).read_bytes() != bundle:
            write_file(directory / BUNDLE, bundle, 0o644)
        found = {}
        for leaf in leaves:
            path = directory / f"{leaf.name}.pem"
            if renew or not _serves(path, leaf, authority):
                write_file(path, issuing.new_leaf(leaf, authority).as_pem())
            found[leaf.name] = PemFiles(directory / BUNDLE, path, path)
        return found


def stage(directory: Path) -> AuthorityStage:
    if (directory / NEXT).exists():
        return AuthorityStage.BOTH_TRUSTED
    return AuthorityStage.REISSUED if (directory / PREVIOUS).exists() else AuthorityStage.SINGLE


def advance(directory: Path) -> AuthorityStage:
    """Go to the next stage of replacing the CA; `ensure` then brings the bundle and the leaves into line."""
    with _locked(directory):
        authority, before = _authority(directory), stage(directory)
        if before is AuthorityStage.SINGLE:
            write_file(directory / NEXT, issuing.new_authority().as_pem())
        elif before is AuthorityStage.BOTH_TRUSTED:
            write_file(directory / PREVIOUS, authority.certificate.public_bytes(Encoding.PEM), 0o644)
            (directory / NEXT).replace(directory / CURRENT)
        else:
            (directory / PREVIOUS).unlink()
        sync_directory(directory)
        return stage(directory)


def _authority(directory: Path) -> KeyPair:
    path = directory / CURRENT
    if not has_authority(directory):
        if (directory / BUNDLE).exists():
            raise ConfigurationError(
                f"{path}, the key of the CA, is missing. Copy it from where {directory} was made; "
                "for a new CA, which no client trusts yet, remove the whole directory"
            )
        write_file(directory / ".gitignore", b"*\n", 0o644)
        write_file(path, issuing.new_authority().as_pem())
    certificate, key = pem.certificates(path)[0], pem.private_key(path)
    if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
        raise ConfigurationError(f"{path} is not a CA that rmqcluster has made. Put the original back")
    return KeyPair(certificate, key)


def _serves(path: Path, leaf: Leaf, authority: KeyPair) -> bool:
    try:
        certificate, key = pem.certificates(path)[0], pem.private_key(path)
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ConfigurationError, x509.ExtensionNotFound):
        return False
    return (
        pem.is_issuer(authority.certificate, of=certificate)
        and key.public_key() == certificate.public_key()
        and set(issuing.alternative_names(leaf)) <= set(names)
        and certificate.not_valid_after_utc - datetime.now(UTC) > RENEW_WITHIN
    )


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    """Two commands at once would each make a CA."""
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with locked(directory, Busy):
            yield
    except OSError as error:
        raise ConfigurationError(
            f"certificates cannot be kept in {directory} ({error.strerror}). Check its owner, mode and free space"
        ) from None
