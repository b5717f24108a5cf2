"""Lists and reads the secrets that a worker gives to tasks. Each is a file in one directory."""

import os
import stat
from contextlib import suppress
from pathlib import Path

from rmqcluster.base.config import files
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.protocol.functions import SECRET
from rmqcluster.tasks.protocol.messages import LIST_MAX
from rmqcluster.tasks.worker.refusals import NotAllowed, NotHere

SECRET_BYTES_MAX = 64 * 1024  # A secret becomes an environment variable, for which the kernel allows 128 KiB.


def secret_names(directory: Path | None) -> tuple[str, ...]:
    """Return the sorted names of the secrets that this process can read now.

    Symbolic links count, because Kubernetes mounts secrets through them.
    """
    if directory is not None:
        with suppress(OSError):
            paths = [path for path in directory.iterdir() if SECRET.fullmatch(path.name)]
            return tuple(sorted(path.name for path in paths if os.access(path, os.R_OK) and path.is_file())[:LIST_MAX])
    return ()


def read_secret(directory: Path | None, name: str) -> str:
    """Return a secret's value, without what an editor adds: a byte order mark, and one newline at the end.

    Raises NotHere if this worker lacks the secret, and NotAllowed if its name or content is invalid. No error shows the
    value.
    """
    if not SECRET.fullmatch(name):
        raise NotAllowed(f"{printable(name, 100)} is no secret's name")
    if directory is None:
        raise NotHere(f"this worker has no secret {name}")
    try:
        with open(directory / name, "rb", opener=lambda path, flags: os.open(path, flags | os.O_NONBLOCK)) as file:
            if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                raise NotHere(f"this worker has no secret {name} (it is no plain file)")
            content = file.read(SECRET_BYTES_MAX + 1)
    except OSError as error:
        raise NotHere(f"this worker has no secret {name} ({error.strerror})") from None
    if len(content) > SECRET_BYTES_MAX:
        raise NotAllowed(f"the secret {name} is larger than {SECRET_BYTES_MAX} bytes; mount it as a file instead")
    try:
        return files.decode(content, name).removesuffix("\n").removesuffix("\r")
    except ConfigurationError:
        raise NotAllowed(
            f"the secret {name} is no UTF-8 text; save it as UTF-8, or in Base64 if it is binary"
        ) from None
