"""TLS contexts that follow their PEM files, so that a renewed certificate needs no restart."""

import ssl
from collections.abc import Callable
from pathlib import Path

from rmqcluster.base.config.settings import TlsSettings


class ReloadingContext:
    """The context that `build` makes of the files, made again when one of them has changed."""

    def __init__(self, build: Callable[[TlsSettings], ssl.SSLContext], files: TlsSettings) -> None:
        self._build, self._files = build, files
        self._made: tuple[object, ssl.SSLContext] | None = None

    def current(self) -> ssl.SSLContext:
        """The last good one while the files are unusable, as halfway through a renewal. Raises OSError without one."""
        made, stamps = self._made, file_stamps(self._files)
        if made is None or made[0] != stamps:
            try:
                made = self._made = stamps, self._build(self._files)
            except OSError:  # SSLError is one
                if made is None:
                    raise
        return made[1]


def file_stamps(files: TlsSettings) -> tuple[object, ...]:
    """Differs once one of the files was written or replaced."""
    paths = files.ca, files.cert, files.key, files.public_cert, files.public_key
    return tuple(_stamp(path) for path in paths if path is not None)


def _stamp(path: Path) -> object:
    try:
        found = path.stat()
    except OSError:
        return None
    return found.st_ino, found.st_ctime_ns, found.st_size


def client_context(files: TlsSettings) -> ssl.SSLContext:
    """Verifies the chain and the name; without a CA, as the system does. Raises OSError."""
    context = ssl.create_default_context(cafile=files.ca)
    if files.cert is not None or files.key is not None:
        _load_own(context, files)
    return context


def server_context(files: TlsSettings) -> ssl.SSLContext:
    """Asks for no client certificate. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _load_own(context, files)
    return context


def _load_own(context: ssl.SSLContext, files: TlsSettings) -> None:
    context.load_cert_chain(files.cert or "", files.key, password="")  # without a password OpenSSL would prompt
