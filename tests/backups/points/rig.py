"""A storage in memory, which records its calls and can be interrupted before any of them."""

from collections.abc import Callable

from rmqcluster.deploy.backups.keys import BackupKey
from rmqcluster.destinations.storage import StorageFull

KEY = BackupKey.generate()


class Killed(Exception):
    """Ends a writer as a kill would: none of its handlers expects this."""


class MemoryStorage:
    def __init__(self, objects: dict[str, bytes] | None = None) -> None:
        self.objects = {} if objects is None else objects
        self.calls: list[tuple[str, str]] = []
        self.before: Callable[[str, str], None] = lambda method, name: None
        self.capacity_bytes: int | None = None
        self.written_bytes = self.read_bytes = self.peak_bytes = 0

    def __str__(self) -> str:
        return "memory"

    @property
    def size(self) -> int:
        return sum(map(len, self.objects.values()))

    def names(self, folder: str) -> list[str]:
        return sorted(name for name in tuple(self.objects) if name.startswith(f"{folder}/"))

    def flip_byte(self, name: str) -> None:
        data = self.objects[name]
        self.objects[name] = data[:-1] + bytes([data[-1] ^ 1])

    def get(self, name: str) -> bytes | None:
        self._note("get", name)
        self.read_bytes += len(self.objects.get(name, b""))
        return self.objects.get(name)

    def list(self, folder: str) -> dict[str, int]:
        self._note("list", folder)
        return {name: len(self.objects[name]) for name in self.names(folder)}

    def put(self, name: str, data: bytes) -> None:
        self._note("put", name)
        self._write(name, data)

    def put_if_absent(self, name: str, data: bytes) -> bool:
        self._note("put_if_absent", name)
        if name in self.objects:
            return False
        self._write(name, data)
        return True

    def delete(self, name: str) -> None:
        self._note("delete", name)
        self.objects.pop(name, None)

    def discard_unfinished(self) -> None:
        pass

    def spare_bytes(self) -> int | None:
        return None if self.capacity_bytes is None else self.capacity_bytes - self.size

    def close(self) -> None:
        pass

    def _write(self, name: str, data: bytes) -> None:
        if self.capacity_bytes is not None and self.size + len(data) > self.capacity_bytes:
            raise StorageFull("memory is full")
        self.objects[name] = data
        self.written_bytes += len(data)
        self.peak_bytes = max(self.peak_bytes, self.size)

    def _note(self, method: str, name: str) -> None:
        self.calls.append((method, name))
        self.before(method, name)
