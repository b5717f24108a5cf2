"""Reads the text files that people write: in UTF-8, or in UTF-16 with a byte order mark, and with any line ends."""

import codecs
import os
import re
import stat
from pathlib import Path
from typing import IO

from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError

MIB = 1024 * 1024
# Matches NUL, and the surrogates with which `decode` stands in for invalid bytes.
UNDECODABLE = re.compile("[\0\ud800-\udfff]")


def read_text(path: Path, limit_bytes: int = MIB, *, pipes: bool = False) -> str:
    """Return the text of a file that is in UTF-8, or in UTF-16 with a byte order mark.

    The mark is removed, and every line ends with a line feed alone. With `pipes`, the path may be a named pipe, such as
    `<(command)` makes; the call then waits for its writer. Raises ConfigurationError, which names the file and never
    shows its content.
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


def as_text(content: bytes, name: str, *, replace: bool = False) -> str:
    """Decode a file's content as `read_text` does. Raises ConfigurationError if it is not text.

    With `replace`, bytes that are not UTF-8 become U+FFFD. That suits formats in which only a comment can have them.
    """
    text = re.sub(r"\r\n?", "\n", decode(content))
    if replace:
        text = re.sub("[\ud800-\udfff]", "\ufffd", text)
    if match := UNDECODABLE.search(text):
        line = text.count("\n", 0, match.start()) + 1
        problem = "contains a NUL byte" if match[0] == "\0" else "is not UTF-8 text"
        raise ConfigurationError(f"{printable(name, 400)}: line {line} {problem}; save the file as UTF-8")
    return text


def decode(content: bytes) -> str:
    """Decode UTF-8 or UTF-16, and remove the byte order mark. Line ends stay as they are.

    This never raises: whatever is not valid text becomes characters that match `UNDECODABLE`.
    """
    mark = _mark(content)
    if mark in (b"", codecs.BOM_UTF8):
        return content[len(mark) :].decode("utf-8", "surrogateescape")
    # Asking for the codec by name would import a module, which a supervisor cannot do once it has given up root.
    decoder = codecs.utf_16_le_decode if mark == codecs.BOM_UTF16_LE else codecs.utf_16_be_decode
    text, consumed = decoder(content[2:], "surrogatepass", False)
    return text if consumed == len(content) - 2 else f"{text}\udcff"


def encode(text: str, like: bytes) -> bytes:
    """Reverse `decode`: encode a text with the same encoding and byte order mark as the content `like`."""
    mark = _mark(like)
    if mark in (b"", codecs.BOM_UTF8):
        return mark + text.encode("utf-8", "surrogateescape")
    encoder = codecs.utf_16_le_encode if mark == codecs.BOM_UTF16_LE else codecs.utf_16_be_encode
    return mark + encoder(text, "surrogatepass")[0]


def _mark(content: bytes) -> bytes:
    """Return the byte order mark with which the content begins, or no bytes if it has none."""
    marks = (codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
    return next((mark for mark in marks if content.startswith(mark)), b"")
