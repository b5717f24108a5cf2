"""Real destinations of restore points: MinIO, sshd, and the sftp server of rclone. Tests that use them are `slow`.

Each listens on `host`, which is loopback or an address in the test's own network namespace. `enter` is a command, such
as `ip netns exec NAME`, that runs the server there. Files are in `directory`, so they outlive `stop` and `start`.
"""

import fcntl
import getpass
import os
import secrets
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from rmqcluster.deploy.demo import conda, downloads
from rmqcluster.destinations.destination import BackupDestination
from rmqcluster.destinations.registry import parse_destination
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.redis_server import free_port

BUCKET = "vault"
_CONNECT = "import socket, sys; socket.create_connection((sys.argv[1], int(sys.argv[2])), 5)"
_IS_READY = (
    "import http.client, sys; server = http.client.HTTPConnection(sys.argv[1], int(sys.argv[2]), timeout=5); "
    "server.request('GET', '/minio/health/cluster'); sys.exit(server.getresponse().status != 200)"
)


class StorageServer:
    """`settings` are the lines of a `.env` that send points here."""

    probe = _CONNECT

    def __init__(self, directory: Path, host: str, port: int | None, enter: Sequence[str]) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.host = host
        self.port = port or free_port()
        self.log = directory / "server.log"
        self.data = directory / "data"  # A test may mount a small file system here beforehand.
        self.data.mkdir(exist_ok=True)
        self.settings: dict[str, str] = {}
        self._enter = list(enter)
        self._argv: list[str] = []
        self._environment = {"PATH": os.environ["PATH"], "HOME": str(directory)}
        self._process: subprocess.Popen[bytes] | None = None

    def destination(self, below: str = "", **changes: str) -> BackupDestination:
        """Return the destination of these settings, or a folder below it."""
        settings = self.settings | changes
        return parse_destination(f"{settings['BACKUP_TO']}/{below}", settings)

    def start(self) -> None:
        with self.log.open("ab") as log:
            argv = [*self._enter, *self._argv]
            self._process = subprocess.Popen(
                argv, env=self._environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        wait_until(self._answers, PATIENCE_SECONDS, f"the storage server answers; see {self.log}")

    def stop(self) -> None:
        """Kill it, with its connections."""
        if self._process is not None:
            self.freeze()  # so that it starts no further child
            self._signal(signal.SIGKILL)
            self._process.wait(PATIENCE_SECONDS)
            self._process = None

    def freeze(self) -> None:
        """Let it accept connections, and answer nothing."""
        self._signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        assert self._process is not None
        for pid in _family(self._process.pid):
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def _answers(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, self.log.read_text()
        argv = [*self._enter, sys.executable, "-S", "-c", self.probe, self.host, str(self.port)]
        return subprocess.run(argv, capture_output=True, timeout=PATIENCE_SECONDS, check=False).returncode == 0


class S3Server(StorageServer):
    probe = _IS_READY

    def __init__(self, directory: Path, host: str, port: int | None, enter: Sequence[str]) -> None:
        super().__init__(directory, host, port, enter)
        key_id, secret = f"id{secrets.token_hex(8)}", secrets.token_urlsafe(24)
        (self.data / BUCKET).mkdir(exist_ok=True)
        self.settings = {
            "BACKUP_TO": f"s3://{BUCKET}/shop",
            "BACKUP_S3_ENDPOINT": f"http://{host}:{self.port}",
            "BACKUP_S3_KEY_ID": key_id,
            "BACKUP_S3_SECRET": secret,
        }
        self._argv = [
            str(from_conda_forge("minio", "minio-server", "storage")),
            "server",
            "--quiet",
            "--address",
            f"{host}:{self.port}",
            str(self.data),
        ]
        self._environment |= {"MINIO_ROOT_USER": key_id, "MINIO_ROOT_PASSWORD": secret}
        self._environment |= {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off", "MINIO_CI_CD": "on"}  # little memory

    def configure(self, resource: str, document: str = "", header: str = "") -> None:
        """Send a PUT as the administrator, such as one that creates a bucket."""
        login = f"{self.settings['BACKUP_S3_KEY_ID']}:{self.settings['BACKUP_S3_SECRET']}"
        argv = ["curl", "--silent", "--fail-with-body", "--noproxy", "*", "--request", "PUT", "--user", login]
        argv += ["--aws-sigv4", "aws:amz:us-east-1:s3", "--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        argv += ["--header", "Content-Type: application/xml", "--data-binary", document]
        argv += [*(["--header", header] if header else ()), f"{self.settings['BACKUP_S3_ENDPOINT']}/{resource}"]
        subprocess.run(argv, check=True, timeout=PATIENCE_SECONDS)


class SftpServer(StorageServer):
    """It offers only sftp, to the current user with a key of its own. `options` are further lines of sshd_config."""

    def __init__(
        self, directory: Path, host: str, port: int | None, enter: Sequence[str], options: Sequence[str]
    ) -> None:
        super().__init__(directory, host, port, enter)
        host_key, user_key = (ssh_key(directory / name) for name in ("host_key", "user_key"))
        self.authorized_keys = Path(f"{user_key}.pub")
        self.settings = {
            "BACKUP_TO": f"sftp://{getpass.getuser()}@{host}:{self.port}{self.data}/shop",
            "BACKUP_SSH_KEY_FILE": str(user_key),
            "BACKUP_SSH_HOST_KEY": Path(f"{host_key}.pub").read_text().strip(),
        }
        lines = [*options, f"ListenAddress {host}:{self.port}", f"HostKey {host_key}", "PidFile none", "UsePAM no"]
        lines += [f"AuthorizedKeysFile {self.authorized_keys}", "AuthenticationMethods publickey", "StrictModes no"]
        lines += ["Subsystem sftp internal-sftp", "ForceCommand internal-sftp", "DisableForwarding yes"]
        (directory / "sshd_config").write_text("\n".join(lines) + "\n")
        program = shutil.which("sshd", path=f"{os.environ['PATH']}:/usr/sbin")
        if program is None:
            pytest.skip("needs sshd, which `scripts/setup.sh storage` installs")
        if os.geteuid() == 0:
            Path("/run/sshd").mkdir(0o755, exist_ok=True)  # sshd insists on this empty directory.
        self._argv = [program, "-D", "-e", "-f", str(directory / "sshd_config")]


class RcloneServer(StorageServer):
    """An sftp server that has no hard links, and whose rename overwrites."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, "127.0.0.1", None, ())
        host_key, user_key = (ssh_key(directory / name) for name in ("host_key", "user_key"))
        self.settings = {
            "BACKUP_TO": f"sftp://backup@{self.host}:{self.port}/shop",
            "BACKUP_SSH_KEY_FILE": str(user_key),
            "BACKUP_SSH_HOST_KEY": Path(f"{host_key}.pub").read_text().strip(),
        }
        self._argv = [str(from_conda_forge("rclone", "rclone", "rclone")), "serve", "sftp", str(self.data)]
        self._argv += [f"--addr={self.host}:{self.port}", f"--key={host_key}", f"--authorized-keys={user_key}.pub"]


@contextmanager
def rclone_server(directory: Path) -> Iterator[RcloneServer]:
    server = RcloneServer(directory)
    try:
        server.start()
        yield server
    finally:
        server.stop()


@contextmanager
def s3_server(
    directory: Path, host: str = "127.0.0.1", port: int | None = None, enter: Sequence[str] = ()
) -> Iterator[S3Server]:
    server = S3Server(directory, host, port, enter)
    try:
        server.start()
        yield server
    finally:
        server.stop()


@contextmanager
def sftp_server(
    directory: Path,
    host: str = "127.0.0.1",
    port: int | None = None,
    enter: Sequence[str] = (),
    options: Sequence[str] = (),
) -> Iterator[SftpServer]:
    server = SftpServer(directory, host, port, enter, options)
    try:
        server.start()
        yield server
    finally:
        server.stop()


@contextmanager
def small_disk(directory: Path, size_bytes: int) -> Iterator[None]:
    """Create a directory that is a file system of this size."""
    directory.mkdir(parents=True)
    argv = ["mount", "-t", "tmpfs", "-o", f"size={size_bytes}", "none", directory]
    if subprocess.run(argv, check=False, capture_output=True).returncode:
        pytest.skip("needs the right to mount")
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", directory], check=True)


def ssh_key(path: Path, kind: str = "ed25519", passphrase: str = "") -> Path:
    """Create a private key, and its public one beside it, unless they exist."""
    if not path.exists():
        argv = ["ssh-keygen", "-q", "-t", kind, "-N", passphrase, "-C", "", "-f", str(path)]
        subprocess.run(argv, check=True, timeout=PATIENCE_SECONDS)
    return path


def from_conda_forge(name: str, package: str, directory: str) -> Path:
    """Return a program. The first call downloads it, into a directory in the cache of RabbitMQ's series."""
    prefix = downloads.cache() / directory
    program = prefix / "bin" / name
    prefix.parent.mkdir(parents=True, exist_ok=True)
    with (prefix.parent / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not program.exists():
            installer = conda.find_program() or pytest.skip(f"{name} comes from conda-forge, which needs micromamba")
            argv = [installer, "create", "--yes", "--quiet", "--prefix", str(prefix), "--override-channels"]
            subprocess.run([*argv, "--channel", "conda-forge", package], check=True, timeout=900)
    return program


def _family(pid: int) -> list[int]:
    """Return a process and its descendants. Each connection of sshd has a session of its own."""
    children: list[int] = []
    for path in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):
            children += map(int, path.read_text().split())
    return [pid, *(member for child in children for member in _family(child))]
