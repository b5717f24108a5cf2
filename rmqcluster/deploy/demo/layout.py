"""The demo's files, and who may read them.

    DIR/state.json   what runs: names, ports, process ids; no secret
    DIR/secrets/     cookie and passwords, one file each, for the owner alone; next/ has those of a rotation
    DIR/pki/         with TLS: the CA, its key included
    DIR/tls/         ca.pem for clients, and each server's certificate with its key
    DIR/redis/       configuration (with the password: 0600), log
    DIR/epmd.log
    DIR/app/         REVISION/code and packages-…, for every task; REVISION/secrets, for the workers alone
    DIR/rabbitmq.conf, DIR/definitions.json, DIR/enabled_plugins   for the user to edit; `up` rolls them out
    DIR/nodeN/       mnesia/, conf.d/, log/, enabled_plugins; the home of that broker
    DIR/nodeN/setups/REVISION/   its copies of the user's files, as it runs now and as it ran before

Started as root, the brokers run as `rabbitmq` and so do Redis and epmd; DIR must then be reachable for that
user. Below a directory that is closed to it (root's home, say) DIR becomes a link to one that is not.
"""

import hashlib
import os
import pwd
import shutil
import stat
from dataclasses import dataclass
from pathlib import Path

from rmqcluster import assets
from rmqcluster.base.process.privileges import BROKER_USER
from rmqcluster.cluster.core.hosts import DEFAULT_DEMO_DIRECTORY, DEMO_DIRECTORY_VARIABLE
from rmqcluster.errors import NotRunning, OperationRefused

DIRECTORY_VARIABLE = DEMO_DIRECTORY_VARIABLE
DEFAULT_DIRECTORY = DEFAULT_DEMO_DIRECTORY
STATE_FILE = "state.json"
OPEN_PARENT = Path("/var/lib")
LINKED_PREFIX = "rmqcluster-demo-"


def default_directory() -> Path:
    """`.demo` here, unless DEMO_DIR says otherwise."""
    return Path(os.environ.get(DIRECTORY_VARIABLE) or DEFAULT_DIRECTORY)


@dataclass(frozen=True, slots=True)
class Owner:
    """The user that everything runs as; `name` is None for the current user."""

    name: str | None
    uid: int
    gid: int


def find_owner() -> Owner:
    """`rabbitmq` for root, else the current user. Raises NotRunning when that user is missing."""
    if os.geteuid() != 0:
        return Owner(None, os.geteuid(), os.getegid())
    try:
        entry = pwd.getpwnam(BROKER_USER)
    except KeyError:
        raise NotRunning(
            f"there is no user {BROKER_USER}, and brokers do not run as root. Run this as another user, or type: "
            f"useradd --system --user-group {BROKER_USER}"
        ) from None
    return Owner(BROKER_USER, entry.pw_uid, entry.pw_gid)


def create(link: Path, owner: Owner) -> Path:
    """Make the empty directory that `link` names, somewhere that `owner` can reach; returns its real path."""
    link = link.absolute()
    if link.is_symlink() or link.exists():
        raise OperationRefused(f"{link} exists but holds no demo: check it, remove it, then try again")
    link.parent.mkdir(parents=True, exist_ok=True)
    real = link
    if not is_reachable(link.parent, owner):
        digest = hashlib.sha256(str(link).encode()).hexdigest()[:8]
        real = OPEN_PARENT / f"{LINKED_PREFIX}{digest}"
        if real.is_symlink() or real.exists():
            raise OperationRefused(f"{real} is left over from another demo of {link}: remove it, then try again")
        link.symlink_to(real)
    real.mkdir(mode=0o755)
    real.chmod(0o755)
    return real


def remove(link: Path) -> None:
    """Remove the demo's directory, and the target of the link only if we created it."""
    link = link.absolute()
    real = link.resolve()
    if link.is_symlink():
        link.unlink()
        if real.parent != OPEN_PARENT or not real.name.startswith(LINKED_PREFIX):
            return
    if real.exists():
        shutil.rmtree(real)


def make_directory(path: Path, owner: Owner, mode: int = 0o755) -> Path:
    path.mkdir(parents=True, exist_ok=True)
    path.chmod(mode)
    os.chown(path, owner.uid, owner.gid)
    return path


def write(path: Path, text: str | bytes, owner: Owner, mode: int = 0o644) -> Path:
    """Write a file that is never more accessible than `mode`."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW | os.O_CLOEXEC, mode)
    with os.fdopen(descriptor, "wb") as file:
        os.fchmod(descriptor, mode)
        os.fchown(descriptor, owner.uid, owner.gid)
        file.write(text.encode() if isinstance(text, str) else text)
    return path


def shipped(name: str) -> str:
    """Text of a file of the repository. Raises NotRunning in the members' image, which has none."""
    try:
        return (assets.ROOT / name).read_text("utf-8")
    except FileNotFoundError:
        raise NotRunning(f"{assets.ROOT / name} is missing: there is no demo inside the image") from None


def tail(path: Path, lines: int = 15, most_bytes: int = 64 * 1024, start: int = 0) -> list[str]:
    """The last lines of a log, from byte `start` on; empty when there is none."""
    try:
        with path.open("rb") as file:
            size = file.seek(0, os.SEEK_END)
            file.seek(max(start, size - most_bytes))
            text = file.read().decode("utf-8", "replace")
    except FileNotFoundError:
        return []
    return text.splitlines()[-lines:]


def is_reachable(directory: Path, owner: Owner) -> bool:
    """May `owner` pass through every directory on the way? Judged by owner, group and mode; ACLs are not read."""
    if owner.name is None:
        return True
    groups = set(os.getgrouplist(owner.name, owner.gid))
    for part in (directory.resolve(), *directory.resolve().parents):
        status = part.stat()
        bit = stat.S_IXOTH
        if status.st_uid == owner.uid:
            bit = stat.S_IXUSR
        elif status.st_gid in groups:
            bit = stat.S_IXGRP
        if not status.st_mode & bit:
            return False
    return True
