"""Hosts with a real systemd and sshd, in a network of their own. Several testbeds can run side by side.

    with systemd_hosts(["mq1", "mq2"]) as testbed:
        testbed.hosts["mq1"].type("systemctl mask rabbitmq-server")
        subprocess.run(["ssh", "mq2", "hostname"], env=os.environ | testbed.ssh_environment)

The hosts resolve each other's names, and the test reaches them by address. They are offline, but their pip finds
rmqcluster's dependencies. ssh logs in as root, or as `SUDO_USER`, who may use `sudo -n`.
"""

import os
import shutil
import tempfile
import uuid
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.clusters.network import Network, why_impossible
from tests.support.systemd.files import succeed
from tests.support.systemd.host import WHEELS, SystemdHost

SUDO_USER = "deploy"
PACKAGES = {"systemd-nspawn": "systemd-container", "debootstrap": "debootstrap", "ssh": "openssh-client"}


@dataclass(frozen=True, slots=True)
class SystemdTestbed:
    hosts: dict[str, SystemdHost]
    network: Network
    ssh_directory: Path  # has the client's `config`, `known_hosts` and `key`

    @property
    def ssh_environment(self) -> dict[str, str]:
        """Variables under which `ssh` reads the testbed's configuration, and reaches only its hosts."""
        return {"PATH": f"{self.ssh_directory / 'bin'}:{os.environ['PATH']}"}

    def reinstall(self, name: str) -> None:
        """Cut a host's power, and boot it with a fresh system. It keeps its name and address, but not its host key."""
        host = self.hosts[name]
        host.power_off()
        shutil.rmtree(host.disk)
        succeed("ssh-keygen", "-R", host.address, "-f", self.ssh_directory / "known_hosts")
        _configure_host(host, self)
        host.power_on()
        _add_user(host)


@contextmanager
def systemd_hosts(names: Sequence[str]) -> Iterator[SystemdTestbed]:
    """Boot fresh hosts, and remove them after the block. Skips the test on a machine that cannot have them."""
    if reason := why_impossible():
        pytest.skip(reason)
    if missing := [package for program, package in PACKAGES.items() if shutil.which(program) is None]:
        pytest.skip(f"hosts with systemd need:  apt-get install {' '.join(missing)}")
    with ExitStack() as stack:
        top = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="rmqsystemd-")))
        network = stack.enter_context(closing(Network(names)))
        testbed = SystemdTestbed({name: SystemdHost(name, network, top) for name in names}, network, top / ".ssh")
        _configure_client(testbed)
        for host in testbed.hosts.values():
            _configure_host(host, testbed)
            stack.callback(host.power_off)
            host.power_on(wait=False)
        for host in testbed.hosts.values():
            host.await_boot()
            _add_user(host)
        yield testbed


def _add_user(host: SystemdHost) -> None:
    host.type(f"useradd --create-home --shell /bin/bash {SUDO_USER}")


def _configure_client(testbed: SystemdTestbed) -> None:
    directory = testbed.ssh_directory
    (directory / "bin").mkdir(parents=True)
    _make_key(directory / "key")
    lines = []
    for host in testbed.hosts.values():
        lines += [f"Host {host.name} {host.address}", f"HostName {host.address}", "ProxyCommand none"]
    lines += ["Host *", "ProxyCommand false", "User root", "IdentityAgent none", f"IdentityFile {directory}/key"]
    lines += [f"UserKnownHostsFile {directory}/known_hosts", "GlobalKnownHostsFile /dev/null"]
    (directory / "config").write_text("\n".join(lines) + "\n")
    # ssh finds the user's configuration through /etc/passwd, and ignores HOME.
    (directory / "bin/ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {directory}/config "$@"\n')
    (directory / "bin/ssh").chmod(0o755)


def _configure_host(host: SystemdHost, testbed: SystemdTestbed) -> None:
    addresses = "".join(f"{other.address} {other.name}\n" for other in testbed.hosts.values())
    contents = {
        "hostname": f"{host.name}\n",
        "hosts": f"127.0.0.1 localhost\n{addresses}",
        "machine-id": f"{uuid.uuid4().hex}\n",
        "pip.conf": f"[global]\nno-index = true\nfind-links = {WHEELS}\n",
        "ssh/authorized_keys": (testbed.ssh_directory / "key.pub").read_text(),
        "ssh/sshd_config.d/testbed.conf": "AuthorizedKeysFile /etc/ssh/authorized_keys\n",
        "sudoers.d/testbed": f"{SUDO_USER} ALL=(ALL) NOPASSWD: ALL\n",
    }
    for name, content in contents.items():
        path = host.disk / "etc" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content)
    succeed("chmod", "-R", "u=rwX,go=rX", host.disk)
    host_key = _make_key(host.disk / "etc/ssh/ssh_host_ed25519_key")
    with (testbed.ssh_directory / "known_hosts").open("a") as known_hosts:
        known_hosts.write(f"{host.address} {host_key}")


def _make_key(path: Path) -> str:
    """Write a key pair, and return the public key."""
    succeed("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "testbed", "-f", path)
    return path.with_suffix(".pub").read_text()
