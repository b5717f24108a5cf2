"""Seals a cluster's files, so that only `backup.key` opens them.

The result is a tar file, compressed with gzip and encrypted with age. So standard tools open it too.
"""

import gzip
import hmac
import json
import tarfile
import zlib
from dataclasses import replace
from io import BytesIO
from pathlib import PurePosixPath

from rmqcluster.base.config import files
from rmqcluster.base.text import printable
from rmqcluster.deploy.backups.cluster_files import ENV, ClusterFiles, SavedFile
from rmqcluster.deploy.backups.keys import KEY_FILE, POINTS_KEY_FILE, BackupKeys, Undecryptable, encrypt_to
from rmqcluster.errors import ConfigurationError

UNPACKED_BYTES_MAX = 512 * files.MIB
_FINGERPRINT_DIGITS = 12


def seal(cluster: ClusterFiles, keys: BackupKeys) -> bytes:
    """Return the ciphertext of the files. It differs at each call, so compare their `fingerprint` instead."""
    packed = BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, file in sorted(cluster.files.items()):
            entry = tarfile.TarInfo(name)
            entry.size = len(file.content)
            entry.mode = 0o644 if file.is_public else 0o600
            archive.addfile(entry, BytesIO(file.content))
    return encrypt_to(keys.directory_recipient, gzip.compress(packed.getvalue(), mtime=0))


def fingerprint(cluster: ClusterFiles, keys: BackupKeys) -> str:
    """Return a name for the files' content that anybody may see. The comments and the order in `.env` do not count."""
    secret = keys.points.identity.value.encode()
    hashes = {name: hmac.digest(secret, file.content, "sha256").hex() for name, file in cluster.files.items()}
    content = json.dumps([keys.directory_recipient, {**hashes, ENV: cluster.settings}], sort_keys=True)
    return hmac.digest(secret, content.encode(), "sha256").hex()[:_FINGERPRINT_DIGITS]


def fitting(cluster: ClusterFiles, keys: BackupKeys, limit_bytes: int) -> ClusterFiles:
    """Leave out the files that compress worst, until the sealed rest has at most this size. `.env` always stays."""
    while len(cluster.files) > 1 and len(seal(cluster, keys)) > limit_bytes:
        sizes = {name: len(zlib.compress(file.content)) for name, file in cluster.files.items() if name != ENV}
        largest = max(sizes, key=sizes.__getitem__)
        reason = f"{printable(largest)} does not fit: all files together may have {limit_bytes // 1024} KiB, compressed"
        rest = {name: file for name, file in cluster.files.items() if name != largest}
        cluster = replace(cluster, files=rest, left_out=(*cluster.left_out, reason))
    return cluster


def unseal(sealed: bytes, keys: BackupKeys) -> ClusterFiles:
    """Return the files in a ciphertext.

    Raises ConfigurationError if `keys` are not those of `backup.key`, and Undecryptable.
    """
    if keys.directory is None:
        raise ConfigurationError(
            f"{POINTS_KEY_FILE} does not open the cluster's directory. Use your copy of {KEY_FILE}"
        )
    try:
        with tarfile.open(fileobj=BytesIO(keys.directory.decrypt(sealed)), mode="r:gz") as archive:
            return ClusterFiles(_unpacked(archive))
    except (Undecryptable, tarfile.TarError, zlib.error, EOFError, OSError) as error:
        raise Undecryptable(f"the saved directory cannot be opened: {printable(str(error), 200)}") from error


def _unpacked(archive: tarfile.TarFile) -> dict[str, SavedFile]:
    """Read the archive's files. Raises TarError for anything but regular files with plain relative paths."""
    unpacked = {}
    size = 0
    for entry in archive:
        path = PurePosixPath(entry.name)
        size += entry.size
        is_plain = path.parts and str(path) == entry.name and not path.is_absolute() and ".." not in path.parts
        content = archive.extractfile(entry) if entry.isreg() and is_plain and size <= UNPACKED_BYTES_MAX else None
        if content is None:
            raise tarfile.TarError(f"{entry.name} is not a file of a cluster's directory")
        unpacked[entry.name] = SavedFile(content.read(), is_public=bool(entry.mode & 0o004) and entry.name != ENV)
    if ENV not in unpacked:
        raise tarfile.TarError(f"it has no {ENV}")
    return unpacked
