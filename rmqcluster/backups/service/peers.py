"""How the instances of the service read each other's local volumes.

Each one serves its volume with the protocol of `destinations/piped.py`, to whoever has a token that is derived from the
points' key. Only ciphertext travels, and nothing can be written. Two more requests ask for an instance's host, and tell
it of a copy.
"""

import hashlib
import socket
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any

from rmqcluster.access.session import Session
from rmqcluster.backups.service.settings import BackupServiceSettings
from rmqcluster.base.parallel import in_parallel
from rmqcluster.cluster.core.points import PointCopy
from rmqcluster.cluster.store import fields
from rmqcluster.deploy.backups.keys import BackupKey
from rmqcluster.destinations import piped
from rmqcluster.destinations.piped import PipedStorage
from rmqcluster.destinations.storage import StorageFailed

Address = tuple[str, int]
_HOST = "host"
_COPIED = "copied"


class VolumePeers:
    """`names` returns the addresses of the other instances, each of which may resolve to several, or to this one."""

    def __init__(
        self, host: str, key: BackupKey, directory: Path, own: Address, names: Callable[[], Iterable[Address]]
    ) -> None:
        self.copies: dict[str, PointCopy] = {}  # each other host's last report, until the service takes it
        self._host = host
        self._token = hashlib.sha256(b"rmqcluster copies of points " + key.identity.value.encode()).hexdigest()
        self._directory = directory
        self._own = own
        self._names = names
        self._listener: socket.socket | None = None

    @property
    def exist(self) -> bool:
        """Whether there may be another instance."""
        return any(self._names())

    def serve(self) -> None:
        """Begin to serve this volume, unless that has been done. Raises StorageFailed."""
        if self._listener is not None:
            return
        try:
            family = socket.AF_INET6 if ":" in self._own[0] else socket.AF_INET
            self._listener = socket.create_server(self._own, family=family, dualstack_ipv6=self._own[0] == "::")
        except OSError as error:
            raise StorageFailed(
                f"no other host can copy the points, since port {self._own[1]} cannot be opened: {error.strerror}. "
                "End the program that has it"
            ) from error
        arguments = (self._directory, self._listener, self._token, None, {_HOST: self._tell_host, _COPIED: self._note})
        threading.Thread(target=piped.listen, args=arguments, name="peers", daemon=True).start()

    def close(self) -> None:
        listener, self._listener = self._listener, None
        if listener is not None:
            with listener, suppress(OSError):
                listener.shutdown(socket.SHUT_RDWR)  # This also ends the thread that waits for connections.

    def reach(self) -> dict[str, PipedStorage]:
        """Return the volume of each other host that answers. The caller closes them."""
        addresses = {address for found in in_parallel(_resolved, list(self._names())) for address in found}
        volumes: dict[str, PipedStorage] = {}
        for host, volume in in_parallel(self._greet, sorted(addresses)):
            if host in (None, self._host, *volumes):
                volume.close()
            else:
                volumes[str(host)] = volume
        return volumes

    def tell_copied(self, volume: PipedStorage, copy: PointCopy) -> None:
        """Tell another host that this one has its point. Raises StorageFailed."""
        volume.request(_COPIED, asdict(copy))

    def _greet(self, address: Address) -> tuple[str | None, PipedStorage]:
        volume = PipedStorage.connected(f"the volume at {address[0]}", address, self._token)
        with suppress(StorageFailed, fields.Malformed):
            return fields.word(volume.request(_HOST, "").get(_HOST)), volume
        return None, volume

    def _tell_host(self, _: object) -> dict[str, Any]:
        return {_HOST: self._host}

    def _note(self, value: object) -> dict[str, Any]:
        copy: PointCopy = fields.point_copy(value)
        self.copies[copy.host] = copy
        return {}


def peers_of(settings: BackupServiceSettings, session: Callable[[], Session]) -> VolumePeers:
    """Return the instances that the settings name, or else those on the other members' hosts."""

    def names() -> list[Address]:
        hosts = {node.partition("@")[2] for node in session().brokers}
        return [(name, piped.PORT) for name in settings.peers or (sorted(hosts) if len(hosts) > 1 else ())]

    own = (settings.bind_address, piped.PORT)
    return VolumePeers(settings.host, settings.key, Path(str(settings.destination)), own, names)


def _resolved(name: Address) -> set[Address]:
    with suppress(OSError, UnicodeError):
        return {(str(answer[4][0]), name[1]) for answer in socket.getaddrinfo(*name, type=socket.SOCK_STREAM)}
    return set()
