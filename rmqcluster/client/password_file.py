"""A password that follows its file, so that a rotation needs no restart."""

from contextlib import suppress
from pathlib import Path

from rmqcluster.base.config.secrets import read_secret_file


class FilePassword(str):
    """The password as it was first read. A `str`, so that a `Server` keeps it until it is given another one."""

    __slots__ = ("_last", "_path")
    _last: str
    _path: Path

    @classmethod
    def of(cls, text: str, path: Path) -> "FilePassword":
        found = cls(text)
        found._last, found._path = text, path
        return found

    def current(self) -> str:
        """What the file holds now; the last good value while it is missing or empty."""
        with suppress(ValueError):
            self._last, _ = read_secret_file(self._path)
        return self._last
