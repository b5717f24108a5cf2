"""Reads secrets from files. Errors say exactly what is wrong with a file, but never show its content.

A file that was saved on Windows may have a byte order mark or a carriage return. These are not part of the secret.
"""

import codecs
from contextlib import suppress
from pathlib import Path

from rmqcluster.base.config import files
from rmqcluster.errors import ConfigurationError

SECRET_BYTES_MAX = 64 * 1024
# Swarm and Kubernetes mount secrets here. They are world-readable, but such a container has only one user.
MOUNTED_SECRETS = Path("/run/secrets")
_MARKS = (
    "has a byte order mark or a Windows line end, which is not part of the secret; "
    "if a server refuses the login, set the password there without it"
)


def read_secret_file(path: Path) -> tuple[str, str | None]:
    """Return the secret in a UTF-8 file, and a warning about the file or None.

    A byte order mark and one final line break are removed, and any other CRLF becomes a line feed. Raises `ValueError`,
    which says what is wrong with the file but never shows its content.
    """
    try:
        content = files.read_bytes(path, SECRET_BYTES_MAX)
        mode = path.stat().st_mode
        text = files.decode(content, str(path))
    except (ConfigurationError, OSError) as error:
        raise ValueError(str(error)) from None
    text = text.replace("\r\n", "\n")
    text = text[:-1] if text.endswith(("\n", "\r")) else text
    if not text:
        raise ValueError(f"{path} is empty; write the secret into it")
    return text, _warning(path, mode, content, text)


def _has_marks(content: bytes) -> bool:
    """Tell whether a secret's file has a byte order mark or Windows line end, which a shell's `$(cat FILE)` keeps."""
    return content.startswith(codecs.BOM_UTF8) or b"\r\n" in content or content.endswith(b"\r")


def marked_secret(path: Path | None) -> str | None:
    """Return a secret as `$(cat FILE)` gives it, or None if its file has no such marks or cannot be read."""
    with suppress(ConfigurationError, UnicodeDecodeError):
        if path and _has_marks(content := files.read_bytes(path, SECRET_BYTES_MAX)):
            return content.decode().removesuffix("\n")
    return None


def marks_warning(path: Path | None) -> str | None:
    """Return a warning if this password file has such marks, because a server may have stored them."""
    return f"{path} {_MARKS}" if marked_secret(path) else None


def _warning(path: Path, mode: int, content: bytes, text: str) -> str | None:
    """Return a warning if the secret has suspicious characters, or if other users have any access to its file.

    The mode of a file in `MOUNTED_SECRETS` does not count.
    """
    problems = []
    if mode & 0o077 and not path.resolve().is_relative_to(MOUNTED_SECRETS):
        problems.append(f"can be read by other users of this machine; chmod 600 {path}")
    if text != text.strip():
        problems.append("begins or ends with a space or line end, which is taken as part of the secret")
    elif _has_marks(content):
        problems.append(_MARKS)
    return f"{path} {'. It also '.join(problems)}" if problems else None
