"""Finds out how this process's container was deployed: by `rmqcluster up`, or by the operator's own files.

Only the advice in messages depends on the answer.
"""

from collections.abc import Collection, Mapping
from enum import StrEnum
from pathlib import Path

SETUP_VARIABLE = "RMQCLUSTER_SETUP"
_PACKAGE_IN_IMAGE = Path("/opt/rmqcluster/rmqcluster")
# These variables identify a member that `up` has deployed: the compose.yml of every release passes them on, even
# when they are empty. Adding a variable just for this purpose would restart all brokers.
_PASSED_BY_UP = frozenset({"RMQCLUSTER_JOIN", "RMQCLUSTER_MASTER_WAIT_SECONDS", "RMQCLUSTER_SETTLE_SECONDS"})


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
