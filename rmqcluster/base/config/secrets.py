"""Reads secrets from files: errors are specific, and the content is never shown."""

from contextlib import suppress
from pathlib import Path

from rmqcluster.base.config import files
from rmqcluster.errors import ConfigurationError

SECRET_BYTES_MAX = 64 * 1024
# Swarm and Kubernetes mount secrets there, world-readable inside a container that has one user.
MOUNTED_SECRETS = Path("/run/secrets")


class Cleaned(str):
    """A secret without the byte order mark or carriage return of its file.

    A server may store it with them: earlier releases and a shell's `$(cat FILE)` keep both. This is a `str`
    so that it reaches the code that logs in through every interface that takes a password.
    """

    __slots__ = ("verbatim",)
    verbatim: str


def cleaned(text: str, verbatim: str) -> str:
    """`text`, which remembers `verbatim` if that differs."""
    if text == verbatim:
        return text
    found = Cleaned(text)
    found.verbatim = verbatim
    return found


def verbatim(text: str) -> str:
    """The secret with the byte order mark and the carriage return of its file, if that has any."""
    return text.verbatim if isinstance(text, Cleaned) else text


def spellings(text: str) -> tuple[str, ...]:
    """What to log in with, in this order."""
    return (str(text), text.verbatim) if isinstance(text, Cleaned) else (text,)


def read_secret_file(path: Path) -> tuple[str, str | None]:
    """The secret, without a byte order mark and exactly one trailing line end, and a warning or None.

    Raises `ValueError` with what is wrong with the file, never with its content.
    """
    try:
        content = files.read_bytes(path, SECRET_BYTES_MAX)
        mode = path.stat().st_mode
    except (ConfigurationError, OSError) as error:
        raise ValueError(str(error)) from None
    text = files.decode(content).replace("\r\n", "\n")
    if files.UNDECODABLE.search(text):
        what = "contains a NUL byte" if "\0" in text else "is not UTF-8 text"
        raise ValueError(f"{path} {what}; give a text file with the secret alone")
    text = text[:-1] if text.endswith(("\n", "\r")) else text
    if not text:
        raise ValueError(f"{path} is empty; write the secret into it")
    with suppress(UnicodeDecodeError):  # nothing has ever read UTF-16 in another way
        text = cleaned(text, content.decode("utf-8").removesuffix("\n"))
    return text, _warning(path, mode, text)


def _warning(path: Path, mode: int, text: str) -> str | None:
    found = []
    if mode & 0o077 and not path.resolve().is_relative_to(MOUNTED_SECRETS):
        found.append(f"can be read by other users of this machine; chmod 600 {path}")
    if text != text.strip():
        found.append("begins or ends with a space or line end, which is taken as part of the secret")
    elif isinstance(text, Cleaned):
        found.append(
            "has a byte order mark or a Windows line end, which is not part of the secret, "
            "except on a server that already stores the secret with it"
        )
    return f"{path} {'. It also '.join(found)}" if found else None
