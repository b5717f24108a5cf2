"""An operator's machine beside the test hosts: rmqcluster installed outside the checkout, and a cluster's directory."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from rmqcluster.client import Server, Servers
from rmqcluster.deploy.hosts.project import HostsProject, host_of
from rmqcluster.deploy.swarm.project import environment
from tests.support.clusters.hosts_rig import wheel
from tests.support.drivers.traffic import SPARSE_SECONDS, Traffic, goes_on
from tests.support.systemd.files import SUITE, dependency_wheels, succeed
from tests.support.systemd.testbed import SystemdTestbed

COMMAND_SECONDS = 900


def install(top: Path) -> Path:
    """Install this checkout's wheel below `top`, and return the directory with the package."""
    succeed(sys.executable, "-m", "pip", "install", "--no-deps", "--no-compile", "--target", top / "site", wheel(top))
    return top / "site"


class Workstation:
    """Types commands in `directory`. Its ssh reaches only the testbed's hosts, and its pip only their wheels."""

    def __init__(
        self, testbed: SystemdTestbed, installed: Path, directory: Path, variables: Mapping[str, str] | None = None
    ) -> None:
        self.hosts = testbed.hosts
        self.installed = installed
        self.directory = directory
        self.printed = ""
        self.program = ["-m", "rmqcluster"]  # the arguments of Python that start the command
        self._environment = {**os.environ, **testbed.ssh_environment, "PYTHONPATH": str(installed)}
        self._environment |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(dependency_wheels()), **(variables or {})}
        directory.mkdir(exist_ok=True)

    def start(self, *words: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            ["timeout", "--foreground", str(COMMAND_SECONDS), sys.executable, *self.program, *words],
            cwd=self.directory,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def type(self, *words: str, code: int = 0) -> str:
        """Run a command that has to end with this code, and return its output."""
        print("$ rmqcluster", *words)
        output = ""
        with self.start(*words) as command:
            for line in command.stdout:
                output += line
                if "--json" not in words:
                    print(time.strftime("%T"), line, end="")
        self.printed += output
        assert command.returncode == code, output
        if words[0] == "init" and code == 0 and SUITE == "trixie":
            self.set(RABBITMQ_SERIES="4.0")  # `up` refuses that suite's RabbitMQ unless it is named
        return output

    def ssh(self, host: str, script: str) -> None:
        """Log in to a host, and run a script that has to succeed."""
        argv = ["ssh", "-n", host, script]
        subprocess.run(argv, env=self._environment, timeout=COMMAND_SECONDS, check=True)

    @property
    def project(self) -> HostsProject:
        return HostsProject.read(self.directory)

    def set(self, **variables: str) -> None:
        environment.set_values(self.directory / ".env", variables)

    def on_members(self, script: str) -> dict[str, str]:
        return {name: self.hosts[name].type(script).strip() for name in map(host_of, self.project.hosts)}

    def invocations(self) -> dict[str, str]:
        return self.on_members("systemctl show --value --property=InvocationID rmqcluster")

    def versions(self) -> dict[str, str]:
        """Wait until the cluster is healthy, and return each member's version of RabbitMQ by its host."""
        output = self.type("wait", "--whole", "--json")
        status = json.loads(output[output.index("{\n") :])  # its progress comes first
        return {host_of(member["node"]): member["version"] for member in status["members"]}

    @contextmanager
    def counted_traffic(self) -> Iterator[None]:
        """Publish during the block. Afterwards, every confirmed message has to be there."""
        password = self.project.variables["MQ_ADMIN_PASS"]
        addresses = [self.hosts[host_of(destination)].address for destination in self.project.hosts]
        servers = Servers(Server(address, 5672, "admin", password, "/fog") for address in addresses)
        traffic = Traffic(servers, between_seconds=SPARSE_SECONDS)
        with traffic.flowing() as ledger:
            yield
            goes_on(ledger)
        print(traffic.settle(ledger))
        traffic.delete()
