"""A Linux host with its own name, network, /etc and /var/lib/rabbitmq, and a stand-in for its systemd.

The stand-in starts the installed unit with its ExecStart, environment, user, limit, umask and read-only directories,
waits for READY=1, and stops it by KillSignal. It restarts nothing by itself, and has no watchdog.
"""

import re
import shlex
import shutil
import signal
import subprocess
from collections import defaultdict
from pathlib import Path

from rmqcluster.base.process.notify import NotifySocket
from tests.support.common import wait_until

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"  # systemd's
OWN = ("/var/lib/rabbitmq", "/var/log/rabbitmq", "/usr/local/sbin", "/run")
SHARED = ("/opt", "/usr/local/bin")  # so that the package is installed only once
COMMAND_SECONDS = 240
START_SECONDS = 90  # systemd's default


class PlainHost:
    def __init__(self, name, network, top):
        self.name, self.directory = name, top / name
        self.service = None
        self.log = self.directory / "journal"
        binds = {**{path: self.directory / path[1:] for path in OWN}, **{path: top / path[1:] for path in SHARED}}
        for path in (*binds.values(), self.directory / "etc", self.directory / "work"):
            path.mkdir(parents=True, exist_ok=True)
        script = [
            f"hostname {name}",
            f"mount -t overlay etc -o lowerdir=/etc,upperdir={self.directory}/etc,workdir={self.directory}/work /etc",
            *(f"mount --mkdir --bind {source} {path}" for path, source in binds.items()),
            "echo mounted; exec cat",
        ]
        with network.inside(name):
            argv = ["unshare", "--mount", "--propagation", "private", "--uts", "sh", "-ec", "\n".join(script)]
            self._holder = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._holder.stdout.readline() == b"mounted\n"
        self._enter = ["nsenter", f"--target={self._holder.pid}", "--mount", "--uts", "--net"]
        self._notify = NotifySocket(self.directory)
        for path in (self._notify.path.parent, self._notify.path):
            shutil.chown(path, "rabbitmq")

    def close(self):
        if self.service:
            self.service.kill()
            self.service.wait(COMMAND_SECONDS)
        self._holder.communicate(timeout=COMMAND_SECONDS)
        self._notify.close()

    def type(self, lines):
        """As root, who agrees to every question. Returns what was printed; fails with the first command that does."""
        said = ""
        for part in filter(str.strip, re.split(r"^(systemctl .*)$", lines, flags=re.MULTILINE)):
            if part.startswith("systemctl "):
                self._systemctl(*part.split()[1:])
            else:
                said += self._shell(f"cd /etc/rmqcluster 2>/dev/null || cd /\n{part}")
        return said

    def run(self, argv, directory):
        """One command as root, who answers no question. Its exit code is the caller's to judge."""
        return subprocess.run(
            [*self._enter, "env", "--chdir", str(directory), *argv],
            env=self._root_environment(),
            input="",
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS,
        )

    def _root_environment(self):
        return {"PATH": PATH, "LANG": "C.UTF-8", "HOME": str(self.directory)}

    def _shell(self, script):
        done = subprocess.run(
            [*self._enter, "bash", "-ec", script],
            env=self._root_environment(),
            input="y\n" * 5,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=COMMAND_SECONDS,
        )
        assert done.returncode == 0, f"{self.name}: exit {done.returncode} of\n{script}\n{done.stdout}"
        return done.stdout

    def heard(self):
        """The service's notifications since the last call."""
        return self._notify.read()

    def _systemctl(self, *words):
        match words:
            case ("mask", "--now", "rabbitmq-server"):
                self._shell("ln -sf /dev/null /etc/systemd/system/rabbitmq-server.service")
            case ("daemon-reload",):
                assert "rmqcluster" not in self._shell("systemd-analyze verify /etc/systemd/system/rmqcluster.service")
            case ("start", "rmqcluster") | ("enable", "--now", "rmqcluster"):
                self._start()
            case ("stop", "rmqcluster"):
                self._stop()
            case ("restart", "rmqcluster"):
                self._stop()
                self._start()
            case _:
                raise AssertionError(f"the stand-in does not know: systemctl {' '.join(words)}")

    def _unit(self):
        """Each key with all its values."""
        found, text = defaultdict(list), (self.directory / "etc/systemd/system/rmqcluster.service").read_text()
        for key, value in re.findall(r"^(\w+)=(.*)$", text, re.MULTILINE):
            found[key].append(value.replace("%H", self.name))
        return found

    def _start(self):
        unit = self._unit()
        assert (unit["Type"], unit["KillMode"], unit["ProtectSystem"]) == (["notify"], ["mixed"], ["full"])
        [user], [runtime] = unit["User"], unit["RuntimeDirectory"]
        credential, file = unit["LoadCredential"][0].split(":")
        lines = [*unit["Environment"], "CREDENTIALS_DIRECTORY=/run/credentials"]
        environment = {"PATH": PATH, "LANG": "C.UTF-8", "NOTIFY_SOCKET": str(self._notify.path)}
        script = [
            f"rm -rf /run/{runtime}; install -d -o {user} -m {unit['RuntimeDirectoryMode'][0]} /run/{runtime}",
            f"install -D -o {user} -m 400 {file} /run/credentials/{credential}",
            "mount -o bind,ro /etc /etc; mount -o rbind,ro /usr /usr",
            f"ulimit -n {unit['LimitNOFILE'][0]} 2>/dev/null || true; umask {unit['UMask'][0]}; cd /",
            f'exec setpriv --reuid {user} --regid {user} --init-groups --no-new-privs "$@"',
        ]
        argv = ["unshare", "--mount", "bash", "-ec", "\n".join(script), "-", *shlex.split(unit["ExecStart"][0])]
        while self.heard():  # of the last run
            pass
        with self.log.open("ab") as log:
            self.service = subprocess.Popen(
                [*self._enter, *argv],
                env=environment | dict(line.split("=", 1) for line in lines),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

        def is_ready():
            assert self.service.poll() is None, f"{self.name}: the service exited with {self.service.returncode}"
            return any(one.get("READY") == "1" for one in self.heard())

        wait_until(is_ready, START_SECONDS, f"the service of {self.name} is ready")

    def _stop(self):
        """Where systemd would kill what is left, this fails."""
        unit = self._unit()
        self.service.send_signal(signal.Signals[unit["KillSignal"][0]])
        assert self.service.wait(int(unit["TimeoutStopSec"][0])) == 0
        wait_until(lambda: self._processes() == {self._holder.pid}, 10, f"nothing is left on {self.name}")

    def _processes(self):
        mine, found = Path(f"/proc/{self._holder.pid}/ns/uts").readlink(), set()
        for link in Path("/proc").glob("[0-9]*/ns/uts"):
            try:
                found |= {int(link.parts[2])} if link.readlink() == mine else set()
            except OSError:
                continue  # it has ended
        return found
