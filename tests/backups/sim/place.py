"""A destination in memory, which can be away, full, unmounted or damaged, and can lose its answers."""

import math
from collections.abc import Callable

from rmqcluster.destinations.storage import StorageFailed, StorageFull
from tests.backups.sim.ledger import Cut


class Place:
    def __init__(self, name: str, limit_bytes: int | None = None) -> None:
        self.name = name
        self.limit_bytes = limit_bytes  # of a local volume
        self.ever_held: dict[Cut, set[str]] = {}  # with the names of each one's manifest
        self.wiped = 0  # when it last was, in the ledger's order
        self.is_destroyed = False
        self.was_full = False
        self.share: dict[str, bytes] = {}
        self.mount_point: dict[str, bytes] = {}  # what is seen and written while the share is not mounted
        self.is_mounted = True
        self.is_away = False
        self.capacity_bytes: int | None = None
        self.loses_answers = 0  # So many of the next writes happen, and fail.
        self.harmed: dict[str, float] = {}  # the objects that somebody has deleted or changed, and when
        self.is_tampered = False
        self.has_rotted = False  # Bytes have changed, which only reading them shows.

    @property
    def objects(self) -> dict[str, bytes]:
        return self.share if self.is_mounted else self.mount_point

    def size(self, folder: str = "") -> int:
        """Return the bytes in all folders of this name. Names of the very same bytes are hard links of one file."""
        return sum({id(data): len(data) for name, data in self.objects.items() if folder in name}.values())

    def forget(self, name: str) -> None:
        """Note that this name is no longer that of an earlier point's manifest."""
        for names in self.ever_held.values():
            names.discard(name)

    def note(self, point: Cut, name: str) -> None:
        self.forget(name)
        if point not in self.ever_held:
            point.places.append(self)
        self.ever_held.setdefault(point, set()).add(name)

    def folders(self, point: Cut) -> list[str]:
        """Return the prefix of each repository that has the point's manifest. It is "" unless that was set aside."""
        return sorted(name.rpartition("points/")[0] for name in self.ever_held.get(point, ()) if name in self.share)

    def last_before(self, number: int) -> Cut | None:
        held = (point for point in self.ever_held if point.number < number and "" in self.folders(point))
        return max(held, key=lambda point: point.number, default=None)

    def harm(self, name: str, how: str, order: int) -> None:
        """Delete an object, cut it short, or change a byte. A listing never shows the last, so it stays news."""
        self.is_tampered = True
        self.has_rotted |= how == "change"
        self.harmed[name] = math.inf if how == "change" else max(order, self.harmed.get(name, 0))
        data = self.share.pop(name)
        if how != "delete":
            links = [name, *(other for other, same in self.share.items() if same is data)]
            self.harmed |= dict.fromkeys(links, self.harmed[name])
            self.share |= dict.fromkeys(links, data[:-1] + (b"" if how == "cut" else bytes([data[-1] ^ 1])))


class Connection:
    """One process's `Storage`. Anything can happen in `step`, which precedes each call."""

    def __init__(
        self,
        place: Place,
        step: Callable[[str], None] = lambda _: None,
        wrote: Callable[[Place, str], None] = lambda *_: None,
        prefix: str = "",
    ) -> None:
        self._place = place
        self._step = step
        self._wrote = wrote
        self._prefix = prefix

    def __str__(self) -> str:
        return f"{self._place.name}/{self._prefix}".rstrip("/")

    def get(self, name: str) -> bytes | None:
        return self._reach(f"get {name}").get(self._prefix + name)

    def list(self, folder: str) -> dict[str, int]:
        found, start, skipped = self._reach(f"list {folder}"), f"{self._prefix}{folder}/", len(self._prefix)
        return {
            name[skipped:]: len(data)
            for name, data in found.items()
            if name.startswith(start) and "/" not in name[len(start) :]
        }

    def put(self, name: str, data: bytes) -> None:
        self._reach(f"put {name}")
        self._write(name, data)

    def put_if_absent(self, name: str, data: bytes) -> bool:
        if self._prefix + name in self._reach(f"put {name}"):
            return False
        self._write(name, data)
        return True

    def delete(self, name: str) -> None:
        self._reach(f"delete {name}").pop(self._prefix + name, None)
        self._answer()

    def below(self, folder: str) -> "Connection":
        return Connection(self._place, self._step, self._wrote, f"{self._prefix}{folder}/")

    def duplicate(self, name: str, new_name: str) -> None:
        found = self._reach(f"link {name}")
        if name not in found:
            raise StorageFailed(f"{self} has no {name}")
        found.setdefault(new_name, found[name])
        for point, names in self._place.ever_held.items():
            if name in names:
                self._place.note(point, new_name)
        self._answer()

    def delete_folder(self, folder: str) -> None:
        for name in sorted(name for name in self._reach(f"list {folder}") if name.startswith(f"{folder}/")):
            self.delete(name)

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
        place.objects[self._prefix + name] = bytes(memoryview(data))  # It is a new file, and no hard link.
        self._wrote(place, self._prefix + name)
        self._answer()

    def _answer(self) -> None:
        if self._place.loses_answers:
            self._place.loses_answers -= 1
            raise StorageFailed(f"{self} has timed out")
