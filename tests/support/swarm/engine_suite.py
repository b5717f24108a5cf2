"""`ENGINE=sid`: Docker from that Debian suite in place of the machine's, with the containerd image store and BuildKit.

The suite is installed once into a directory. An engine sees that directory's /usr in place of the machine's, and the
client is started through that suite's dynamic loader.
"""

import fcntl
import json
import os
import subprocess
from functools import cache
from pathlib import Path

from rmqcluster.deploy.demo.downloads import ROOT_CACHE

SHARED = ROOT_CACHE / "swarm-test"  # of all checkouts
SUITE = os.environ.get("ENGINE", "")
ROOT = SHARED / f"engine-{SUITE}"
# Always set: `images` copies the store's files, and the default store depends on Docker's version.
SETTINGS = json.dumps({"features": {"containerd-snapshotter": bool(SUITE)}})
INSTALL_SECONDS = 1200.0
INSTALL = """\
set -e
rm -rf "$2"
debootstrap --variant=minbase "$1" "$2" $DEBIAN_MIRROR
printf '#!/bin/sh\\nexit 101\\n' >"$2/usr/sbin/policy-rc.d"
chmod 755 "$2/usr/sbin/policy-rc.d"
chroot "$2" apt-get -o Acquire::Check-Valid-Until=false update
DEBIAN_FRONTEND=noninteractive chroot "$2" apt-get install -y --no-install-recommends \
  docker.io docker-cli docker-buildx iptables procps
"""
CLIENTS = {"docker": "usr/bin/docker", "cli-plugins/docker-buildx": "usr/libexec/docker/cli-plugins/docker-buildx"}


@cache
def client_environment() -> dict[str, str]:
    """Variables under which `docker` is the suite's; installs the suite if it is missing."""
    if not SUITE:
        return {}
    SHARED.mkdir(parents=True, exist_ok=True)
    client = ROOT / "client"
    with (SHARED / f"engine-{SUITE}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (ROOT / "complete").exists():
            _install(client)
            (ROOT / "complete").touch()
    return {"PATH": f"{client}:{os.environ['PATH']}", "DOCKER_CONFIG": str(client)}


def _install(client: Path) -> None:
    command = ["sh", "-c", INSTALL, "install", SUITE, str(ROOT)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=INSTALL_SECONDS, check=False)
    assert done.returncode == 0, f"no Docker from Debian {SUITE}:\n{done.stdout[-2000:]}{done.stderr[-2000:]}"
    loader = next(ROOT.glob("usr/lib/*-linux-gnu*/ld-linux*"))
    (client / "cli-plugins").mkdir(parents=True)
    for name, program in CLIENTS.items():
        (client / name).write_text(f'#!/bin/sh\nexec {loader} --library-path {loader.parent} {ROOT / program} "$@"\n')
        (client / name).chmod(0o755)
