"""Finds out how this process's container was deployed: by `rmqcluster up`, or by the operator's own files.

Only the advice in messages depends on the answer.

`container_shell` finds out how commands are typed on the Docker host of a container that Compose or a plain stack file
runs.
"""

import re
from collections.abc import Collection, Mapping
from enum import StrEnum
from pathlib import Path

from rmqcluster.base.commands import Shell, shell_word
from rmqcluster.base.hosting import Hosting

SETUP_VARIABLE = "RMQCLUSTER_SETUP"
_PACKAGE_IN_IMAGE = Path("/opt/rmqcluster/rmqcluster")
# These variables identify a member that `up` has deployed: the compose.yml of every release passes them on, even
# when they are empty. Adding a variable just for this purpose would restart all brokers.
_PASSED_BY_UP = frozenset({"RMQCLUSTER_JOIN", "RMQCLUSTER_MASTER_WAIT_SECONDS", "RMQCLUSTER_SETTLE_SECONDS"})

PROJECT_VARIABLE = "COMPOSE_PROJECT_NAME"  # compose.dev.yml passes it on
MOUNTS = Path("/proc/self/mountinfo")
# Docker mounts /etc/hostname from a directory that is named after the container.
_HOSTNAME_MOUNT = re.compile(rb"/([0-9a-f]{12})[0-9a-f]{52}/hostname /etc/hostname ")


class ContainerSetup(StrEnum):
    """The way in which a container was deployed."""

    NONE = "none"  # this process does not run in our image
    UP = "up"  # by `rmqcluster up`
    COMPOSE = "compose"  # by the operator's own Compose file
    STACK = "stack"  # by the operator's own stack file
    COMPOSE_OR_STACK = "compose or stack"  # by one of those two, but RMQCLUSTER_SETUP does not say which

    @property
    def is_plain(self) -> bool:
        """Whether the containers were deployed by the operator's own files, without `rmqcluster up`."""
        return self not in (ContainerSetup.NONE, ContainerSetup.UP)


def container_setup(environ: Mapping[str, str]) -> ContainerSetup:
    """Return the setup that `RMQCLUSTER_SETUP` names, or else infer it from this package's path and the variables."""
    named = environ.get(SETUP_VARIABLE, "").strip().lower()
    if named in (ContainerSetup.COMPOSE, ContainerSetup.STACK):
        return ContainerSetup(named)
    if not is_in_image():
        return ContainerSetup.NONE
    return ContainerSetup.UP if is_rendered_member(environ) else ContainerSetup.COMPOSE_OR_STACK


def is_rendered_member(variable_names: Collection[str]) -> bool:
    """Tell whether a container with these variables is a member that `rmqcluster up` has deployed."""
    return _PASSED_BY_UP.issubset(variable_names)


def is_in_image() -> bool:
    """Tell whether this process runs in rmqcluster's own image.

    It goes by the package's path, because a development container has /.dockerenv too. A host may have a checkout at
    that same path, so a machine that runs systemd does not count.
    """
    return Path(__file__).is_relative_to(_PACKAGE_IN_IMAGE) and not Path("/run/systemd/system").is_dir()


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
