"""A host's part in moving a member's data: to another directory of its own, or to and from another host."""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

import rmqcluster
from rmqcluster.base.amounts import mebibytes
from rmqcluster.base.atomic import write_file
from rmqcluster.base.config import table
from rmqcluster.base.config.keyring import COOKIE_FILE, KEYRING_FILE
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.process import programs
from rmqcluster.base.process.privileges import BROKER_USER
from rmqcluster.deploy import remote
from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.relocation import mirror
from rmqcluster.deploy.relocation.copies import SPARE_SHARE
from rmqcluster.deploy.relocation.data_directory import MARK, DataDirectory
from rmqcluster.deploy.relocation.transfer import MoveProgress, MoveRequest

# The member's unit hides these directories, or makes them read-only.
PROTECTED = ("/home", "/root", "/run/user", "/usr", "/boot", "/efi", "/etc")
TEST_SECONDS = 10.0
TAIL_BYTES = 64 * 1024


@dataclass(frozen=True, slots=True)
class DataMove:
    """The way from a member's `present` settings to the `wanted` ones, which may be the same, on one host.

    `owner` has the ids of the broker's user and group.
    """

    present: Settings
    wanted: Settings
    owner: tuple[int, int]

    @property
    def source(self) -> DataDirectory:
        return DataDirectory(self.present.paths.mnesia_base, self.wanted.node)

    @property
    def target(self) -> DataDirectory:
        return DataDirectory(self.wanted.paths.mnesia_base, self.wanted.node)

    @property
    def changes_directory(self) -> bool:
        return not self.source.is_at(self.target)

    @property
    def is_due(self) -> bool:
        """Whether data has to be copied. What the operator has put into the new directory is used as it is."""
        is_free = self.target.is_marked or not self.target.entries()
        return self.changes_directory and bool(self.source.entries()) and is_free

    def obstacles(self) -> Iterator[str]:
        """Yield why the broker could not run with the wanted directory."""
        base = self.target.base
        nearest = next(path for path in (base, *base.parents) if path.exists())
        if any(map(base.resolve().is_relative_to, PROTECTED)) and _is_vacant(base):
            yield f"the service cannot write to {base}. Choose another {table.MNESIA_BASE.name}, such as /srv/rabbitmq"
        elif not os.access(nearest, os.W_OK):
            yield f"{nearest} is on a read-only file system. Mount it for writing"
        elif not self._may("-x", nearest.parent if _is_vacant(base) and nearest == base else nearest):
            yield f"the user {BROKER_USER} cannot reach {base}. Let it enter each directory on the way"
        elif not _is_vacant(base) and not self._may("-w", base):
            yield f"the user {BROKER_USER} cannot write to {base}. Give it that directory, or name another"
        if self.is_due:
            yield from self._obstacles_to_copy(nearest)
        elif self.changes_directory and self.target.is_marked:
            yield (
                f"{base} has only a copy of its data, and {self.source.base} is empty. Mount that disk again. "
                f"If the copy is whole and up to date, delete {base / MARK}"
            )

    def create_directory(self) -> None:
        """Make the wanted directory, and give it to the broker's user unless it is in use."""
        base = self.target.base
        if _is_vacant(base):
            base.mkdir(parents=True, exist_ok=True)
            os.chown(base, *self.owner)
            base.chmod(0o750)

    def copy(self, *, is_stopped: bool) -> Iterator[int]:
        """Copy the data if that is due, and yield from time to time how many bytes are left."""
        if self.is_due:
            self.create_directory()
            self.target.mark(self.source)
            self.source.mark(self.target)
            yield from mirror.update(self.source, mirror.LocalMirror(self.target, self.owner), is_stopped=is_stopped)

    def complete(self) -> None:
        """Copy the rest, and the cookie. The member has to be stopped, and its `.env` must not be replaced before."""
        for _ in self.copy(is_stopped=True):
            pass
        former_home = self.present.paths.home
        home = self.wanted.paths.home
        if home != former_home and (former_home / COOKIE_FILE).exists():
            (home / KEYRING_FILE).unlink(missing_ok=True)
            for name in (COOKIE_FILE, KEYRING_FILE):
                if (file := former_home / name).exists():
                    write_file(home / name, file.read_bytes(), file.stat().st_mode & 0o777, self.owner)

    def _obstacles_to_copy(self, nearest: Path) -> Iterator[str]:
        source = self.source.base.resolve()
        target = self.target.base.resolve()
        if any(target.is_relative_to(entry.resolve()) for entry in self.source.entries()):
            yield f"{target} lies within its data in {source}. Choose another {table.MNESIA_BASE.name}"
        needed_bytes = self.source.size_bytes() * (1 + SPARE_SHARE) - self.target.size_bytes()
        if needed_bytes > (free_bytes := shutil.disk_usage(nearest).free):
            yield (
                f"its data needs {mebibytes(needed_bytes)} in {target}, where {mebibytes(free_bytes)} "
                "are free. Mount the new disk, or make room"
            )

    def _may(self, test: str, path: Path) -> bool:
        """Tell whether the broker's user passes this test of a file, with all the groups that the service gets."""
        user, group = self.owner
        as_owner = ["setpriv", f"--reuid={user}", f"--regid={group}", "--init-groups"] if user != os.getuid() else []
        return programs.run([*as_owner, "test", test, str(path)], TEST_SECONDS).code == 0


def _is_vacant(directory: Path) -> bool:
    """Tell whether a directory is missing, or as empty as a new file system."""
    return not directory.exists() or all(path.name == "lost+found" for path in directory.iterdir())


class TransferProcess(ExitStack):
    """The job of a move between hosts, for the member with these settings and as `owner`. Closing it kills the job."""

    def __init__(self, settings: Settings, owner: tuple[int, int], request: MoveRequest) -> None:
        super().__init__()
        identity = {
            table.NODENAME.name: settings.node,
            table.MNESIA_BASE.name: str(settings.paths.mnesia_base),
            table.BROKER_HOME.name: str(settings.paths.home),
        }
        user, group = owner
        is_other_user = user != os.getuid()
        self._output = self.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 - closed with this stack
        self._process = self.enter_context(
            subprocess.Popen(
                [sys.executable, "-s", "-P", *remote.job_arguments(replace(request, identity=identity))],
                env={**layout.ENVIRONMENT, "PYTHONPATH": str(Path(rmqcluster.__file__).parents[1])},
                cwd="/",
                stdin=subprocess.DEVNULL,
                stdout=self._output,
                stderr=self._output,
                user=user,
                group=group,
                extra_groups=os.getgrouplist(BROKER_USER, group) if is_other_user else None,
            )
        )
        self.callback(self._process.kill)

    def progress(self) -> MoveProgress:
        code = self._process.poll()
        descriptor = self._output.fileno()
        tail = os.pread(descriptor, TAIL_BYTES, max(0, os.fstat(descriptor).st_size - TAIL_BYTES))
        return MoveProgress(code, tail.decode(errors="replace").strip().rpartition("\n")[2])
