"""Reads secrets from files. Errors say exactly what is wrong with a file, but never show its content.

A file is in UTF-8, or in UTF-16 with a byte order mark. One that was saved on Windows may have that mark or a carriage
return. These are not part of the secret, but a server may have stored the secret with them. So a secret from such a
UTF-8 file has two *spellings*, and a login tries both. A secret from a UTF-16 file has only one.
"""

from contextlib import suppress
from pathlib import Path

from rmqcluster.base.config import files
from rmqcluster.errors import ConfigurationError

SECRET_BYTES_MAX = 64 * 1024
# Swarm and Kubernetes mount secrets here. They are world-readable, but such a container has only one user.
MOUNTED_SECRETS = Path("/run/secrets")


class Cleaned(str):
    """A secret from which a byte order mark or carriage return was removed. `verbatim` is the form that has them.

    A server may have stored that form, because earlier releases and a shell's `$(cat FILE)` keep both. This is a `str`
    so that it passes through every interface that takes a password, down to the code that logs in.
    """

    __slots__ = ("verbatim",)
    verbatim: str


def cleaned(text: str, verbatim: str) -> str:
    """Return `text`, as a `Cleaned` that remembers `verbatim` if the two differ."""
    if text == verbatim:
        return text
    secret = Cleaned(text)
    secret.verbatim = verbatim
    return secret


def verbatim(text: str) -> str:
    """Return a `Cleaned` secret with the byte order mark and carriage return that it had, and any other unchanged."""
    return text.verbatim if isinstance(text, Cleaned) else text


def spellings(text: str) -> tuple[str, ...]:
    """Return the forms of a password with which to try logging in, the cleaned one first."""
    return (str(text), text.verbatim) if isinstance(text, Cleaned) else (text,)


def read_secret_file(path: Path) -> tuple[str, str | None]:
    """Return the secret in a UTF-8 or UTF-16 file, and a warning about the file or None.

    A byte order mark and one final line break are removed, and any other CRLF becomes a line feed. Raises `ValueError`,
    which says what is wrong with the file but never shows its content.
    """
    try:
        content = files.read_bytes(path, SECRET_BYTES_MAX)
        mode = path.stat().st_mode
    except (ConfigurationError, OSError) as error:
        raise ValueError(str(error)) from None
    text = files.decode(content).replace("\r\n", "\n")
    if files.UNDECODABLE.search(text):
        problem = "contains a NUL byte" if "\0" in text else "is not UTF-8 text"
        raise ValueError(f"{path} {problem}; give a text file with the secret alone")
    text = text[:-1] if text.endswith(("\n", "\r")) else text
    if not text:
        raise ValueError(f"{path} is empty; write the secret into it")
    # Keep the second spelling, which is the content read as plain UTF-8. That fails for a UTF-16 file, which
    # needs none, because no release ever read it differently.
    with suppress(UnicodeDecodeError):
        text = cleaned(text, content.decode("utf-8").removesuffix("\n"))
    return text, _warning(path, mode, text)


def _warning(path: Path, mode: int, text: str) -> str | None:
    """Return a warning if the secret has suspicious characters, or if other users have any access to its file.

    The mode of a file in `MOUNTED_SECRETS` does not count.
    """
    problems = []
    if mode & 0o077 and not path.resolve().is_relative_to(MOUNTED_SECRETS):
        problems.append(f"can be read by other users of this machine; chmod 600 {path}")
    if text != text.strip():
        problems.append("begins or ends with a space or line end, which is taken as part of the secret")
    elif isinstance(text, Cleaned):
        problems.append(
            "has a byte order mark or a Windows line end, which is not part of the secret, "
            "except on a server that already stores the secret with it"
        )
    return f"{path} {'. It also '.join(problems)}" if problems else None
