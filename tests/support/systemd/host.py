"""One test host: a container of systemd-nspawn, on an overlay of the shared root file system."""

import os
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

from tests.support.clusters.network import Network
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.systemd import files

WHEELS = "/var/cache/wheels"
ROOT_ENVIRONMENT = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "LANG": "C.UTF-8",
    "HOME": "/root",
}
COMMAND_SECONDS = 2 * PATIENCE_SECONDS
# The arguments are the host's name, the root file system, the wheels, the hierarchy of cgroup v2 and the host's cgroup
# in it. A new systemd refuses cgroup v1, so the host sees only that hierarchy. The mounts are private to this shell,
# so they end with it. With 133, systemd-nspawn asks to be started again.
_POWER_ON = f"""
name=$1 system=$2 wheels=$3 hierarchy=$4 cgroup=/sys/fs/cgroup/$5
mount --bind "$hierarchy" /sys/fs/cgroup
mount -t tmpfs run /run
mount -t overlay root -o "lowerdir=$system,upperdir=disk,workdir=work" root
while :; do
  code=0
  sh -ec 'echo $$ >"$(mktemp -d "$0/boot-XXXX")/cgroup.procs"; exec "$@"' "$cgroup" \
    systemd-nspawn --boot --directory=root --machine="$name" --register=no --keep-unit --link-journal=no \
    --resolv-conf=off --timezone=off --console=read-only --network-namespace-path=/proc/self/ns/net \
    --bind-ro="$wheels:{WHEELS}" || code=$?
  [ $code = 133 ] || exit $code
done
"""


class SystemdHost:
    """A Debian host. RabbitMQ and Redis are installed, and their services are disabled but not masked."""

    def __init__(self, name: str, network: Network, top: Path) -> None:
        self.name = name
        self.address = network.address(name)
        self._network = network
        self._directory = top / name
        self._cgroup = _own_cgroup() / f"{top.name}-{name}"
        self._power: subprocess.Popen[bytes] | None = None
        self.disk = self._directory / "disk"  # what differs from the shared root; change it only while the host is off
        for part in ("disk", "work", "root"):
            (self._directory / part).mkdir(parents=True)

    def run(self, script: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run a script in `bash -e` as root, in /root. This needs no network, and the caller judges the exit code."""
        argv = ["nsenter", f"--target={self._init()}", "--all", "env", "--chdir=/root", "bash", "-ec", script]
        return subprocess.run(
            argv, env=ROOT_ENVIRONMENT, input=stdin, capture_output=True, text=True, timeout=COMMAND_SECONDS
        )

    def type(self, script: str, stdin: str = "") -> str:
        """Run a script that has to succeed, and return its standard output."""
        done = self.run(script, stdin)
        assert done.returncode == 0, f"{self.name}: exit {done.returncode} of\n{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def path(self, name: str) -> Path:
        """Return a path to a file of the running host. An absolute link on the way would lead out of the host."""
        return Path(f"/proc/{self._init()}/root{name}")

    def journal(self, unit: str = "rmqcluster") -> str:
        """Return what a unit has logged in all boots."""
        return self.type(f"journalctl --sync; journalctl --no-pager --unit={unit}")

    def upgrade_rabbitmq(self) -> str:
        """Install the next patch release of RabbitMQ's package with apt, and return its version."""
        return self.type((files.HERE / "upgrade_rabbitmq.sh").read_text()).strip()

    @property
    def is_on(self) -> bool:
        return self._power is not None and self._power.poll() is None

    def power_on(self, *, wait: bool = True) -> None:
        assert not self.is_on, f"{self.name} is on already"
        self._cgroup.mkdir(exist_ok=True)
        argv = ["unshare", "--mount", "--propagation=private", "sh", "-ec", _POWER_ON, "-", self.name]
        argv += map(str, [files.system_root(), files.dependency_wheels()])
        argv += map(str, [_hierarchy(), self._cgroup.relative_to(_hierarchy())])
        self._network.cable(self.name, "up")
        with self._network.inside(self.name), (self._directory / "console").open("ab") as console:
            self._power = subprocess.Popen(
                argv,
                cwd=self._directory,
                env=ROOT_ENVIRONMENT,
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
            )
        if wait:
            self.await_boot()

    def await_boot(self) -> None:
        """Wait until users can log in."""

        def has_booted() -> bool:
            assert self.is_on, (self._directory / "console").read_text(errors="replace")
            if self._find_init() is None:
                return False
            return self.run("systemctl is-active ssh systemd-user-sessions").stdout.split() == ["active", "active"]

        wait_until(has_booted, PATIENCE_SECONDS, f"{self.name} boots")

    def reboot(self) -> None:
        """Shut down in order and boot again. A `reboot` that is typed on the host works too."""
        init = self._init()
        os.kill(init, signal.SIGRTMIN + 5)  # starts reboot.target
        wait_until(lambda: self._find_init() != init, PATIENCE_SECONDS, f"{self.name} shuts down")
        self.await_boot()

    def power_off(self) -> None:
        """Cut the power. The host falls silent first, so that nobody sees its connections close."""
        self._network.cable(self.name, "down")

        def is_off() -> bool:
            if init := self._find_init():
                with suppress(ProcessLookupError):
                    os.kill(init, signal.SIGKILL)
            return not self.is_on

        wait_until(is_off, PATIENCE_SECONDS, f"{self.name} is off")
        for directory, _, _ in os.walk(self._cgroup, topdown=False):
            Path(directory).rmdir()

    def _init(self) -> int:
        init = self._find_init()
        assert init is not None, f"{self.name} is not running"
        return init

    def _find_init(self) -> int | None:
        """Return the process ID of the host's systemd, or None while there is none."""
        if self._power is None or not self.is_on:
            return None
        with suppress(FileNotFoundError, ProcessLookupError):
            for cgroup in self._cgroup.glob("boot-*/payload/init.scope/cgroup.procs"):
                for pid in cgroup.read_text().split():
                    status = Path(f"/proc/{pid}/status").read_text().splitlines()
                    if any(line.startswith("NSpid:") and line.split()[-1] == "1" for line in status):
                        return int(pid)
        return None


def _hierarchy() -> Path:
    """Return where cgroup v2 is mounted, alone or beside v1."""
    top = Path("/sys/fs/cgroup")
    return top if (top / "cgroup.controllers").exists() else top / "unified"


def _own_cgroup() -> Path:
    """Return this process's cgroup of v2."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    return _hierarchy() / own[""].lstrip("/")
