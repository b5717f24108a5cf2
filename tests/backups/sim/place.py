"""A destination in memory, which can be away, full, unmounted or damaged, and can lose its answers."""

from collections.abc import Callable

from rmqcluster.destinations.storage import StorageFailed, StorageFull


class Place:
    def __init__(self, name: str) -> None:
        self.name = name
        self.share: dict[str, bytes] = {}
        self.mount_point: dict[str, bytes] = {}  # what is seen and written while the share is not mounted
        self.is_mounted = True
        self.is_away = False
        self.capacity_bytes: int | None = None
        self.loses_answers = 0  # So many of the next writes happen, and fail.
        self.harmed: set[str] = set()  # the objects that somebody has deleted or changed
        self.is_tampered = False
        self.has_rotted = False  # Bytes have changed, which only reading them shows.

    @property
    def objects(self) -> dict[str, bytes]:
        return self.share if self.is_mounted else self.mount_point

    def size(self) -> int:
        return sum(map(len, self.objects.values()))


class Connection:
    """One process's `Storage`. Anything can happen in `step`, which precedes each call."""

    def __init__(
        self, place: Place, step: Callable[[str], None], wrote: Callable[[Place, str], None] = lambda *_: None
    ) -> None:
        self._place = place
        self._step = step
        self._wrote = wrote

    def __str__(self) -> str:
        return self._place.name

    def get(self, name: str) -> bytes | None:
        return self._reach(f"get {name}").get(name)

    def list(self, folder: str) -> dict[str, int]:
        return {name: len(data) for name, data in self._reach(f"list {folder}").items() if name.startswith(folder)}

    def put(self, name: str, data: bytes) -> None:
        self._reach(f"put {name}")
        self._write(name, data)

    def put_if_absent(self, name: str, data: bytes) -> bool:
        if name in self._reach(f"put {name}"):
            return False
        self._write(name, data)
        return True

    def delete(self, name: str) -> None:
        self._reach(f"delete {name}").pop(name, None)
        self._answer()

    def discard_unfinished(self) -> None:
        self._reach("discard")

    def spare_bytes(self) -> int | None:
        self._reach("measure")
        return None if self._place.capacity_bytes is None else self._place.capacity_bytes - self._place.size()

    def close(self) -> None:
        pass

    def _reach(self, what: str) -> dict[str, bytes]:
        self._step(what)
        if self._place.is_away:
            raise StorageFailed(f"{self} does not answer")
        return self._place.objects

    def _write(self, name: str, data: bytes) -> None:
        place = self._place
        if place.capacity_bytes is not None and place.size() + len(data) > place.capacity_bytes:
            raise StorageFull(f"{self} is full")
        place.objects[name] = data
        self._wrote(place, name)
        self._answer()

    def _answer(self) -> None:
        if self._place.loses_answers:
            self._place.loses_answers -= 1
            raise StorageFailed(f"{self} has timed out")
