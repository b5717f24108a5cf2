"""Fetches a repository's objects and documents, and checks each against the reference to it."""

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress

from rmqcluster.backups.storing.points import deltas
from rmqcluster.backups.storing.points.manifests import Document
from rmqcluster.backups.storing.points.objects import LABEL, PACKS, Damaged, Stored, unsealed
from rmqcluster.base.parallel import in_parallel
from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.backups.keys import BackupKey
from rmqcluster.destinations.storage import ReadableStorage, StorageFailed
from rmqcluster.errors import CommandFailed


class ObjectReader:
    """Every method raises Damaged or StorageFailed."""

    def __init__(self, storage: ReadableStorage, key: BackupKey) -> None:
        self.storage = storage
        self.key = key
        self.spares: Sequence[ObjectReader] = ()  # of other places, which may have the same objects

    def get(self, name: str) -> bytes | None:
        """Return an object's encrypted bytes, or None if it is missing.

        A bad sector, or a server that has found damage itself, gives an error. It counts as damage if the storage
        serves another object in between two such errors. Otherwise one object could stop all points for good.
        """
        try:
            return self.storage.get(name)
        except StorageFailed:
            self.storage.get(LABEL)
        try:
            return self.storage.get(name)
        except StorageFailed as error:
            self.storage.get(LABEL)
            raise Damaged(self.storage, name, f"cannot be read, unlike other objects there ({error})") from error

    def fetch(self, stored: Stored) -> bytes:
        """Return an object's encrypted bytes, from a spare if they cannot be had here."""
        try:
            return self._fetch_own(stored)
        except (Damaged, StorageFailed):
            for spare in self.spares:
                with suppress(Damaged, StorageFailed):
                    return spare._fetch_own(stored)
            raise

    def _fetch_own(self, stored: Stored) -> bytes:
        data = self.get(stored.name)
        if data is None:
            raise Damaged(self.storage, stored.name, "is missing")
        if not stored.matches(data):
            raise Damaged(self.storage, stored.name, "is damaged or was replaced: its checksum is wrong")
        return data

    def sizes_of(self, objects: Sequence[Stored]) -> dict[str, int]:
        """Return the sizes of those objects that have the right one, here or in a spare."""
        listings = [self.storage.list(PACKS)]
        for spare in self.spares:
            with suppress(StorageFailed):
                listings.append(spare.storage.list(PACKS))
        return {each.name: each.size for each in objects if any(at.get(each.name) == each.size for at in listings)}

    def fetch_intact(self, objects: Iterable[Stored]) -> dict[Stored, bytes]:
        """Fetch several small objects at once, and leave out the damaged ones."""

        def attempt(stored: Stored) -> tuple[Stored, bytes | None]:
            try:
                return stored, self.fetch(stored)
            except Damaged:
                return stored, None

        return {stored: data for stored, data in in_parallel(attempt, set(objects)) if data is not None}

    def content(self, stored: Stored, fetched: Mapping[Stored, bytes] | None = None) -> bytes:
        """Return an object's decrypted content. `fetched` has encrypted objects that are already at hand."""
        return unsealed(self.key, fetched[stored] if fetched and stored in fetched else self.fetch(stored))

    def text(self, document: Document, fetched: Mapping[Stored, bytes] | None = None) -> str:
        text = self.content(document.base, fetched).decode() if document.base else ""
        if isinstance(document.delta, Stored):
            text = deltas.applied(text, parse_json(self.content(document.delta, fetched)))
        elif document.delta is not None:
            text = deltas.applied(text, document.delta)
        if hashlib.sha256(text.encode()).hexdigest() != document.sha256:
            raise CommandFailed(f"a point in {self.storage} was written wrongly: a checksum differs. Choose another")
        return text
