"""Docker Compose and buildx from conda-forge, and an engine for them.

`python -m tests.support.swarm.compose [COMMAND…]` runs that command, or a shell, on a new host that has them.
"""

import fcntl
import os
import resource
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from rmqcluster.deploy.demo import conda
from tests.support.swarm import engine_suite
from tests.support.swarm.engine_suite import SHARED
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import DEFAULT_SUITE, OFFLINE_BASE, Images, build
from tests.support.swarm.swarms import Swarm

VERSION = "2.40.1"
NEWEST_VERSION = "5.5.1"
VERSIONS = (VERSION, NEWEST_VERSION)
BUILDX_VERSION = "0.34.1"


def build_images() -> Images:
    """Build what `client_variables` names. Tests get the same from the fixture `images_to_build_on`."""
    return build(DEFAULT_SUITE, with_offline_base=True)


@contextmanager
def plain_host(images: Images) -> Iterator[Host]:
    """Run an engine that is in no Swarm. Its containers end with the block."""
    with Swarm(1, images) as swarm:
        swarm.manager.docker("swarm", "leave", "--force")
        yield swarm.manager


def client_variables(images: Images, version: str = VERSION) -> dict[str, str]:
    """Return variables with which `docker compose` exists, BuildKit builds, and the shipped files use `images`."""
    names = {name: images.names[name] for name in ("REDIS_IMAGE", "PROXY_IMAGE")} | {"RABBITMQ_BASE": OFFLINE_BASE}
    return {
        **names,
        **{f"DEV_{name}": image for name, image in names.items()},
        "BROKER_NOFILE": str(min(65536, resource.getrlimit(resource.RLIMIT_NOFILE)[1])),
        "DOCKER_CONFIG": str(client_directory(version)),
        "DOCKER_BUILDKIT": "1",
    }


def client_directory(version: str) -> Path:
    """Install that Compose, and return a DOCKER_CONFIG that has it and buildx as plugins."""
    directory = SHARED / f"compose-{version}-buildx-{engine_suite.SUITE or BUILDX_VERSION}"
    plugins = directory / "cli-plugins"
    plugins.mkdir(parents=True, exist_ok=True)
    with (SHARED / "compose.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for name, program in (("docker-compose", _install("docker-compose", version)), ("docker-buildx", _buildx())):
            if not (plugins / name).is_symlink():
                (plugins / name).symlink_to(program)
    return directory


def can_build(version: str) -> bool:
    """Compose 5 checks the version of buildx, and conda-forge's calls itself v0.0.0. A Debian suite's will do."""
    return version == VERSION or bool(engine_suite.SUITE)


def _buildx() -> Path:
    if engine_suite.SUITE:
        return Path(engine_suite.client_environment()["DOCKER_CONFIG"], "cli-plugins/docker-buildx")
    return _install("docker-buildx", BUILDX_VERSION)


def _install(package: str, version: str) -> Path:
    prefix = SHARED / f"{package}-{version}"
    program = prefix / "bin" / package
    if not program.exists():
        program = conda.find_program()
        assert program, f"{package} comes from conda-forge, which needs micromamba, mamba or conda"
        create = [program, "create", "--yes", "--quiet", f"--prefix={prefix}", "--override-channels"]
        command = [*create, "--channel=conda-forge", f"{package}={version}"]
        subprocess.run(command, timeout=conda.SECONDS, check=True)
    return program


def main() -> int:
    images = build_images()
    with plain_host(images) as host, host.on_its_network():
        variables = os.environ | host.environment() | client_variables(images)
        return subprocess.call(sys.argv[1:] or ["bash"], env=variables)


if __name__ == "__main__":
    sys.exit(main())
