"""Downloads series of RabbitMQ into a cache, once per user, and finds out which is the newest to be had.

conda-forge has many series, but gets a new one late. Debian unstable has only one, usually a newer one, which runs on
conda-forge's Erlang. Either way, an installation is a conda environment with `lib/rabbitmq` beside `lib/erlang`.
"""

import fcntl
import os
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from rmqcluster.base.retry import Retry
from rmqcluster.cluster.core import versions
from rmqcluster.deploy.demo import apt, conda
from rmqcluster.errors import NotRunning

ROOT_CACHE = Path("/var/cache/rmqcluster")  # root's brokers run as a user who cannot enter root's home
SUITE = "unstable"
ANSWER_SECONDS = 24 * 3600.0  # how long it is taken for granted that the registries have no newer series
_PACKAGE = "rabbitmq-server"
_COMPLETE = ".rmqcluster-complete"  # this file marks an installation that has finished


@dataclass(frozen=True, slots=True)
class OfferedVersion:
    """A version of RabbitMQ that a registry has."""

    numbers: tuple[int, ...]
    package: apt.DebianPackage | None = None  # None for conda-forge

    @property
    def series(self) -> str:
        return ".".join(map(str, self.numbers[:2]))


def cache() -> Path:
    """Return the directory into which this user's downloads of RabbitMQ are installed."""
    if os.geteuid() == 0:
        return ROOT_CACHE
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache").absolute() / "rmqcluster"


def cached() -> list[Path]:
    """Return the complete installations in the cache."""
    return sorted(marker.parent for marker in cache().glob(f"rabbitmq-*/{_COMPLETE}"))


def install(series: str, say: Callable[[str], None]) -> Path:
    """Return the installation of a series, such as `4.2`. If it is missing, download the latest version of it.

    Raises NotRunning if that fails.
    """
    prefix = _prefix(series)
    if prefix in cached():
        return prefix
    with _locked():
        if prefix not in cached():
            offers, problems = _ask_registries()
            offer = next((offer for offer in offers if offer.series == series), None)
            if offer is None:
                offered = ", ".join(dict.fromkeys(offer.series for offer in offers)) or "none"
                raise NotRunning("\n".join([*problems, f"RabbitMQ {series} cannot be downloaded; on offer: {offered}"]))
            _download(offer, say)
    return prefix


def update(newest_here: versions.Series, say: Callable[[str], None]) -> list[str]:
    """Download the newest series up to `versions.NEWEST`, if a registry has a newer one than `newest_here`.

    Returns the problems that may have kept a newer series away. If one registry fails, the other is used. After a
    call without problems, the registries are not asked again for `ANSWER_SECONDS`.
    """
    if newest_here >= versions.NEWEST or _is_known_newest(newest_here):
        return []
    try:
        with _locked():
            return _update(newest_here, say)
    except NotRunning as error:
        return [str(error)]


def _update(newest_here: versions.Series, say: Callable[[str], None]) -> list[str]:
    say("looking for the newest RabbitMQ")
    offers, problems = _ask_registries()
    newest: tuple[int, ...] = newest_here
    failed_registries = set()
    for offer in offers:
        if not newest_here < offer.numbers[:2] <= versions.NEWEST or offer.package in failed_registries:
            continue
        try:
            if _prefix(offer.series) not in cached():  # another process may have been first
                _download(offer, say)
        except NotRunning as error:
            problems.append(str(error))
            failed_registries.add(offer.package)
        else:
            newest = offer.numbers[:2]
            break
    if not problems:
        _answer_file().write_text(".".join(map(str, newest)))
    return problems


def _is_known_newest(series: versions.Series) -> bool:
    """Tell whether the registries have lately had nothing newer than this series."""
    with suppress(OSError):
        is_recent = 0 <= datetime.now(UTC).timestamp() - _answer_file().stat().st_mtime < ANSWER_SECONDS
        answer = versions.series(_answer_file().read_text())
        return is_recent and answer is not None and answer <= series
    return False


def _answer_file() -> Path:
    """Return the file that names the newest series. A release that knows a later series has its own."""
    return cache() / f"newest-up-to-{versions.NEWEST[0]}.{versions.NEWEST[1]}"


def _prefix(series: str) -> Path:
    return cache() / f"rabbitmq-{series}"


def _ask_registries() -> tuple[list[OfferedVersion], list[str]]:
    """Return what the registries offer, the newest first, and why any of them could not be asked.

    A machine without a Debian mirror has only conda-forge, which is no problem.
    """
    offers: list[OfferedVersion] = []
    problems = []
    try:
        offers += [OfferedVersion(_numbers(version)) for version in conda.find_versions(_PACKAGE, cache())]
    except NotRunning as error:
        problems.append(str(error))
    try:
        if conda.find_program() and (mirror := apt.find_mirror()):  # Debian's package needs conda-forge's Erlang
            package = apt.find_package(mirror, SUITE)
            offers.append(OfferedVersion(_numbers(package.version), package))
    except NotRunning as error:
        problems.append(str(error))
    return sorted(offers, key=lambda offer: offer.numbers, reverse=True), problems


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version)[:3]))


def _download(offer: OfferedVersion, say: Callable[[str], None]) -> None:
    """Install an offer, and mark it as complete. Raises NotRunning if a registry fails."""
    prefix = _prefix(offer.series)
    # An interrupted attempt has left this behind. It cannot be avoided by building elsewhere and renaming,
    # because a conda environment cannot be moved.
    if prefix.exists():
        shutil.rmtree(prefix)
    if package := offer.package:
        say(f"installing RabbitMQ {offer.series} from Debian {SUITE}, with Erlang from conda-forge, into {prefix}")
        conda.create(prefix, f"erlang={package.erlang}", cache())
        apt.unpack(package, prefix / "lib/rabbitmq")
        (prefix / "bin/rabbitmq-server").symlink_to("../lib/rabbitmq/bin/rabbitmq-server")
    else:
        say(f"installing RabbitMQ {offer.series} from conda-forge into {prefix}")
        conda.create(prefix, f"{_PACKAGE}={offer.series}", cache())
    (prefix / _COMPLETE).touch()


@contextmanager
def _locked() -> Iterator[None]:
    """Keep other processes from changing the cache. Raises NotRunning in place of any OSError."""
    try:
        cache().mkdir(parents=True, exist_ok=True)
        cache().chmod(0o755)
        with (cache() / "lock").open("w") as lock:
            Retry(conda.SECONDS, 0.5, (BlockingIOError,)).call(lambda: fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB))
            yield
    except OSError as error:
        raise NotRunning(f"RabbitMQ could not be installed into {cache()}: {error}") from error
