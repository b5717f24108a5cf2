"""Gets the package of RabbitMQ from any suite of this machine's Debian mirror, without installing it.

apt does the work, so its proxies and logins apply, and it checks the signature and the hashes. Its lists go into a
temporary directory, which needs no root and leaves the machine's own state alone.
"""

import os
import platform
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from rmqcluster.base.process import programs
from rmqcluster.base.text import quoted
from rmqcluster.errors import NotRunning

MIRROR_VARIABLE = "DEBIAN_MIRROR"
KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
SECONDS = 600.0
_PACKAGE = "rabbitmq-server"
# apt reads this after the machine's configuration, whose hooks, pins and exceptions are meant for its own sources.
# A mirror may be a frozen copy. Its signature still counts, and an old list can only offer an older package.
_CONFIGURATION = """
#clear APT::Update;
APT::Update::Error-Mode "any";
APT::Default-Release "";
APT::Get::AllowUnauthenticated "false";
Acquire::AllowInsecureRepositories "false";
Acquire::AllowWeakRepositories "false";
Acquire::Check-Valid-Until "false";
Dir::Etc::sourcelist "{work}/sources.list";
Dir::Etc::sourceparts "{work}/empty";
Dir::Etc::preferences "{work}/preferences";
Dir::Etc::preferencesparts "{work}/empty";
Dir::State "{work}";
Dir::State::lists "{work}/lists";
Dir::State::status "/dev/null";
Dir::Cache "{work}";
Dir::Cache::pkgcache "{work}/pkgcache.bin";
Dir::Cache::srcpkgcache "";
"""


@dataclass(frozen=True, slots=True)
class DebianPackage:
    """RabbitMQ as a suite offers it. Its files suit every architecture."""

    mirror: str
    suite: str
    debian_version: str  # such as 4.3.6-1
    version: str  # such as 4.3.6
    erlang: str  # the major release that it was compiled with


def find_mirror() -> str | None:
    """Return the mirror in DEBIAN_MIRROR, else the one that apt uses. Returns None without a mirror, or without apt."""
    if not shutil.which("apt-get"):
        return None
    if named := os.environ.get(MIRROR_VARIABLE):
        return named
    filters = [["Label: Debian"]]
    with suppress(OSError):
        # The label is unknown until the machine has fetched its lists, as in a new container.
        system = platform.freedesktop_os_release()
        if system["ID"] == "debian":
            filters.append(["--no-release-info", f"Release: {system.get('VERSION_CODENAME')}", "Component: main"])
    for words in filters:
        if mirrors := _run(["apt-get", "indextargets", "--format", "$(REPO_URI)", *words]).split():
            return mirrors[0]
    return None


def find_package(mirror: str, suite: str) -> DebianPackage:
    """Return the suite's RabbitMQ. Raises NotRunning if the mirror cannot be read or verified, or has none."""
    with _lists(mirror, suite) as configuration:
        record = _run(["apt-cache", "-c", str(configuration), "show", "--no-all-versions", _PACKAGE])
    version = re.search(r"^Version: ((?:\d+:)?(\d+\.\d+\.\d+)\S*)", record, re.MULTILINE)
    erlang = re.search(r"^Depends: .*\berlang-[\w-]+ \(>= (?:\d+:)?(\d+)", record, re.MULTILINE)
    if not version or not erlang:
        raise NotRunning(f"{_PACKAGE} of Debian {suite} names no version, or no Erlang:\n{quoted(record, 10)}")
    return DebianPackage(mirror, suite, version[1], version[2], erlang[1])


def unpack(package: DebianPackage, directory: Path) -> None:
    """Create `directory` with what the package has in /usr/lib/rabbitmq. Raises NotRunning if it cannot be had."""
    with _lists(package.mirror, package.suite) as configuration:
        work = configuration.parent
        downloads = work / "lists/partial"  # under root, apt downloads as a user who can write only here
        _run(["apt-get", "-c", str(configuration), "download", f"{_PACKAGE}={package.debian_version}"], downloads)
        [archive] = downloads.glob("*.deb")
        _run(["dpkg-deb", "--extract", str(archive), str(work / "files")])
        shutil.move(work / "files/usr/lib/rabbitmq", directory)


@contextmanager
def _lists(mirror: str, suite: str) -> Iterator[Path]:
    """Fetch the suite's list of packages, and yield the configuration file with which apt uses only that."""
    with TemporaryDirectory(prefix="rmqcluster-apt-") as name:
        work = Path(name)
        work.chmod(0o755)
        (work / "empty").mkdir()
        sources, configuration = work / "sources.list", work / "apt.conf"
        sources.touch(0o600)  # the mirror's address may have a login
        sources.write_text(f"deb [signed-by={KEYRING} target=Packages] {mirror} {suite} main\n")
        configuration.write_text(_CONFIGURATION.format(work=work))
        (work / "lists").mkdir()
        (work / "lists").chmod(0o755)
        try:
            _run(["apt-get", "-c", str(configuration), "--quiet", "update"])
        except NotRunning as error:
            raise NotRunning(
                f"Debian {suite} could not be read: {error}\nName a mirror that has it in {MIRROR_VARIABLE}. "
                "If a key is missing, install or update the package debian-archive-keyring"
            ) from None
        yield configuration


def _run(argv: list[str], directory: Path | None = None) -> str:
    """Return the output of a program. Raises NotRunning if it fails."""
    try:
        result = programs.run(argv, SECONDS, cwd=directory, umask=0o022)
    except OSError as error:
        raise NotRunning(f"{argv[0]} could not be started: {error}") from error
    if result.code:
        raise NotRunning(f"{argv[0]} failed:\n{quoted(result.err or result.out, 10)}")
    return result.out
