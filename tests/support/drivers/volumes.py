"""File systems of a test's own under members' data directories, which it may freeze, break and cut off from power."""

import fcntl
import os
import shutil
import struct
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests.robustness.scene import Scene
from tests.support.drivers.validator import await_whole

SIZE = "4G"
FIFREEZE = 0xC0045877
FITHAW = 0xC0045878
EXT4_IOC_SHUTDOWN = 0x8004587D
WITHOUT_FLUSH = 2  # neither data nor journal is written any more


class LoopVolume:
    """An ext4 in a file, mounted over a directory whose contents it takes over."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._image = directory.with_suffix(".ext4")

    def create(self, inodes: int | None = None) -> None:
        status = self.directory.stat()
        options = f"root_owner={status.st_uid}:{status.st_gid}"
        limit = ("-N", str(inodes)) if inodes else ()
        _run("mkfs.ext4", "-q", "-E", options, *limit, "-d", self.directory, self._image, SIZE)
        _run("find", self.directory, "-mindepth", "1", "-delete")
        self.mount()

    def remove(self) -> None:
        """Its contents go back to the directory."""
        copy = self.directory.with_suffix(".copy")
        if self.directory.is_mount():
            self.unmount()
        self.mount()
        try:
            shutil.rmtree(self.directory / "lost+found")
            _run("cp", "-a", self.directory, copy)
        finally:
            self.unmount()
        copy.replace(self.directory)
        self._image.unlink()

    def mount(self) -> None:
        _run("mount", "-o", "loop", self._image, self.directory)

    def unmount(self) -> None:
        _run("umount", self.directory)
        # A mount namespace that another test made meanwhile has a copy of the mount. That would keep the file system
        # alive, and shut down, for the next mount. Replacing the mount point detaches every copy.
        status = self.directory.stat()
        replacement = self.directory.with_suffix(".new")
        replacement.mkdir(status.st_mode)
        os.chown(replacement, status.st_uid, status.st_gid)
        replacement.replace(self.directory)

    def freeze(self) -> None:
        self._control(FIFREEZE)

    def thaw(self) -> None:
        if self.directory.is_mount():
            with suppress(OSError):  # it is not frozen
                self._control(FITHAW)

    def shut_down(self) -> None:
        """What is not synced is lost, and every access fails until it is mounted again."""
        self._control(EXT4_IOC_SHUTDOWN, WITHOUT_FLUSH)

    def _control(self, request: int, flags: int = 0) -> None:
        descriptor = os.open(self.directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            device = os.fstat(descriptor).st_dev
            backing = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
            is_ours = backing.exists() and self._image.samefile(backing.read_text().strip())
            assert is_ours, f"{self.directory} is not on the file system that this test has made"
            fcntl.ioctl(descriptor, request, struct.pack("I", flags))
        finally:
            os.close(descriptor)


@contextmanager
def own_volumes(scene: Scene, *nodes: str) -> Iterator[list[LoopVolume]]:
    """These members are restarted on loop volumes. After the block they are down, and have their directories back."""
    volumes = [LoopVolume(scene.driver.data_directory(node)) for node in nodes]
    scene.kill(*nodes)
    with ExitStack() as ends:
        for volume in volumes:
            volume.create()
            ends.callback(volume.remove)
        ends.callback(scene.kill, *nodes)
        for volume in volumes:
            ends.callback(volume.thaw)
        scene.driver.start(*nodes)
        await_whole(scene.driver)
        yield volumes


def _run(*argv: str | Path) -> None:
    subprocess.run(argv, check=True, timeout=120)
