"""The two ends of a move between hosts, each of which runs on its host with its `MovableData`.

The functions raise OSError, or an RmqclusterError if the data is in use or is not the copy that they may act on.
"""

import os
import secrets
import shutil
import stat
import time
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from rmqcluster.base.amounts import mebibytes
from rmqcluster.base.atomic import delete, sync_directory
from rmqcluster.base.config.load import load
from rmqcluster.base.text import Say, printable
from rmqcluster.broker.node import move_mark
from rmqcluster.broker.node.move_mark import MoveMark
from rmqcluster.deploy.relocation import mirror
from rmqcluster.deploy.relocation.channel import Channel, RemoteMirror, accepted, connected
from rmqcluster.deploy.relocation.copies import DataCopy, Role
from rmqcluster.deploy.relocation.mirror import Entry, LocalMirror
from rmqcluster.deploy.relocation.transfer import MoveAction, MoveRequest
from rmqcluster.deploy.relocation.volumes import BrokerData, MovableData, PostgresData
from rmqcluster.errors import OperationRefused

LOCK_SECONDS = 90.0  # for a server or an earlier transfer that is still ending
PROGRESS_SECONDS = 10.0
SHORT_PASS_SECONDS = 5.0  # after such a pass, little is left for the time in which the server is stopped
PASSES_MAX = 4
UNMOVABLE_MAX = 5
NICENESS = 10  # beside a running broker


def answer(request: MoveRequest, say: Say) -> dict[str, Any]:
    """Carry out the request on this host. Only an inspection has an answer that is not empty."""
    volume: MovableData = (
        PostgresData(Path(request.database))
        if request.database
        else BrokerData(load(request.identity, None, role="client"))
    )
    meeting = request.address, request.port, request.key_file
    match MoveAction(request.action):
        case MoveAction.INSPECT:
            return asdict(inspect(volume))
        case MoveAction.RELEASE:
            release(volume, request.token)
        case MoveAction.DISCARD:
            discard(volume)
        case MoveAction.RECEIVE:
            with accepted(*meeting) as sender:
                receive(volume, sender)
        case MoveAction.SEND_AHEAD:
            os.nice(NICENESS)
            with connected(*meeting) as receiver:
                send_ahead(volume, receiver, say)
        case MoveAction.HAND_OVER:
            with connected(*meeting) as receiver:
                hand_over(volume, receiver, say)
    return {}


def copy_here(volume: MovableData) -> DataCopy:
    """Return the role and the token of the data on this host. That is quick."""
    if mark := MoveMark.read(volume.directory.base):
        return DataCopy(Role.LEFT if mark.has_left else Role.ARRIVING, mark.token)
    return DataCopy(Role.UNMARKED if volume.has_data() else Role.NOTHING)


def inspect(volume: MovableData) -> DataCopy:
    """Return all that a plan needs to know of the data on this host, and change nothing."""
    directory = volume.directory
    entries = mirror.listing(directory)
    unmovable = [line for name, entry in entries.items() if (line := _why_unmovable(directory.base / name, entry))]
    nearest = next(path for path in (directory.base, *directory.base.parents) if path.exists())
    storage = ""
    with suppress(FileNotFoundError):
        if file := volume.lasting_file():
            status = file.stat()
            storage = f"{status.st_ino} {status.st_ctime_ns}"  # no copy can keep both
    return replace(
        copy_here(volume),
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


def send_ahead(volume: MovableData, channel: Channel, say: Say) -> None:
    """Copy the data of a running server, and then what has changed meanwhile, until that takes little time."""
    _begin(volume, channel)
    for _ in range(PASSES_MAX):
        began_at = time.monotonic()
        _copy(volume, channel, say, is_stopped=False)
        if time.monotonic() - began_at < SHORT_PASS_SECONDS:
            break
    channel.ask("end")


def hand_over(volume: MovableData, channel: Channel, say: Say) -> None:
    """Complete the copy of a stopped server, and make that the valid one."""
    with volume.locked(LOCK_SECONDS):
        _begin(volume, channel)
        _copy(volume, channel, say, is_stopped=True)
        token = secrets.token_hex(16)
        channel.ask("seal", token, *volume.access())
        MoveMark(has_left=True, token=token).write(volume.directory.base)
        channel.ask("release")


def _begin(volume: MovableData, channel: Channel) -> None:
    if copy_here(volume).role is not Role.UNMARKED:
        raise OperationRefused(f"{volume.directory.base} does not have the valid data of {volume.directory.node}")
    channel.ask("begin")


def _copy(volume: MovableData, channel: Channel, say: Say, *, is_stopped: bool) -> None:
    said_at = time.monotonic()
    for left_bytes in mirror.update(volume.directory, RemoteMirror(channel), is_stopped=is_stopped):
        if time.monotonic() - said_at >= PROGRESS_SECONDS:
            said_at = time.monotonic()
            say(f"{mebibytes(left_bytes)} are left to copy")


def receive(volume: MovableData, channel: Channel) -> None:
    """Do what the sender asks, until it has finished."""
    base = volume.directory.base
    channel.receive()  # the sender has the valid data
    with volume.locked(LOCK_SECONDS):
        present = copy_here(volume)
        if not present.is_marked and (present.role is Role.UNMARKED or volume.directory.has_archives()):
            raise OperationRefused(f"{base} has other data of {volume.directory.node}, which is not overwritten")
        MoveMark().write(base)
        channel.send()
        target = LocalMirror(volume.directory)
        while _serve(channel, target, volume):
            pass


def _serve(channel: Channel, target: LocalMirror, volume: MovableData) -> bool:
    """Carry out one request, and tell whether more will follow."""
    base = volume.directory.base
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
        case ["seal", token, *access]:
            volume.grant(access)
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


def release(volume: MovableData, token: str) -> None:
    """Let a complete copy start, for which the old host has already given up its own with this token."""
    with volume.locked(LOCK_SECONDS):
        if MoveMark.read(volume.directory.base) == MoveMark(token=token):
            _unmark(volume.directory.base)


def discard(volume: MovableData) -> None:
    """Delete the data on this host if it is marked, with a member's cookie. Otherwise do nothing."""
    if not copy_here(volume).is_marked:
        return
    with volume.locked(LOCK_SECONDS):
        if copy_here(volume).is_marked:
            for path in (*volume.secret_files(), *volume.directory.entries()):
                delete(path)
            sync_directory(volume.directory.base)
            _unmark(volume.directory.base)


def _unmark(base: Path) -> None:
    (base / move_mark.FILE_NAME).unlink()
    sync_directory(base)
