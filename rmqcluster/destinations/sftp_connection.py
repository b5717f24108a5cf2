"""One ssh connection to an sftp server, whose channels several threads share. It is opened again when it has ended."""

import io
import logging
import queue
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from paramiko import (
    AuthenticationException,
    ECDSAKey,
    Ed25519Key,
    PKey,
    RSAKey,
    SFTPClient,
    SSHException,
    Transport,
)
from paramiko.ssh_exception import IncompatiblePeer

from rmqcluster.destinations.destination import TO
from rmqcluster.destinations.patience import CallProgress
from rmqcluster.destinations.sftp import SSH_HOST_KEY, SSH_KEY_FILE, SftpDestination
from rmqcluster.destinations.ssh_keys import read_ssh_key
from rmqcluster.destinations.storage import StorageFailed

CHANNELS_MAX = 8  # OpenSSH allows 10 by default.
KEEPALIVE_SECONDS = 30
_KEY_TYPES: dict[str, type[PKey]] = {"ed25519": Ed25519Key, "ecdsa": ECDSAKey, "rsa": RSAKey}
_SIGNATURES = {"ssh-rsa": ("rsa-sha2-512", "rsa-sha2-256")}
# paramiko would print a traceback for each error that it also raises.
_LOG = logging.getLogger(f"{__name__}.paramiko")
_LOG.propagate = False
_LOG.addHandler(logging.NullHandler())


class SftpConnection:
    def __init__(self, destination: SftpDestination, patience_seconds: float) -> None:
        self._destination = destination
        self._patience_seconds = patience_seconds
        kind, text = read_ssh_key(destination.key_file, SSH_KEY_FILE)
        self._key = _KEY_TYPES[kind].from_private_key(io.StringIO(text))
        self._opening = threading.Lock()
        self._session: _Session | None = None

    @contextmanager
    def channel(self, progress: CallProgress) -> Iterator[SFTPClient]:
        """Lend a channel. Raises StorageFailed, and paramiko's errors, after which the caller must `close`."""
        with self._opening:
            progress.step()
            if self._session is None or not self._session.transport.is_active():
                self._session = _Session(self._connect())
            session = self._session
        client = session.take(progress)
        client.progress = progress
        try:
            progress.step()
            yield client
        finally:
            session.idle.put(client)

    def close(self) -> None:
        """End the connection, and with it every call that waits for it."""
        if (session := self._session) is not None:
            session.transport.close()

    def _connect(self) -> Transport:
        destination = self._destination
        with ExitStack() as on_failure:
            connection = socket.create_connection((destination.host, destination.port), self._patience_seconds)
            on_failure.callback(connection.close)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            transport = Transport(connection)
            on_failure.callback(transport.close)
            transport.set_log_channel(_LOG.name)
            transport.banner_timeout = transport.auth_timeout = self._patience_seconds
            kinds = (name for kind, _ in destination.host_keys for name in _SIGNATURES.get(kind, (kind,)))
            transport.get_security_options().key_types = tuple(dict.fromkeys(kinds))
            self._log_in(transport)
            transport.set_keepalive(KEEPALIVE_SECONDS)
            on_failure.pop_all()
        return transport

    def _log_in(self, transport: Transport) -> None:
        destination = self._destination
        try:
            transport.start_client(timeout=self._patience_seconds)
        except IncompatiblePeer:
            raise StorageFailed(
                f"the server of {destination} has no key of the type in {SSH_HOST_KEY}, or only outdated ciphers"
            ) from None
        shown = transport.get_remote_server_key()
        if shown.get_base64() not in (text for _, text in destination.host_keys):
            raise StorageFailed(
                f"the server of {destination} shows the key {shown.fingerprint}, which is not the one in "
                f"{SSH_HOST_KEY}. Nothing was sent. Change that setting only if you know that its key has changed"
            )
        with suppress(AuthenticationException):
            transport.auth_publickey(destination.user, self._key)
        if not transport.is_authenticated():
            raise StorageFailed(
                f"the server of {destination} has not accepted the login. Check the user in {TO}, and that the key in "
                f"{SSH_KEY_FILE} is among its authorized keys"
            )


class _Client(SFTPClient):
    """Counts each answer as progress, so that a long listing or a slow transfer is not taken for a hang."""

    progress = CallProgress()

    def _read_packet(self) -> tuple[int, bytes]:
        packet: tuple[int, bytes] = super()._read_packet()  # type: ignore[misc]
        self.progress.steps += 1
        return packet


class _Session:
    """A connection and its channels."""

    def __init__(self, transport: Transport) -> None:
        self.transport = transport
        self.idle: queue.SimpleQueue[_Client] = queue.SimpleQueue()
        self._tickets = list(range(CHANNELS_MAX))  # one for each channel that may still be opened

    def take(self, progress: CallProgress) -> _Client:
        with suppress(queue.Empty):
            return self.idle.get_nowait()
        with suppress(IndexError):
            is_first = self._tickets.pop(0) == 0
            try:
                channel = self.transport.open_session()
                channel.invoke_subsystem("sftp")
                return _Client(channel)
            except SSHException:
                if is_first:  # Otherwise the server allows fewer channels, and we share those.
                    raise
        while self.transport.is_active():
            progress.step()  # The calls that have the channels end the connection if they stall.
            with suppress(queue.Empty):
                return self.idle.get(timeout=1)
        raise EOFError
