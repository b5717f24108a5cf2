"""Keeps rmqcluster's own CA, and the server certificates that it has issued, in a directory.

A *leaf* is a server's certificate. Each key shares a file with its certificate, so that one rename replaces both and no
reader sees half a change. The functions that write raise ConfigurationError if the directory cannot be used.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from rmqcluster.base.atomic import locked, sync_directory, write_file
from rmqcluster.base.commands import Command
from rmqcluster.deploy.pki import contents, issuing, pem
from rmqcluster.deploy.pki.issuing import KeyPair
from rmqcluster.deploy.pki.model import AuthorityStage, Leaf, PemFiles
from rmqcluster.errors import Busy, ConfigurationError

BUNDLE = "ca.pem"  # the certificates of all CAs that clients have to trust; it holds no secret
CURRENT = "ca.key"  # the CA that issues certificates now
NEXT = "ca-next.key"  # during a replacement: the new CA, which is trusted but issues nothing yet
PREVIOUS = "ca-previous.pem"  # during a replacement: the certificate of the old CA, which is still trusted
EXPIRED = "ca-expired.key"  # the last CA that was replaced because it had expired; kept in case the clock was wrong


def has_authority(directory: Path) -> bool:
    """Tell whether the directory has the file of the current CA. Its content is not checked."""
    return os.path.lexists(directory / CURRENT)


def ensure(
    directory: Path, leaves: Sequence[Leaf], *, renew: bool = False, also_trusted: Path | None = None
) -> dict[str, PemFiles]:
    """Create or update the CA bundle and the certificate of each leaf, and return each leaf's files by its name.

    A directory without a CA or a bundle gets a new CA, and so does one whose CA has expired. A CA that ends too soon is
    extended. An existing certificate is kept, unless it is unreadable, does not match its key, lacks a host, ends too
    soon, was issued by another CA, or `renew` is set. Only `renew` drops a name that the leaf no longer asks for.
    `also_trusted` is a file with further CAs for the bundle.
    """
    other_authorities = pem.authorities(also_trusted) if also_trusted else []
    with _locked(directory):
        authority = _authority(directory)
        if _has_expired(authority.certificate):
            authority = _replace_expired(directory, authority)
        if pem.ends_too_soon(authority.certificate):
            authority = issuing.extended(authority)
            write_file(directory / CURRENT, authority.as_pem())
        own_authority_files = [directory / name for name in (CURRENT, NEXT, PREVIOUS) if (directory / name).exists()]
        trusted = [*other_authorities, *(pem.certificates(path)[0] for path in own_authority_files)]
        bundle = b"".join(sorted({certificate.public_bytes(Encoding.PEM) for certificate in trusted}))
        if not (directory / BUNDLE).exists() or (directory / BUNDLE).read_bytes() != bundle:
            write_file(directory / BUNDLE, bundle, 0o644)
        files_by_leaf = {}
        for leaf in leaves:
            path = directory / f"{leaf.name}.pem"
            if renew or not _can_be_kept(path, leaf, authority):
                spare_hosts = (
                    leaf.spare_hosts if renew else (*leaf.spare_hosts, *sorted(names_of(directory, leaf.name)))
                )
                write_file(path, issuing.new_leaf(replace(leaf, spare_hosts=spare_hosts), authority).as_pem())
            files_by_leaf[leaf.name] = PemFiles(directory / BUNDLE, path, path)
        return files_by_leaf


def names_of(directory: Path, leaf_name: str) -> set[str]:
    """Return the names and addresses in a leaf's present certificate, or none if that cannot be read."""
    try:
        return contents.alternative_names((directory / f"{leaf_name}.pem").read_bytes())
    except OSError:
        return set()


def stage(directory: Path) -> AuthorityStage:
    """Tell from the files in the directory how far a replacement of the CA has got."""
    if (directory / NEXT).exists():
        return AuthorityStage.BOTH_TRUSTED
    return AuthorityStage.REISSUED if (directory / PREVIOUS).exists() else AuthorityStage.SINGLE


def advance(directory: Path) -> AuthorityStage:
    """Move to the next stage of replacing the CA, and return that stage.

    Call `ensure` afterwards, to bring the bundle and the leaves into line.
    """
    with _locked(directory):
        authority = _authority(directory)
        current_stage = stage(directory)
        if current_stage is AuthorityStage.SINGLE:
            write_file(directory / NEXT, issuing.new_authority().as_pem())
        elif current_stage is AuthorityStage.BOTH_TRUSTED:
            write_file(directory / PREVIOUS, authority.certificate.public_bytes(Encoding.PEM), 0o644)
            (directory / NEXT).replace(directory / CURRENT)
        else:
            (directory / PREVIOUS).unlink()
        sync_directory(directory)
        return stage(directory)


def after_stage(directory: Path) -> str:
    """Say what the operator has to do once the servers have the current stage of replacing the CA."""
    bundle = directory / BUNDLE
    again = f"type again: {Command('rotate ca')}"
    return {
        AuthorityStage.BOTH_TRUSTED: f"Change 1 of 3 is done. Give {bundle} to all clients, then {again}",
        AuthorityStage.REISSUED: f"Change 2 of 3 is done. To stop trusting the old CA, {again}",
        AuthorityStage.SINGLE: f"Done. Give {bundle} to all clients, in place of the old one.",
    }[stage(directory)]


def _authority(directory: Path) -> KeyPair:
    """Load the current CA, or create one if the directory has never had any."""
    path = directory / CURRENT
    if not has_authority(directory):
        if (directory / BUNDLE).exists():
            raise ConfigurationError(
                f"{path}, the key of the CA, is missing. Copy it from where {directory} was made; "
                "for a new CA, which no client trusts yet, remove the whole directory"
            )
        write_file(directory / ".gitignore", b"*\n", 0o644)
        write_file(path, issuing.new_authority().as_pem())
    certificate = pem.certificates(path)[0]
    key = pem.private_key(path)
    if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
        raise ConfigurationError(f"{path} is not a CA that rmqcluster has made. Put the original back")
    return KeyPair(certificate, key)


def _has_expired(certificate: x509.Certificate) -> bool:
    return certificate.not_valid_after_utc < datetime.now(UTC)


def _replace_expired(directory: Path, expired: KeyPair) -> KeyPair:
    """Replace the current CA, and return the new one. That takes no stages, since nobody accepts the old one any more.

    If a replacement has begun, its CA is used, because clients may trust that already.
    """
    write_file(directory / EXPIRED, expired.as_pem())
    successor = directory / NEXT
    if not successor.exists() or _has_expired(pem.certificates(successor)[0]):
        write_file(successor, issuing.new_authority().as_pem())
    (directory / PREVIOUS).unlink(missing_ok=True)
    successor.replace(directory / CURRENT)
    sync_directory(directory)
    return _authority(directory)


def _can_be_kept(path: Path, leaf: Leaf, authority: KeyPair) -> bool:
    """Tell whether the certificate in the file can be kept.

    It has to come from this CA, match its key, cover the leaf's hosts, and not end too soon.
    """
    try:
        certificate = pem.certificates(path)[0]
        key = pem.private_key(path)
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ConfigurationError, x509.ExtensionNotFound):
        return False
    return (
        pem.is_issuer(authority.certificate, of=certificate)
        and key.public_key() == certificate.public_key()
        and set(issuing.alternative_names(leaf.hosts)) <= set(names)
        and not pem.ends_too_soon(certificate)
    )


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    """Create the directory if necessary, and lock it, so that two commands at once do not each create a CA.

    Raises Busy if another command keeps the lock for too long.
    """
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with locked(directory, Busy):
            yield
    except OSError as error:
        raise ConfigurationError(
            f"certificates cannot be kept in {directory} ({error.strerror}). Check its owner, mode and free space"
        ) from None
