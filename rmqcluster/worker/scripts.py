"""Why a task's script does not start. The kernel only says "No such file" or "Exec format error"."""

import codecs
from pathlib import Path

from rmqcluster.text import printable

HEAD_BYTES = 256  # the kernel reads no more of the first line
NOT_STARTED = (2, 126, 127)  # exit codes of an interpreter that was given a wrong option, and of `env`


def wrong_line_endings(path: Path) -> str:
    """Words for a carriage return in the `#!` line, else "". Some interpreters run such a script all the same."""
    line = _first_line(path)
    if line.startswith(b"#!") and b"\r" in line:
        return f"{path.name} has Windows line endings (CRLF); save it with LF line endings"
    return ""


def why_not_started(path: Path) -> str:
    """What is wrong with its first line; "" if nothing that can be seen."""
    line = _first_line(path)
    if line.startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return f"{path.name} begins with a byte order mark (BOM); save it as UTF-8 without one, with LF line endings"
    if not line.startswith(b"#!"):
        return f"{path.name} does not begin with a line like #!/bin/sh; add one" if line and b"\0" not in line else ""
    if words := wrong_line_endings(path):
        return words
    interpreter = next(iter(line[2:].decode("utf-8", "replace").split()), "/")
    try:
        Path(interpreter).stat()
    except (OSError, ValueError):
        return f"{path.name} needs {printable(interpreter)}, which this worker lacks; add it to the workers' image"
    return ""


def _first_line(path: Path) -> bytes:
    try:
        with path.open("rb") as stream:
            return stream.readline(HEAD_BYTES)
    except OSError:
        return b""
