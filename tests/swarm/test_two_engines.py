"""A host whose /var/run/docker.sock is not the engine of its Swarm node.

Both engines are the test's. Sockets are covered only in the mount namespace of one of them, which has its own /run.
"""

import subprocess
from pathlib import Path

import pytest

from rmqcluster.deploy.swarm.facts import STACK_LABEL
from tests.support.common import PATIENCE_SECONDS
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import Images
from tests.support.swarm.swarms import Swarm
from tests.swarm.typed import Terminal

pytestmark = pytest.mark.timeout(900)

VOLUME = "fog_rabbitmq1_data"
CLEAN = "rmqcluster --stack fog clean --name fog"


def cover_socket(host: Host, path: str, other: Host) -> None:
    pid = (host.directory / "pid").read_text().split()[0]
    assert Path(f"/proc/{pid}/ns/mnt").readlink() != Path("/proc/self/ns/mnt").readlink()
    assert Path(f"/proc/{pid}/root/run").stat().st_dev != Path("/run").stat().st_dev
    mount = ["mount", "--bind", other.docker_host.removeprefix("unix://"), path]
    subprocess.run(["nsenter", "--target", pid, "--mount", "--pid", *mount], check=True, timeout=PATIENCE_SECONDS)


def create_volume(*hosts: Host) -> None:
    for host in hosts:
        host.docker("volume", "create", "--label", f"{STACK_LABEL}=fog", VOLUME)


def have_volume(*hosts: Host) -> list[bool]:
    return [VOLUME in host.docker("volume", "ls", "--quiet").split() for host in hosts]


@pytest.mark.proves("H6")
def test_clean_removes_no_volume_of_another_engine(images: Images, tmp_path: Path) -> None:
    with Swarm(1) as other_swarm, Swarm(1, images) as named_swarm:
        other = other_swarm.manager
        named = named_swarm.manager
        terminal = Terminal(named, tmp_path)
        create_volume(named, other)
        cover_socket(named, "/run/docker.sock", other)
        terminal.type(CLEAN)
        assert have_volume(named, other) == [False, True]

        # As with a forwarded socket: on the host, the path of DOCKER_HOST does not lead to that engine.
        create_volume(named)
        cover_socket(named, named.docker_host.removeprefix("unix://"), other)
        advice = terminal.type(CLEAN, code=1).partition("Type there:  ")[2].splitlines()[0]
        Terminal(other, tmp_path).type(advice, code=1)
        assert have_volume(named, other) == [True, True]
        terminal.type(advice)
        assert have_volume(named, other) == [False, True]
