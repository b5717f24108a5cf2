"""Two directories of `init` on one Swarm, and `clean` just after a service has left the stack's network."""

import re
import shutil
from pathlib import Path

import pytest

from rmqcluster.deploy.swarm.project import environment
from tests.support.swarm.images import IMAGE, PROJECT, Images
from tests.support.swarm.swarms import Swarm
from tests.swarm.typed import Terminal

pytestmark = [pytest.mark.release, pytest.mark.timeout(1200)]

RECLAIM = re.findall(r"```sh\n(.*?)```", (PROJECT / "docs/dead-host.md").read_text(), re.S)[-1]
FOREIGN = "was deployed from another directory"


def test_only_an_explicit_step_takes_over_the_stack_of_another_directory(images: Images, tmp_path: Path) -> None:
    with Swarm(1, images) as swarm:
        host = swarm.manager
        production, staging, copy = (Terminal(host, tmp_path / name) for name in ("production", "staging", "copy"))
        for terminal in (production, staging):
            Terminal(host, tmp_path).type(f"rmqcluster init --single-host --no-tasks {terminal.directory}")
            environment.set_values(terminal.directory / ".env", {"RMQCLUSTER_SIZE": "1", "PROXY": "0", "TLS": "1"})
        production.type("rmqcluster up")
        shutil.copytree(production.directory, copy.directory)
        before = swarm.container("fog_rabbitmq1"), host.docker("secret", "ls", "--quiet")

        for words in ("up --yes", "down --yes", "clean --name fog", "rotate --all --yes", "restart --yes", "status"):
            assert FOREIGN in staging.type(f"rmqcluster {words}", code=78)
        assert (swarm.container("fog_rabbitmq1"), host.docker("secret", "ls", "--quiet")) == before
        assert "up to date" in copy.type("rmqcluster up --plan")

        production.type("rmqcluster rotate --all --yes")
        assert "have newer certificates" in copy.type("rmqcluster up --plan", code=78)
        copy.type("rmqcluster down --yes")
        assert "STACK and NETWORK" in staging.type("rmqcluster up --yes", code=1)
        assert FOREIGN in staging.type("rmqcluster clean --name fog", code=78)

        staging.type(RECLAIM, answer="y\n")
        sleeper = ["--no-resolve-image", "--no-healthcheck", "--endpoint-mode=dnsrr", "--entrypoint=sleep", IMAGE, "1d"]
        host.docker("service", "create", "--name=shop", "--network=fog-network", *sleeper)
        staging.type("rmqcluster down --yes")
        staging.type("docker service rm shop && rmqcluster clean --name fog")
        assert "fog" not in host.docker("volume", "ls") + host.docker("network", "ls")
