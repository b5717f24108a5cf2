"""Packs the running rmqcluster for the hosts, with the libraries that a member needs.

Those are pure Python, so a host needs neither pip nor a package index, and may have any kind of processor.
"""

import hashlib
import io
import re
import zipfile
from collections.abc import Iterator
from functools import cache, cached_property
from importlib import metadata, util
from pathlib import Path, PurePosixPath

from rmqcluster import __version__
from rmqcluster.deploy.hosts import layout
from rmqcluster.errors import ConfigurationError

# The module of each library, by its name on PyPI.
LIBRARIES = {
    "click": "click",
    "pika": "pika",
    "prometheus-client": "prometheus_client",
    "python-dotenv": "dotenv",
    "redis": "redis",
    "rich": "rich",
    "tenacity": "tenacity",
}
_LAUNCHER = """\
#!{python} -I
import sys

{path}
from rmqcluster.__main__ import main

sys.exit(main())
"""


class PackedRelease:
    """A copy of rmqcluster. Its name has a hash of its files, so that other code of the same version is an update."""

    def __init__(self, files: dict[str, bytes], parent: PurePosixPath = layout.RELEASES) -> None:
        self.files = files
        content_hash = hashlib.sha256()
        for name, content in sorted(files.items()):
            content_hash.update(f"{name}\0{len(content)}\0".encode() + content)
        self.directory = parent / f"{__version__}-{content_hash.hexdigest()[:12]}"

    @cached_property
    def archive(self) -> bytes:
        buffer = io.BytesIO()
        with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
            for name, content in self.files.items():
                archive.writestr(name, content)
        return buffer.getvalue()

    def launcher(self, python: str, *libraries: PurePosixPath) -> bytes:
        """Return the script that is the command `rmqcluster` on a host with this interpreter, and these libraries."""
        path = "\n".join(f'sys.path.insert(0, "{directory}")' for directory in (*libraries, self.directory))
        return _LAUNCHER.format(python=python, path=path).encode()


def started_by(launcher: bytes) -> str:
    """Return the name of the release that a host's command starts, for a plan."""
    match = re.search(rf'"{layout.RELEASES}/([^"]+)"', launcher.decode(errors="replace"))
    return match[1] if match else "installed by hand"


def version_in(launcher: bytes) -> str | None:
    """Return the version of the release that a host's command starts, or None if it was installed by hand."""
    version, separator, _ = started_by(launcher).rpartition("-")
    return version if separator else None


@cache
def running() -> PackedRelease:
    """Pack the installation that this process runs from. Raises ConfigurationError if it lacks a library."""
    files = dict(_files_of("rmqcluster"))
    for library, module in LIBRARIES.items():
        files.update(_files_of(module))
        # Some libraries look their own version up.
        version = metadata.version(library)
        directory = f"{library.replace('-', '_')}-{version}.dist-info"
        files[f"{directory}/METADATA"] = f"Metadata-Version: 2.1\nName: {library}\nVersion: {version}\n".encode()
    return PackedRelease(files)


def _files_of(module: str) -> Iterator[tuple[str, bytes]]:
    spec = util.find_spec(module)
    if spec is None or spec.origin is None:
        raise ConfigurationError(f"the module {module} is not here, and the hosts need it. Install rmqcluster again")
    top = Path(spec.origin).parent
    for path in top.rglob("*"):
        if path.parent.name != "__pycache__" and path.is_file():
            yield f"{module}/{path.relative_to(top).as_posix()}", path.read_bytes()
