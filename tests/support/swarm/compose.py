"""Docker Compose from conda-forge, for the hosts of a swarm.

`python -m tests.support.swarm.compose [COMMAND…]` runs that command, or a shell, on a new host that has it.
"""

import fcntl
import os
import resource
import subprocess
import sys

from rmqcluster.deploy.demo import rabbitmq
from tests.support.swarm.engine_suite import SHARED
from tests.support.swarm.images import DEFAULT_SUITE, Images, build
from tests.support.swarm.swarms import Swarm

VERSION = "2.40.1"


def client_variables(images: Images) -> dict[str, str]:
    """With these, `docker compose` exists, and compose.dev.yml and stack.yml use `images`."""
    names = {name: images.names[name] for name in ("RABBITMQ_BASE", "REDIS_IMAGE", "PROXY_IMAGE")}
    return {
        **names,
        **{f"DEV_{name}": image for name, image in names.items()},
        "BROKER_NOFILE": str(min(65536, resource.getrlimit(resource.RLIMIT_NOFILE)[1])),
        "DOCKER_CONFIG": _install(),
        "DOCKER_BUILDKIT": "0",  # hosts cannot download packages, but have the classic builder's cache
    }


def _install() -> str:
    prefix = SHARED / f"compose-{VERSION}"
    plugin = prefix / "cli-plugins/docker-compose"
    with (SHARED / "compose.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not plugin.exists():
            conda = rabbitmq.find_program()
            assert conda, "Compose comes from conda-forge, which needs micromamba, mamba or conda"
            create = [conda, "create", "--yes", "--quiet", f"--prefix={prefix}", "--override-channels"]
            package = ["--channel=conda-forge", f"docker-compose={VERSION}"]
            subprocess.run([*create, *package], timeout=rabbitmq.INSTALL_SECONDS, check=True)
            plugin.parent.mkdir(exist_ok=True)
            plugin.symlink_to(prefix / "bin/docker-compose")
    return str(prefix)


def main() -> int:
    images = build(DEFAULT_SUITE)
    variables = os.environ | client_variables(images)
    with Swarm(1, images) as swarm, swarm.manager.on_its_network():
        return subprocess.call(sys.argv[1:] or ["bash"], env=variables | swarm.manager.environment())


if __name__ == "__main__":
    sys.exit(main())
