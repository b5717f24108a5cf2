"""Creates and removes the demo's directory, DIR, and writes its files with the right owner and mode.

Its main entries are:

    DIR/state.json   what runs: names, ports and process ids, but no secret
    DIR/secrets/     a file for the cookie and each password, for the owner only; next/ has a rotation's new ones
    DIR/pki/         with TLS: the CA, including its key
    DIR/tls/         ca.pem for clients, and each server's certificate with its key
    DIR/redis/       Redis' log, and its configuration, which has mode 0600 because it contains the password
    DIR/epmd.log
    DIR/backup/      the backup service's settings, and its restore points; their keys are DIR/backup*.key
    DIR/app/         the user's project: all tasks may read REVISION/code and packages-…, only workers REVISION/secrets
    DIR/rabbitmq.conf, DIR/definitions.json, DIR/enabled_plugins   for the user to edit; `up` rolls them out
    DIR/nodeN/       the home of one broker, with mnesia/, conf.d/, log/ and enabled_plugins
    DIR/nodeN/setups/REVISION/   that member's copies of the user's files: the current and the previous ones

If root starts the demo, the brokers, Redis and epmd run as the user `rabbitmq`, who must be able to reach DIR. Below
a directory that this user cannot enter, such as root's home, DIR is therefore a symbolic link to a directory in
/var/lib. That is why the path that the user gave is called `link`, whether or not it is one.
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
OPEN_PARENT = Path("/var/lib")  # holds the real directory if DIR has to be a link
LINKED_PREFIX = "rmqcluster-demo-"


def default_directory() -> Path:
    """Return the directory that DEMO_DIR names, or else `.demo` in the working directory."""
    return Path(os.environ.get(DIRECTORY_VARIABLE) or DEFAULT_DIRECTORY)


@dataclass(frozen=True, slots=True)
class Owner:
    """The user who owns the demo's files and runs its servers. `name` is None for the current user."""

    name: str | None
    uid: int
    gid: int


def find_owner() -> Owner:
    """Return the demo's owner: `rabbitmq` if this process is root, and otherwise the current user.

    Raises NotRunning if the user `rabbitmq` is needed and does not exist.
    """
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
    """Create an empty directory for a demo, and return its real path.

    If `owner` cannot reach `link`, the directory is made in /var/lib, and `link` points to it. Raises OperationRefused
    if either path exists already.
    """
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
    """Remove the demo's directory.

    The target of a symbolic link is removed only if it has the place and the kind of name that `create` gives it.
    """
    link = link.absolute()
    real = link.resolve()
    if link.is_symlink():
        link.unlink()
        if real.parent != OPEN_PARENT or not real.name.startswith(LINKED_PREFIX):
            return
    if real.exists():
        shutil.rmtree(real)


def make_directory(path: Path, owner: Owner, mode: int = 0o755) -> Path:
    """Create a directory if it is missing, set its owner and mode, and return its path."""
    path.mkdir(parents=True, exist_ok=True)
    path.chmod(mode)
    os.chown(path, owner.uid, owner.gid)
    return path


def write(path: Path, text: str | bytes, owner: Owner, mode: int = 0o644) -> Path:
    """Write a file for `owner`, and return its path. The content is never more accessible than `mode` allows."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW | os.O_CLOEXEC, mode)
    with os.fdopen(descriptor, "wb") as file:
        os.fchmod(descriptor, mode)
        os.fchown(descriptor, owner.uid, owner.gid)
        file.write(text.encode() if isinstance(text, str) else text)
    return path


def shipped(name: str) -> str:
    """Return the text of a file that ships with rmqcluster, such as the default `rabbitmq.conf`.

    Raises NotRunning if it is missing, as it is in the members' image.
    """
    try:
        return (assets.ROOT / name).read_text("utf-8")
    except FileNotFoundError:
        raise NotRunning(f"{assets.ROOT / name} is missing: there is no demo inside the image") from None


def tail(path: Path, lines: int = 15, most_bytes: int = 64 * 1024, start: int = 0) -> list[str]:
    """Return the last `lines` lines of a log, or an empty list if the file does not exist.

    Only its last `most_bytes` are read, and nothing before the offset `start`.
    """
    try:
        with path.open("rb") as file:
            size = file.seek(0, os.SEEK_END)
            file.seek(max(start, size - most_bytes))
            text = file.read().decode("utf-8", "replace")
    except FileNotFoundError:
        return []
    return text.splitlines()[-lines:]


def is_reachable(directory: Path, owner: Owner) -> bool:
    """Tell whether `owner` may enter `directory` and every directory above it.

    This looks at owner, group and mode, but not at ACLs. The current user is assumed to have access.
    """
    if owner.name is None:
        return True
    groups = set(os.getgrouplist(owner.name, owner.gid))
    for ancestor in (directory.resolve(), *directory.resolve().parents):
        status = ancestor.stat()
        execute_bit = stat.S_IXOTH
        if status.st_uid == owner.uid:
            execute_bit = stat.S_IXUSR
        elif status.st_gid in groups:
            execute_bit = stat.S_IXGRP
        if not status.st_mode & execute_bit:
            return False
    return True
