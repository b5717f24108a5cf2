"""Deploys a stack as `init` writes it, for applications that count their messages."""

import shutil
from collections.abc import Mapping
from pathlib import Path

from rmqcluster.deploy.swarm.project import environment
from tests.support import printed_lines
from tests.support.counted_site import CountedSite
from tests.support.swarm.swarms import Swarm
from tests.swarm.typed import Terminal

PROXY_PORT = 5681


def place_workers(swarm: Swarm) -> None:
    for label, host in zip(("worker1", "worker2"), swarm.hosts[1:3], strict=True):
        swarm.manager.docker("node", "update", "--label-add", f"{label}=true", host.name)


def deploy(swarm: Swarm, directory: Path, key: Path, settings: Mapping[str, str]) -> CountedSite:
    """Deploy a new stack, move its key away as `up` advises, and start the applications."""
    place_workers(swarm)
    directory.mkdir()
    terminal = Terminal(swarm.manager, directory)
    terminal.type("rmqcluster init")
    environment.set_values(directory / ".env", {"PUBLISH": "1", **settings})
    last_line = printed_lines.closing(terminal.type("rmqcluster up 2>&1"))[-1]
    assert ("a lost site is not covered" in last_line) is ("BACKUP_TO" not in settings)
    shutil.move(last_line.split()[-1], key)
    password = environment.read(directory / ".env", {})["MQ_APP1_PASS"]
    urls = [f"amqps://app1:{password}@{host.address}:{PROXY_PORT}/app1" for host in swarm.hosts]
    return CountedSite(urls, directory / "tls/fog/ca.pem")
