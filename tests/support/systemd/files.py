"""What the test hosts are made from: a Debian system and wheels, each made once for all checkouts."""

import fcntl
import hashlib
import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from rmqcluster.deploy.demo.downloads import ROOT_CACHE

HERE = Path(__file__).parent
PROJECT = HERE.parents[2]
CACHE = ROOT_CACHE / "systemd-test"
# The Swarm tests know more values of SUITE. Debian's sid has the newest RabbitMQ, and trixie has 4.0.
SUITE = "trixie" if os.environ.get("SUITE") == "trixie" else "sid"
INSTALL_SECONDS = 1200


def system_root() -> Path:
    """Return the root file system, which no host writes to. Making it takes minutes, and a Debian mirror."""
    script = HERE / "install_system.sh"
    return _cached(f"root-{SUITE}", [script], lambda directory: succeed("sh", script, SUITE, directory))


def dependency_wheels() -> Path:
    """Return a directory with what pip needs to build and install rmqcluster, since the hosts are offline."""
    lists = [PROJECT / "requirements" / name for name in ("runtime.txt", "build.txt")]
    python = (system_root() / "usr/bin/python3").readlink().name
    options = ["--no-deps", "--only-binary=:all:", f"--python-version={python.removeprefix('python')}"]
    options += [f"--requirement={path}" for path in lists]

    def download(directory: Path) -> None:
        succeed(sys.executable, "-m", "pip", "download", *options, "--dest", directory)

    return _cached(f"wheels-{python}", lists, download)


def succeed(*argv: str | Path) -> None:
    """Run a program on this machine, and fail the test with its output if it fails."""
    done = subprocess.run(argv, capture_output=True, text=True, timeout=INSTALL_SECONDS, umask=0o022, check=False)
    assert done.returncode == 0, f"{argv}:\n{done.stdout[-2000:]}{done.stderr[-2000:]}"


def _cached(name: str, sources: Sequence[Path], make: Callable[[Path], None]) -> Path:
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in sources)).hexdigest()[:12]
    directory = CACHE / f"{name}-{digest}"
    complete = CACHE / f"{directory.name}.complete"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{directory.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not complete.exists():
            # A killed debootstrap may have left /proc and /sys mounted in it.
            succeed("rm", "-rf", "--one-file-system", directory)
            make(directory)
            complete.touch()
    return directory
