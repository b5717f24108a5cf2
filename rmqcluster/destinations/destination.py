"""What a kind of destination says of itself, so that no other module has to know the kinds. Pure.

`str` of a destination is its address without any login. No error repeats a setting's value, which may contain one.
"""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, ClassVar, NamedTuple, Self
from urllib.parse import SplitResult, urlsplit

from rmqcluster.base.config import parse, table
from rmqcluster.base.config.settings import Setting

TO = table.BACKUP_TO.name


class DestinationHost(NamedTuple):
    name: str  # empty for a provider's public server
    setting: str  # the variable that names it


class BackupDestination(ABC):
    """Where restore points go. A kind is a frozen dataclass with a row in `registry.py`."""

    START: ClassVar[str]  # how its addresses begin
    FORM: ClassVar[str]  # such an address, as a message shows it
    SETTINGS: ClassVar[tuple[Setting[Any], ...]] = ()  # all that it reads beside BACKUP_TO
    KEY_FILE: ClassVar[Setting[Path] | None] = None  # the one of those that names a secret file
    # The modules that its storage imports, each with its packages in `requirements/backup.txt`.
    LIBRARIES: ClassVar[Mapping[str, tuple[str, ...]]] = {}

    @classmethod
    @abstractmethod
    def parse(cls, address: str, settings: Mapping[str, str], source: str) -> Self:
        """Return the destination at an address that begins with START. Raises ConfigurationError."""

    @property
    @abstractmethod
    def server(self) -> DestinationHost | None:
        """The host to which it connects, or None if it is a directory of whichever host uses it."""

    @property
    def key_file(self) -> Path | None:
        """The file that KEY_FILE names. A platform has to bring it to the service."""
        return None


def split_url(text: str) -> SplitResult | None:
    """Return the parts of a URL, or None unless it has a host, and neither a query nor a fragment."""
    with suppress(ValueError):
        url = urlsplit(text)
        if url.netloc and "?" not in text and "#" not in text:
            return url
    return None


def server_of(url: SplitResult, default_port: int) -> tuple[str, int] | None:
    """Return a URL's host and port, or None if either is invalid."""
    with suppress(ValueError):
        if url.port != 0:
            return parse.host(url.hostname or ""), url.port or default_port
    return None
