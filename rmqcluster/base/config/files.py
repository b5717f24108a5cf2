"""Reads the text files that people write, however their editor saved them."""

import codecs
import os
import re
import stat
from pathlib import Path
from typing import IO

from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError

MIB = 1024 * 1024
UNDECODABLE = re.compile("[\0\ud800-\udfff]")


def read_text(path: Path, limit_bytes: int = MIB, *, pipes: bool = False) -> str:
    """The text of a file in UTF-8, or in UTF-16 with a byte order mark: without that mark, every line end as `\\n`.

    With `pipes`, it may be a named pipe, as `<(command)` makes one; that waits for the writer.
    Raises ConfigurationError, which names the file and never shows its content.
    """
    return as_text(read_bytes(path, limit_bytes, pipes=pipes), str(path))


def read_bytes(path: Path, limit_bytes: int = MIB, *, pipes: bool = False) -> bytes:
    """The content as it is. Raises ConfigurationError."""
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
    """Everything up to the end; never more than one byte past the limit is read. Raises ConfigurationError."""
    content = stream.read(limit_bytes + 1)
    if len(content) > limit_bytes:
        limit = f"{limit_bytes // MIB} MiB" if limit_bytes % MIB == 0 else f"{limit_bytes / 1024:g} KiB"
        raise ConfigurationError(f"{name} is larger than {limit}, which is the limit; is it the right file?")
    return content


def as_text(content: bytes, name: str, *, replace: bool = False) -> str:
    """What `read_text` makes of a file's content. Raises ConfigurationError.

    With `replace`, bytes that are not UTF-8 become U+FFFD: for formats in which only a comment can have them.
    """
    text = re.sub(r"\r\n?", "\n", decode(content))
    if replace:
        text = re.sub("[\ud800-\udfff]", "\ufffd", text)
    if found := UNDECODABLE.search(text):
        line = text.count("\n", 0, found.start()) + 1
        what = "contains a NUL byte" if found[0] == "\0" else "is not UTF-8 text"
        raise ConfigurationError(f"{printable(name, 400)}: line {line} {what}; save the file as UTF-8")
    return text


def decode(content: bytes) -> str:
    """The text without its byte order mark, line ends unchanged. What is not text matches `UNDECODABLE`."""
    mark = _mark(content)
    if mark in (b"", codecs.BOM_UTF8):
        return content[len(mark) :].decode("utf-8", "surrogateescape")
    # Not by the codec's name: that would import a module, which a supervisor cannot do once it has given up root.
    decoder = codecs.utf_16_le_decode if mark == codecs.BOM_UTF16_LE else codecs.utf_16_be_decode
    text, used = decoder(content[2:], "surrogatepass", False)
    return text if used == len(content) - 2 else f"{text}\udcff"


def encode(text: str, like: bytes) -> bytes:
    """The opposite of `decode`, with the encoding and the byte order mark of the content `like`."""
    mark = _mark(like)
    if mark in (b"", codecs.BOM_UTF8):
        return mark + text.encode("utf-8", "surrogateescape")
    encoder = codecs.utf_16_le_encode if mark == codecs.BOM_UTF16_LE else codecs.utf_16_be_encode
    return mark + encoder(text, "surrogatepass")[0]


def _mark(content: bytes) -> bytes:
    marks = (codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
    return next((mark for mark in marks if content.startswith(mark)), b"")
