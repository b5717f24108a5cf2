"""Builds TLS contexts, and rebuilds them when their PEM files change, so that a renewal needs no restart."""

import ssl
from collections.abc import Callable
from pathlib import Path

from rmqcluster.base.config.settings import TlsSettings


class ReloadingContext:
    """Holds the context that `build` makes from the files, and makes it again when one of them has changed."""

    def __init__(self, build: Callable[[TlsSettings], ssl.SSLContext], files: TlsSettings) -> None:
        self._build = build
        self._files = files
        self._cached: tuple[object, ssl.SSLContext] | None = None  # the `file_stamps`, and the context made then

    def current(self) -> ssl.SSLContext:
        """Return the context for the files as they are now.

        While they are unusable, as they are halfway through a renewal, return the last good context. Raises OSError if
        there has never been one.
        """
        cached = self._cached
        stamps = file_stamps(self._files)
        if cached is None or cached[0] != stamps:
            try:
                cached = self._cached = stamps, self._build(self._files)
            except OSError:  # This includes SSLError.
                if cached is None:
                    raise
        return cached[1]


def file_stamps(files: TlsSettings) -> tuple[object, ...]:
    """Return a value that changes whenever one of the files is written or replaced."""
    paths = files.ca, files.cert, files.key, files.public_cert, files.public_key
    return tuple(_stamp(path) for path in paths if path is not None)


def _stamp(path: Path) -> object:
    """Return a file's inode, time of change and size, or None if it cannot be inspected."""
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_ino, status.st_ctime_ns, status.st_size


def client_context(files: TlsSettings) -> ssl.SSLContext:
    """Return a client's context, which verifies the server's chain and name. Raises OSError.

    Without a CA file it trusts the system's CAs. If the settings have a certificate, the client presents it.
    """
    context = ssl.create_default_context(cafile=files.ca)
    if files.cert is not None or files.key is not None:
        _load_own(context, files)
    return context


def server_context(files: TlsSettings) -> ssl.SSLContext:
    """Return a server's context, which asks for no client certificate. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _load_own(context, files)
    return context


def _load_own(context: ssl.SSLContext, files: TlsSettings) -> None:
    # Without a password argument, OpenSSL would prompt for that of an encrypted key.
    context.load_cert_chain(files.cert or "", files.key, password="")
