"""What a repository needs of the place that keeps its objects."""

import re
import secrets
from collections.abc import Iterable, Sequence
from typing import Protocol

from rmqcluster.errors import CommandFailed, ExitCode

UNFINISHED = "unfinished"  # the folder of files that are being written


class StorageFailed(CommandFailed):
    """A destination is away, hangs or refuses. A write that ends in this may still have happened."""

    exit_code = ExitCode.UNREACHABLE


class StorageFull(StorageFailed):
    """A destination has no room, or its quota is used up."""


class ReadableStorage(Protocol):
    """Named objects, such as `points/0000000012`. This is enough to list and to restore points.

    `str` gives the address, without a login. Every call ends, raises only StorageFailed, and may come from any thread.
    """

    def get(self, name: str) -> bytes | None:
        """Return an object's content, or None if there is no such object."""

    def list(self, folder: str) -> dict[str, int]:
        """Return the size of each object in a folder, by its full name. A missing folder is empty."""

    def close(self) -> None:
        """End any connection."""


class Storage(ReadableStorage, Protocol):
    """A storage that can be written. An object appears whole or not at all, and is durable when the call returns."""

    def put(self, name: str, data: bytes) -> None:
        """Create or replace an object."""

    def put_if_absent(self, name: str, data: bytes) -> bool:
        """Create an object. Return False, and change nothing, if its name is taken."""

    def delete(self, name: str) -> None:
        """Delete an object, if it exists. This needs no free space."""

    def discard_unfinished(self) -> None:
        """Remove what interrupted writes have left. A write that is still under way then fails."""

    def spare_bytes(self) -> int | None:
        """Return how much more may be written, or None if that is unknown. It is negative if too much was."""

    def cautions(self) -> Sequence[str]:
        """Return what the writes so far have shown to need the operator's care, each with its remedy."""


def temporary_name(name: str) -> str:
    """Return a unique name under which a file system can keep an object until it is whole."""
    return f"{UNFINISHED}/{name.replace('/', '-')}.{secrets.token_hex(8)}"


def is_temporary(file_name: str) -> bool:
    return re.fullmatch(r"[\w.-]+\.[0-9a-f]{16}", file_name) is not None


def rivals(own: str, file_names: Iterable[str]) -> list[str]:
    """Return the other temporary files for the same object as the file `own`.

    Where a rename overwrites, a writer claims a name in this order: it writes its temporary file, deletes the rivals,
    finds the name free, and renames. Of two writers, the one that looks later either deletes the other's file, whose
    rename then fails, or finds the name taken. So at most one succeeds, and a killed one leaves no lock.
    """
    stem = own.rpartition(".")[0]
    return [name for name in file_names if name != own and name.rpartition(".")[0] == stem and is_temporary(name)]
