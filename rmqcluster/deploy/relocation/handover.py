"""The two ends of a move between hosts, each of which runs on its host as the broker's user.

The functions raise OSError, or an RmqclusterError if the data is in use or is not the copy that they may act on.
"""

import os
import secrets
import shutil
import stat
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from rmqcluster.base.amounts import mebibytes
from rmqcluster.base.atomic import delete, sync_directory
from rmqcluster.base.config.keyring import COOKIE_FILE, KEYRING_FILE
from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.process import lock
from rmqcluster.base.text import Say, printable
from rmqcluster.broker.node import move_mark
from rmqcluster.broker.node.files import DataVolume
from rmqcluster.broker.node.move_mark import MoveMark
from rmqcluster.deploy.relocation import mirror
from rmqcluster.deploy.relocation.channel import Channel, RemoteMirror, accepted, connected
from rmqcluster.deploy.relocation.copies import DataCopy, Role
from rmqcluster.deploy.relocation.data_directory import DataDirectory
from rmqcluster.deploy.relocation.mirror import Entry, LocalMirror
from rmqcluster.deploy.relocation.transfer import MoveAction, MoveRequest
from rmqcluster.errors import OperationRefused

LOCK_SECONDS = 90.0  # for a member or an earlier transfer that is still ending
PROGRESS_SECONDS = 10.0
SHORT_PASS_SECONDS = 5.0  # after such a pass, little is left for the time in which the member is stopped
PASSES_MAX = 4
UNMOVABLE_MAX = 5
NICENESS = 10  # beside a running broker


def answer(request: MoveRequest, say: Say) -> dict[str, Any]:
    """Carry out the request on this host. Only an inspection has an answer that is not empty."""
    settings = load(request.identity, None, role="client")
    meeting = request.address, request.port, request.key_file
    match MoveAction(request.action):
        case MoveAction.INSPECT:
            return asdict(inspect(settings))
        case MoveAction.RELEASE:
            release(settings, request.token)
        case MoveAction.DISCARD:
            discard(settings)
        case MoveAction.RECEIVE:
            with accepted(*meeting) as sender:
                receive(settings, sender)
        case MoveAction.SEND_AHEAD:
            os.nice(NICENESS)
            with connected(*meeting) as receiver:
                send_ahead(settings, receiver, say)
        case MoveAction.HAND_OVER:
            with connected(*meeting) as receiver:
                hand_over(settings, receiver, say)
    return {}


def copy_here(settings: Settings) -> DataCopy:
    """Return the role and the token of the data on this host. That is quick."""
    if mark := MoveMark.read(settings.paths.mnesia_base):
        return DataCopy(Role.LEFT if mark.has_left else Role.ARRIVING, mark.token)
    return DataCopy(Role.UNMARKED if DataVolume(settings).read().has_data else Role.NOTHING)


def inspect(settings: Settings) -> DataCopy:
    """Return all that a plan needs to know of the data on this host, and change nothing."""
    directory = _directory(settings)
    entries = mirror.listing(directory)
    unmovable = [line for name, entry in entries.items() if (line := _why_unmovable(directory.base / name, entry))]
    nearest = next(path for path in (directory.base, *directory.base.parents) if path.exists())
    storage = ""
    with suppress(FileNotFoundError):
        status = (directory.state_directory / lock.FILE_NAME).stat()
        storage = f"{status.st_ino} {status.st_ctime_ns}"  # no copy can keep both
    return replace(
        copy_here(settings),
        size_bytes=sum(entry.size for entry in entries.values()),
        free_bytes=shutil.disk_usage(nearest).free,
        has_archives=directory.has_archives(),
        unmovable=unmovable[:UNMOVABLE_MAX],
        storage=storage,
    )


def _why_unmovable(path: Path, entry: Entry) -> str:
    if Path(entry.link).is_absolute():
        return f"{printable(str(path))} is a link that leads out of its data. Put what it leads to in its place"
    if stat.S_ISREG(entry.mode) and not os.access(path, os.R_OK) and path.exists():
        return f"the broker's user cannot read {printable(str(path))}. Give it that file, or remove it"
    return ""


def send_ahead(settings: Settings, channel: Channel, say: Say) -> None:
    """Copy the data of a running member, and then what has changed meanwhile, until that takes little time."""
    _begin(settings, channel)
    for _ in range(PASSES_MAX):
        began_at = time.monotonic()
        _copy(settings, channel, say, is_stopped=False)
        if time.monotonic() - began_at < SHORT_PASS_SECONDS:
            break
    channel.ask("end")


def hand_over(settings: Settings, channel: Channel, say: Say) -> None:
    """Complete the copy of a stopped member, and make that the valid one."""
    with _locked(settings):
        _begin(settings, channel)
        _copy(settings, channel, say, is_stopped=True)
        token = secrets.token_hex(16)
        channel.ask("seal", token)
        MoveMark(has_left=True, token=token).write(settings.paths.mnesia_base)
        channel.ask("release")


def _begin(settings: Settings, channel: Channel) -> None:
    if copy_here(settings).role is not Role.UNMARKED:
        raise OperationRefused(f"{settings.paths.mnesia_base} does not have the valid data of {settings.node}")
    channel.ask("begin")


def _copy(settings: Settings, channel: Channel, say: Say, *, is_stopped: bool) -> None:
    said_at = time.monotonic()
    for left_bytes in mirror.update(_directory(settings), RemoteMirror(channel), is_stopped=is_stopped):
        if time.monotonic() - said_at >= PROGRESS_SECONDS:
            said_at = time.monotonic()
            say(f"{mebibytes(left_bytes)} are left to copy")


def receive(settings: Settings, channel: Channel) -> None:
    """Do what the sender asks, until it has finished."""
    base = settings.paths.mnesia_base
    channel.receive()  # the sender has the valid data
    with _locked(settings):
        present = copy_here(settings)
        if not present.is_marked and (present.role is Role.UNMARKED or _directory(settings).has_archives()):
            raise OperationRefused(f"{base} has other data of {settings.node}, which is not overwritten")
        MoveMark().write(base)
        channel.send()
        target = LocalMirror(_directory(settings))
        while _serve(channel, target, base):
            pass


def _serve(channel: Channel, target: LocalMirror, base: Path) -> bool:
    """Carry out one request, and tell whether more will follow."""
    words, content = channel.receive()
    match words:
        case ["listing"]:
            for name, entry in target.listing().items():
                channel.send(name, *entry)
            channel.send()
        case ["digests", name]:
            channel.send(*target.digests(name))
        case ["delete", name]:
            target.delete(name)
        case ["write", name, offset]:
            target.write(name, offset, content)
        case ["finish", name, fields]:
            target.finish(name, Entry(*fields))
        case ["sync"]:
            target.sync()
            channel.send()
        case ["seal", token]:
            MoveMark(token=token).write(base)
            channel.send()
        case ["release" | "end" as request]:
            if request == "release":
                _unmark(base)
            channel.send()
            return False
        case _:
            raise OperationRefused("the sender has another release of rmqcluster. Use the same on both hosts")
    return True


def release(settings: Settings, token: str) -> None:
    """Let a complete copy start, for which the old host has already given up its own with this token."""
    with _locked(settings):
        if MoveMark.read(settings.paths.mnesia_base) == MoveMark(token=token):
            _unmark(settings.paths.mnesia_base)


def discard(settings: Settings) -> None:
    """Delete the data and the cookie on this host if they are marked, and otherwise do nothing."""
    if not copy_here(settings).is_marked:
        return
    with _locked(settings):
        if copy_here(settings).is_marked:
            cookies = (settings.paths.home / name for name in (COOKIE_FILE, KEYRING_FILE))
            for path in (*cookies, *_directory(settings).entries()):
                delete(path)
            sync_directory(settings.paths.mnesia_base)
            _unmark(settings.paths.mnesia_base)


def _unmark(base: Path) -> None:
    (base / move_mark.FILE_NAME).unlink()
    sync_directory(base)


@contextmanager
def _locked(settings: Settings) -> Iterator[None]:
    """Hold the lock that a supervisor and its broker hold while they run."""
    DataVolume(settings).create_directory()
    with closing(lock.DirectoryLock(_directory(settings).state_directory, "a move")) as directory_lock:
        directory_lock.acquire(LOCK_SECONDS, lambda _: None)
        yield


def _directory(settings: Settings) -> DataDirectory:
    return DataDirectory(settings.paths.mnesia_base, settings.node)
