"""The product's HAProxy in front of a test cluster."""

import csv
import os
import signal
import socket
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory

from rmqcluster.base.retry import Retry
from rmqcluster.broker.conf import haproxy
from rmqcluster.deploy.demo import proxy, services
from rmqcluster.deploy.demo.tcp_ports import free_ports
from tests.support.common import PATIENCE_SECONDS, wait_until

OPEN = ("UP", "no check")  # HAProxy does not count an agent check as a check


@dataclass
class RunningProxy:
    ports: dict  # on loopback, by the name of the listener
    pid: int
    directory: Path

    def members(self):
        """By its number: does a member get new AMQP connections, and how many does it have?"""
        rows = csv.DictReader(self.ask("show stat").removeprefix("# ").splitlines())
        return {
            int(row["svname"][-1]): (row["status"].startswith(OPEN), int(row["scur"]))
            for row in rows
            if row["pxname"] == ("amqp" if "amqp" in self.ports else "amqps")
            and row["svname"] not in ("FRONTEND", "BACKEND")
        }

    def await_open(self, *numbers):
        """Until exactly these members get new connections."""

        def are_open():
            return {number for number, (is_open, _) in self.members().items() if is_open} == set(numbers)

        wait_until(are_open, PATIENCE_SECONDS, f"the proxy uses the members {numbers}")

    @contextmanager
    def only(self, number):
        """Connections that open within the block go to this member."""
        others = [f"{name}/rmq{other}" for name in self.ports for other in self.members() if other != number]
        self.await_open(*self.members())
        self.ask("; ".join(f"set server {server} state drain" for server in others))
        yield
        self.ask("; ".join(f"set server {server} state ready" for server in others))

    def ask(self, command):
        with socket.socket(socket.AF_UNIX) as control:
            Retry(5, 0.05, (ConnectionRefusedError,)).call(lambda: control.connect(str(self.directory / "sock")))
            control.sendall(f"{command}\n".encode())
            return b"".join(iter(lambda: control.recv(65536), b"")).decode()

    def workers(self):
        """List the process ids of its master's children."""
        return [int(pid) for pid in Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text().split()]

    def log(self):
        return (self.directory / "log").read_text()


@contextmanager
def proxy_of(cluster, more_ports=None, **of_members):
    """`more_ports` are those that all members have, by listener. `of_members` replaces fields of each member."""
    usual = proxy.setup(cluster.demo)
    members = [
        replace(member, host=cluster.address(number), **of_members) for number, member in enumerate(usual.members, 1)
    ]
    wanted = [*usual.listeners, *haproxy.same_ports(members, more_ports or {})]
    ports = dict(
        zip([listener.name for listener in wanted], free_ports(len(wanted), cluster.demo.ports()), strict=True)
    )
    listeners = [replace(listener, port=ports[listener.name]) for listener in wanted]
    with running_proxy(replace(usual, members=members, listeners=listeners)) as running:
        yield running


@contextmanager
def running_proxy(wanted):
    ports = {listener.name: listener.port for listener in wanted.listeners}
    with TemporaryDirectory() as place:
        directory = Path(place)
        directory.chmod(0o755)  # as /run is
        setup = replace(wanted, socket=str(directory / "sock"))
        (directory / "cfg").write_text(haproxy.configuration(setup))
        argv = [services.find_program("haproxy", "haproxy"), "-db", "-f", directory / "cfg"]
        if setup.is_host_service:
            argv.append("-W")  # with a master process, as under systemd
        with (directory / "log").open("w") as log, subprocess.Popen(argv, stdout=log, stderr=log) as process:
            running = RunningProxy(ports, process.pid, directory)
            try:
                wait_until((directory / "sock").exists, PATIENCE_SECONDS, "HAProxy starts")
                wait_until(running.members, PATIENCE_SECONDS, "HAProxy answers")
                yield running
            except BaseException:
                print(running.log()[-4000:])
                raise
            finally:
                for worker in running.workers():
                    os.kill(worker, signal.SIGKILL)
                process.kill()
