"""Gets the backup service's compiled libraries for a host, on the operator's machine. So hosts still need no pip.

They have the versions of `requirements/backup.txt`. One that is installed here in that version is copied if it fits the
host. pip downloads the others, and checks their hashes. No member ever has them on its path.
"""

import io
import re
import sys
import tempfile
import zipfile
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache
from importlib import metadata, util
from pathlib import Path, PurePosixPath

from rmqcluster import assets
from rmqcluster.base.process import programs
from rmqcluster.base.text import printable
from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.hosts.facts import HostPython, digest
from rmqcluster.destinations import registry
from rmqcluster.errors import CommandFailed

LOCK = "requirements/backup.txt"
DOWNLOAD_SECONDS = 600.0
# The packages that each module needs.
PACKAGES = {
    "pyrage": ("pyrage",),
    **registry.LIBRARIES,
    "psycopg": ("psycopg", "psycopg-binary", "typing-extensions"),
}
_PIN = re.compile(r"^([\w-]+)==(\S+).*((?:\n +--hash=\S+.*)+)", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class PinnedPackage:
    name: str
    version: str
    hashes: tuple[str, ...]

    def __str__(self) -> str:
        return " ".join([f"{self.name}=={self.version}", *self.hashes])


@dataclass(frozen=True, slots=True)
class Libraries:
    """The packages that provide these modules to one kind of interpreter."""

    modules: tuple[str, ...]
    interpreter: HostPython

    @property
    def pins(self) -> list[PinnedPackage]:
        return [_pins()[name] for name in sorted({name for module in self.modules for name in PACKAGES[module]})]

    @property
    def directory(self) -> PurePosixPath:
        """Their place on a host. Its name changes with their content, as a release's does."""
        content = "\n".join([self.interpreter.version, self.interpreter.machine, *map(str, self.pins)])
        return layout.RELEASES / f"libraries-{digest(content.encode())[:12]}"

    def archives(self) -> list[bytes]:
        """Return a zip file for each package. Raises CommandFailed."""
        copies = {pin: _installed_copy(pin, self.interpreter) for pin in self.pins}
        missing = [pin for pin, archive in copies.items() if archive is None]
        return [*filter(None, copies.values()), *(_downloaded(missing, self.interpreter) if missing else ())]


@cache
def _pins() -> dict[str, PinnedPackage]:
    found = _PIN.findall((assets.ROOT / LOCK).read_text())
    return {name: PinnedPackage(name, version, tuple(re.findall(r"--hash=\S+", rest))) for name, version, rest in found}


def _platforms(interpreter: HostPython) -> list[str]:
    """Return the platform tags of the wheels that run there, the best first."""
    levels = [f"manylinux_2_{minor}" for minor in range(interpreter.glibc_minor, 16, -1)]
    return [f"{level}_{interpreter.machine}" for level in (*levels, "manylinux2014")]


def _installed_copy(pin: PinnedPackage, interpreter: HostPython) -> bytes | None:
    """Pack the package as it is installed here. Return None unless that is the pinned one, and would run there."""
    from packaging import tags  # the hosts lack it

    installed = next(iter(metadata.distributions(name=pin.name)), None)
    # A distribution's own build uses the system's libraries, and has no record of its files.
    if installed is None or installed.version != pin.version or installed.read_text("RECORD") is None:
        return None
    version = tuple(map(int, interpreter.version.split(".")))
    platforms = _platforms(interpreter)
    fitting = [*tags.cpython_tags(version, platforms=platforms), *tags.compatible_tags(version, platforms=platforms)]
    if not {*re.findall(r"^Tag: (\S+)", installed.read_text("WHEEL") or "", re.MULTILINE)} & {*map(str, fitting)}:
        return None
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
        for file in installed.files or ():
            if not {"..", "__pycache__"} & {*file.parts}:
                archive.writestr(str(file), file.read_binary())
    return buffer.getvalue()


def _downloaded(pins: Iterable[PinnedPackage], interpreter: HostPython) -> list[bytes]:
    pins = list(pins)
    pip = [sys.executable if util.find_spec("pip") else "python3", "-m", "pip", "--disable-pip-version-check"]
    options = ["--no-deps", "--no-input", "--require-hashes", "--only-binary=:all:", "--implementation=cp"]
    options += [f"--python-version={interpreter.version}", *(f"--platform={tag}" for tag in _platforms(interpreter))]
    with tempfile.TemporaryDirectory(prefix="rmqcluster-") as directory:
        listing = Path(directory, "requirements.txt")
        listing.write_text("".join(f"{pin}\n" for pin in pins))
        try:
            result = programs.run([*pip, "download", *options, "-r", str(listing), "-d", directory], DOWNLOAD_SECONDS)
        except OSError as error:
            result = programs.Completed(1, stderr=f"{pip[0]} cannot be started: {error.strerror}".encode())
        if result.code == 0:
            return [wheel.read_bytes() for wheel in sorted(Path(directory).glob("*.whl"))]
    names = ", ".join(f"{pin.name} {pin.version}" for pin in pins)
    reason = printable(result.err.strip().rpartition("\n")[2], 300).rstrip(".")
    raise CommandFailed(
        f"pip cannot download {names} for Python {interpreter.version} on {interpreter.machine}: {reason}. "
        "This machine needs pip, and a package index or a directory with those wheels in PIP_FIND_LINKS"
    )
