"""What runs the container of this process. Only advice depends on it."""

from collections.abc import Collection, Mapping
from enum import StrEnum
from pathlib import Path

SETUP_VARIABLE = "RMQCLUSTER_SETUP"
_PACKAGE_IN_IMAGE = Path("/opt/rmqcluster/rmqcluster")
# The compose.yml of every release passes these on, even when they are empty. A new marker would restart all brokers.
_PASSED_BY_UP = frozenset({"RMQCLUSTER_JOIN", "RMQCLUSTER_MASTER_WAIT_SECONDS", "RMQCLUSTER_SETTLE_SECONDS"})


class ContainerSetup(StrEnum):
    NONE = "none"  # not in our image
    UP = "up"
    COMPOSE = "compose"
    STACK = "stack"
    COMPOSE_OR_STACK = "compose or stack"

    @property
    def is_plain(self) -> bool:
        """Do the containers run without `rmqcluster up`?"""
        return self not in (ContainerSetup.NONE, ContainerSetup.UP)


def container_setup(environ: Mapping[str, str]) -> ContainerSetup:
    named = environ.get(SETUP_VARIABLE, "").strip().lower()
    if named in (ContainerSetup.COMPOSE, ContainerSetup.STACK):
        return ContainerSetup(named)
    if not is_in_image():
        return ContainerSetup.NONE
    return ContainerSetup.UP if is_rendered_member(environ) else ContainerSetup.COMPOSE_OR_STACK


def is_rendered_member(variable_names: Collection[str]) -> bool:
    """Are these the variables of a member that comes from the files of `up`?"""
    return _PASSED_BY_UP.issubset(variable_names)


def is_in_image() -> bool:
    """Not by /.dockerenv, which a development container has too. A host may have a checkout at the image's path."""
    return Path(__file__).is_relative_to(_PACKAGE_IN_IMAGE) and not Path("/run/systemd/system").is_dir()
