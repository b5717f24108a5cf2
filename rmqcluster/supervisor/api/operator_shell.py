"""Works out how and where the operator has to type the commands that a member advises.

The status, the status page and notifications all contain such commands. How they must be written depends on whether the
cluster is a demo, a Swarm stack or on plain hosts.
"""

import functools
import os
from pathlib import Path

from rmqcluster.base.commands import Shell, shell_word
from rmqcluster.base.config.container_setup import ContainerSetup, container_shell
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.hosting import RELEASES, Hosting
from rmqcluster.base.process.own_program import path_of_new_shell, program_words
from rmqcluster.cluster.core.hosts import DEFAULT_DEMO_DIRECTORY, DEMO_DIRECTORY_VARIABLE, ClusterKind, cluster_kind_of

ANYWHERE = "Type these where you run rmqcluster for this cluster."
_PLACES = {
    Hosting.SWARM: "Type these on a manager, in the stack's directory.",
    Hosting.SSH: "Type these in the directory from which you deploy the cluster.",
    Hosting.HOSTS: ANYWHERE,
}
_SOURCE = Path(__file__)  # it lies below RELEASES if `up` has deployed this member over ssh


def shell_of(settings: Settings) -> Shell:
    """Return how a command has to be typed in order to reach this member's cluster.

    A member does not know how the operator names its cluster, so its commands are written for the cluster's directory.
    """
    if settings.setup.is_plain:
        return container_shell(settings.setup, os.environ)
    kind = cluster_kind_of((settings.node, settings.host_id))
    if kind is ClusterKind.HOSTS:
        return Shell(hosting=Hosting.SSH if _SOURCE.is_relative_to(RELEASES) else Hosting.HOSTS)
    return Shell(hosting=Hosting.SWARM) if kind is ClusterKind.SWARM else _demo_shell(_demo_directory(settings))


@functools.cache
def _demo_shell(directory: Path) -> Shell:
    """Return the shell whose commands work in a new terminal, in the place that `where_to_type` names."""
    is_default = directory.name == DEFAULT_DEMO_DIRECTORY
    variables = "" if is_default else f"{DEMO_DIRECTORY_VARIABLE}={shell_word(str(directory))} "
    program = program_words(directory.parent if is_default else None, path_of_new_shell())
    return Shell(variables, program, "--demo", hosting=Hosting.DEMO)


def where_to_type(settings: Settings) -> str:
    """Return the sentence that tells the operator where to type the advised commands."""
    if settings.setup is ContainerSetup.COMPOSE_OR_STACK:
        return "Type those of rmqcluster in a member's container, through docker exec."
    if settings.setup.is_plain:
        return f"Type these on the Docker host of {settings.host}."
    if (hosting := shell_of(settings).hosting) is not Hosting.DEMO:
        return _PLACES[hosting]
    directory = _demo_directory(settings)
    if directory.name == DEFAULT_DEMO_DIRECTORY:
        return f"Type these in {directory.parent}."
    return "Type these on this machine."


def _demo_directory(settings: Settings) -> Path:
    """Return the demo's directory, which contains the home directory of each of its members."""
    return settings.paths.home.parent
