"""A password that is read again from its file, so that an application needs no restart when it is rotated."""

from contextlib import suppress
from pathlib import Path

from rmqcluster.base.config.secrets import read_secret_file


class FilePassword(str):
    """A password that remembers which file it came from. As a string, it is the value that was first read.

    It subclasses `str` so that it fits into `Server.password`, and survives copies of the `Server` that keep the
    password.
    """

    __slots__ = ("_last", "_path")
    _last: str
    _path: Path

    @classmethod
    def of(cls, text: str, path: Path) -> "FilePassword":
        """Return the password `text`, which was read from the file `path`."""
        password = cls(text)
        password._last = text
        password._path = path
        return password

    def current(self) -> str:
        """Return the password that the file holds now, or the last good one while the file is unreadable or invalid."""
        with suppress(ValueError):
            self._last, _ = read_secret_file(self._path)
        return self._last
