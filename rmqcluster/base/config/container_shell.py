"""Finds out how commands are typed on the Docker host of a container that Compose or a plain stack file runs."""

import re
from collections.abc import Mapping
from pathlib import Path

from rmqcluster.base.commands import Shell, shell_word
from rmqcluster.base.config.container_setup import ContainerSetup
from rmqcluster.base.hosting import Hosting

PROJECT_VARIABLE = "COMPOSE_PROJECT_NAME"  # compose.dev.yml passes it on
MOUNTS = Path("/proc/self/mountinfo")
# Docker mounts /etc/hostname from a directory that is named after the container.
_HOSTNAME_MOUNT = re.compile(rb"/([0-9a-f]{12})[0-9a-f]{52}/hostname /etc/hostname ")


def container_shell(setup: ContainerSetup, environ: Mapping[str, str]) -> Shell:
    """Return the shell whose commands reach this container's cluster from any directory of its host."""
    if setup is ContainerSetup.COMPOSE_OR_STACK:
        return Shell(hosting=Hosting.CONTAINERS)
    container = _own_container()
    program = f"docker exec -it {container} rmqcluster"
    if setup is ContainerSetup.STACK:
        return Shell(program=program, hosting=Hosting.STACK_FILE, project=_label(container, "stack.namespace"))
    if not environ.get(PROJECT_VARIABLE):
        return Shell(program=program, hosting=Hosting.COMPOSE, project=_label(container, "compose.project"))
    project = shell_word(environ[PROJECT_VARIABLE])
    hostname = environ.get("HOSTNAME") or container
    # A container without a host name of its own is no member, and may have exited before its advice is read.
    service = "rabbitmq1" if hostname == container else shell_word(hostname)
    program = f"docker compose -p {project} exec {service} rmqcluster"
    return Shell(program=program, hosting=Hosting.COMPOSE, project=project)


def _own_container() -> str:
    """Return the short id of this container, or a placeholder if it is unknown."""
    try:
        match = _HOSTNAME_MOUNT.search(MOUNTS.read_bytes())
    except OSError:
        match = None
    return match[1].decode() if match else "CONTAINER"


def _label(container: str, name: str) -> str:
    """Return a shell word that expands to one of Docker's labels, which a container cannot read by itself."""
    template = '{{index .Config.Labels "com.docker.' + name + '"}}'
    return f"$(docker inspect -f '{template}' {container})"
