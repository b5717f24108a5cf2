"""Deploys a stack as `init` writes it, for applications that count their messages."""

import re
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


def deploy_saved(command: str, swarm: Swarm, terminal: Terminal, settings: Mapping[str, str], key: Path) -> str:
    """There is no registry, so images that the command has built are loaded where it says, and it is typed again."""
    variables = " ".join(f"{name}={value}" for name, value in settings.items() if name != "BACKUP_TO")
    line = f"{variables} rmqcluster {command} --from {settings['BACKUP_TO']} --key {key} --yes"
    output = terminal.type(f"{line} || echo it has failed")
    if loads := re.findall(r"(docker save .*) \| ssh (\w+) docker load", output):
        for save, host in loads:
            terminal.type(f"{save} | docker --host {swarm.host(host).docker_host} load")
        output = terminal.type(line)
    assert "it has failed" not in output
    return output


def add_application(terminal: Terminal) -> None:
    """It names the file that `up` derives from the CA, as the manual teaches."""
    compose = terminal.directory / "compose.yml"
    image = re.search(r"image: (.*REDIS_IMAGE.*)", compose.read_text())[1]
    service = f"  shop:\n    image: {image}\n    entrypoint: [sleep, infinity]\n    secrets: [ca]"
    text = compose.read_text().replace("\nservices:\n", f"\nservices:\n{service}\n")
    compose.write_text(text.replace("\nsecrets:\n", "\nsecrets:\n  ca: {file: tls/fog/ca-and-public.pem}\n"))
    terminal.type("rmqcluster up --yes")
