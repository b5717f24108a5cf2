"""Reads the text files that people write: in UTF-8, with or without a byte order mark, and with any line ends."""

import os
import re
import stat
from encodings import utf_8_sig  # Python loads a codec on first use, when a supervisor may be unable to import.
from pathlib import Path
from typing import IO

from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError

MIB = 1024 * 1024


def read_text(path: Path, limit_bytes: int = MIB, *, pipes: bool = False) -> str:
    """Return the text of a UTF-8 file, without any byte order mark, and with line feeds as line ends.

    With `pipes`, the path may be a named pipe, such as `<(command)` makes; the call then waits for its writer. Raises
    ConfigurationError, which names the file and never shows its content.
    """
    return as_text(read_bytes(path, limit_bytes, pipes=pipes), str(path))


def read_bytes(path: Path, limit_bytes: int = MIB, *, pipes: bool = False) -> bytes:
    """Return a file's content unchanged.

    Raises ConfigurationError if it is unreadable or exceeds `limit_bytes`. Without `pipes`, it also has to be a regular
    file.
    """
    name = printable(str(path), 400)
    try:
        mode = path.stat().st_mode
        if stat.S_ISDIR(mode):
            raise ConfigurationError(f"{name} is a directory, not a regular file; replace it with one")
        if not stat.S_ISREG(mode) and not pipes:
            raise ConfigurationError(f"{name} is not a regular file; replace it with one")
        with os.fdopen(os.open(path, os.O_RDONLY | (0 if pipes else os.O_NONBLOCK)), "rb") as stream:
            return read_stream(stream, name, limit_bytes)
    except FileNotFoundError:
        raise ConfigurationError(f"{name} does not exist; create it, or correct its path") from None
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or "not a usable path"
        raise ConfigurationError(f"{name} cannot be read ({reason}); check its owner and mode") from None


def read_stream(stream: IO[bytes], name: str, limit_bytes: int = MIB) -> bytes:
    """Read a stream to its end. Raises ConfigurationError as soon as one byte more than `limit_bytes` was read."""
    content = stream.read(limit_bytes + 1)
    if len(content) > limit_bytes:
        limit = f"{limit_bytes // MIB} MiB" if limit_bytes % MIB == 0 else f"{limit_bytes / 1024:g} KiB"
        raise ConfigurationError(f"{name} is larger than {limit}, which is the limit; is it the right file?")
    return content


def as_text(content: bytes, name: str) -> str:
    """Decode the content of the file `name` as `read_text` does. Raises ConfigurationError if it is not UTF-8 text."""
    return re.sub(r"\r\n?", "\n", decode(content, name))


def decode(content: bytes, name: str) -> str:
    """Decode the content of the file `name`, and keep its line ends. Raises ConfigurationError if it is not UTF-8 text.

    UTF-16 without a mark is valid UTF-8, but has NUL bytes. PowerShell's `>>` appends it to any file.
    """
    try:
        text, _ = utf_8_sig.decode(content)
    except UnicodeDecodeError as error:
        line, problem = error.object.count(b"\n", 0, error.start) + 1, "is not UTF-8 text"
    else:
        if "\0" not in text:
            return text
        line, problem = text.count("\n", 0, text.index("\0")) + 1, "contains a NUL byte, so it may be in UTF-16"
    raise ConfigurationError(f"{printable(name, 400)}: line {line} {problem}; save the file as UTF-8")


def searchable(content: bytes) -> str:
    """Return a text in which to look for ASCII words, whatever the content is. Never take a value from it."""
    return utf_8_sig.decode(content, "ignore")[0].replace("\0", "")
