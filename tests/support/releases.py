"""Earlier releases, from this repository's history."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from rmqcluster.base.process import syscalls
from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.versions import is_older
from tests.support.common import PATIENCE_SECONDS

ROOT = Path(__file__).parents[2]
PREVIOUS = "6e3c367a"
PREVIOUS_VERSION = "0.19.0"
RELEASE_0_18 = "24dcc2d9"  # cannot run beside this release, but what it stored has to open
SYSTEM_CALLS = """
import os, signal
from rmqcluster import syscalls
vars(os).setdefault("pidfd_open", lambda pid, flags=0: syscalls.pidfd_open(pid))
vars(os).setdefault("memfd_create", syscalls.memfd_create)
vars(signal).setdefault("pidfd_send_signal", syscalls.pidfd_send_signal)
"""


def unpack(commit: str, place: Path) -> Path:
    place.mkdir(exist_ok=True)
    packed = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=True)
    subprocess.run(["tar", "-x"], cwd=place, input=packed.stdout, check=True)
    return place


def is_before_0_19(release: Path) -> bool:
    """Tell whether the release in this directory is from before 0.19.0. Those spell `demo up` and `swarm up`."""
    [version] = re.findall(r'^__version__ = "(.*)"', (release / "rmqcluster/__init__.py").read_text(), re.MULTILINE)
    return is_older(version, "0.19.0")


def on_demo(release: Path) -> str:
    """The word that sends this release's `up` or `app` to the demo."""
    return "demo" if is_before_0_19(release) else "--demo"


def text_of(commit: str, path: str) -> str:
    return subprocess.check_output(["git", "show", f"{commit}:{path}"], cwd=ROOT, text=True)


@contextmanager
def checked_out(commit: str) -> Iterator[Path]:
    """A release that runs on this machine, readable by every user."""
    with TemporaryDirectory(prefix="rmqcluster-release-") as name:
        place = unpack(commit, Path(name))
        place.chmod(0o755)
        # These releases always prefer Debian's RabbitMQ; they have to run the one under test.
        finder, debian = place / "rmqcluster/broker/version.py", '"/usr/lib/rabbitmq/bin"'
        assert debian in finder.read_text()
        finder.write_text(finder.read_text().replace(debian, repr(str(find_scripts(os.environ).directory))))
        if not any(place.glob("rmqcluster/**/syscalls.py")):
            _supply_system_calls(place / "rmqcluster")
        yield place


def _supply_system_calls(package: Path) -> None:
    """Give an early release the calls that it expects in `os` and `signal`, and that conda's Python lacks."""
    shutil.copy(syscalls.__file__, package / "syscalls.py")
    with (package / "__init__.py").open("a") as file:
        file.write(SYSTEM_CALLS)


def install_this_code(installed: Path) -> None:
    """As pip or `git pull` does: in place, under the processes that run."""
    shutil.copytree(ROOT / "rmqcluster", installed / "next", ignore=shutil.ignore_patterns("__pycache__"))
    (installed / "rmqcluster").rename(installed / "previous")
    (installed / "next").rename(installed / "rmqcluster")


def python(release: Path | str, environment, *arguments: str) -> str:
    """The output of a Python that has this release as its PYTHONPATH. Fails the test when it fails."""
    with TemporaryDirectory() as empty:  # no .env, and no other rmqcluster
        done = subprocess.run(
            [sys.executable, *arguments],
            env={**environment, "PYTHONPATH": str(release)},
            cwd=empty,
            capture_output=True,
            text=True,
            timeout=2 * PATIENCE_SECONDS,
            check=False,
        )
    assert done.returncode == 0, f"{release} {arguments}: {done.stdout}{done.stderr}"
    return done.stdout
