"""Reads small secret files from a volume on any host of the Swarm."""

import secrets
from collections.abc import Sequence

import docker

from rmqcluster.deploy.swarm import host_job
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.facts import EngineUnavailable, Missing, Node

BYTES_MAX = 4096


def read(engine: Engine, stack: str, image: str, node: Node, volume: str, files: Sequence[str]) -> bytes:
    """Their contents, up to the first that is missing; nothing without such a volume. Raises EngineUnavailable.

    `volume` may also be a directory of the host.
    """
    if not node.is_ready:
        raise EngineUnavailable("that host is down, or takes no tasks")
    if volume.startswith("/"):
        mount = docker.types.Mount("/volume", volume, type="bind", read_only=True)
    elif _exists(engine, stack, image, node, volume):  # mounting it would create it
        mount = docker.types.Mount("/volume", volume, read_only=True, no_copy=True)
    else:
        return b""
    pad = secrets.token_bytes(BYTES_MAX)
    name = f"{stack}_pad-{secrets.token_hex(4)}"
    paths = [f"/volume/{file}" for file in files]
    argv = host_job.command(host_job.print_encrypted.__name__, containers.mounted(name), *paths)
    engine.make_secret(stack, name, pad.hex())
    secret_id = engine.secrets(stack)[name]
    try:
        access = {"Mounts": [mount], "Secrets": [docker.types.SecretReference(secret_id, name)]}
        line = containers.last_line_of_job(engine, stack, image, argv, node.id, access)
        return host_job.xor(bytes.fromhex(line), pad).rstrip()
    except ValueError:
        raise EngineUnavailable("the output of the job that reads it did not arrive") from None
    finally:
        engine.remove_secrets([secret_id])


def _exists(engine: Engine, stack: str, image: str, node: Node, volume: str) -> bool:
    if node.id == engine.my_node():
        try:
            with docker_errors():
                engine.api.inspect_volume(volume)
        except Missing:
            return False
        return True
    argv = host_job.command(host_job.find_volume.__name__, volume)
    ended = containers.on_hosts(engine, stack, image, argv, containers.START_SECONDS, [node.id]).get(node.id)
    if ended is None or ended.code not in (0, host_job.NO_VOLUME):
        raise EngineUnavailable(ended.err if ended else "no answer")
    return ended.code == 0
