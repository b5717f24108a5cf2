"""What a repository needs of the place that keeps its objects."""

from typing import Protocol

from rmqcluster.errors import CommandFailed, ExitCode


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
