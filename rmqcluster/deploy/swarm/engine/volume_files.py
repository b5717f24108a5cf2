"""Reads small secret files, such as the Erlang cookie, from a volume on any host of the Swarm.

`up` uses it to learn whether volumes belong to this `.env`, and to reclaim them if that file was lost.
A job on that host prints the files to its log, encrypted with a one-time pad that it gets as a Docker secret.
"""

import secrets
from collections.abc import Sequence

import docker

from rmqcluster.deploy.swarm import host_job
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.facts import EngineUnavailable, Missing, Node

BYTES_MAX = 4096  # the length of the pad. With more content than this, the job fails.


def read(engine: Engine, stack: str, image: str, node: Node, volume: str, files: Sequence[str]) -> bytes:
    """Return the contents of the files, joined by line ends, up to the first file that is missing.

    `volume` is the name of a volume, or a directory of the host. The result is empty if there is no such volume. Raises
    EngineUnavailable.
    """
    if not node.is_ready:
        raise EngineUnavailable("that host is down, or takes no tasks")
    if volume.startswith("/"):
        mount = docker.types.Mount("/volume", volume, type="bind", read_only=True)
    elif _exists(engine, stack, image, node, volume):  # check first, because mounting a missing volume creates it
        mount = docker.types.Mount("/volume", volume, read_only=True, no_copy=True)
    else:
        return b""
    pad = secrets.token_bytes(BYTES_MAX)
    pad_secret = f"{stack}_pad-{secrets.token_hex(4)}"
    paths = [f"/volume/{file}" for file in files]
    argv = host_job.command(host_job.print_encrypted, containers.mounted(pad_secret), *paths)
    engine.make_secret(stack, pad_secret, pad.hex())
    secret_id = engine.secrets(stack)[pad_secret]
    try:
        access = {"Mounts": [mount], "Secrets": [docker.types.SecretReference(secret_id, pad_secret)]}
        line = containers.last_line_of_job(engine, stack, image, argv, node.id, access)
        return host_job.xor(bytes.fromhex(line), pad).rstrip()
    except ValueError:
        raise EngineUnavailable("the output of the job that reads it did not arrive") from None
    finally:
        engine.remove_secrets([secret_id])


def _exists(engine: Engine, stack: str, image: str, node: Node, volume: str) -> bool:
    """Tell whether the node has the volume. For any host but this one, that takes a job there."""
    if node.id == engine.my_node():
        try:
            with docker_errors():
                engine.api.inspect_volume(volume)
        except Missing:
            return False
        return True
    argv = host_job.command(host_job.find_volume, volume)
    outcome = containers.on_hosts(engine, stack, image, argv, containers.START_SECONDS, [node.id]).get(node.id)
    if outcome is None or outcome.code not in (0, host_job.NO_VOLUME):
        raise EngineUnavailable(outcome.err if outcome else "no answer")
    return outcome.code == 0
