"""Where the reader of a member's page or status types the commands that it advises."""

from pathlib import Path

from rmqcluster.base.commands import PLAIN, Shell, shell_word
from rmqcluster.base.config.settings import Settings
from rmqcluster.cluster.core.hosts import DEFAULT_DEMO_DIRECTORY, DEMO_DIRECTORY_VARIABLE, ClusterKind, cluster_kind_of

ANYWHERE = "Type these where you run rmqcluster for this cluster."


def shell_of(settings: Settings) -> Shell:
    """A stack's member is not told the name of its stack, so its commands are those for the stack's directory."""
    if cluster_kind_of((settings.node, settings.host_id)) is not ClusterKind.DEMO:
        return PLAIN
    directory = _demo_directory(settings)
    if directory.name == DEFAULT_DEMO_DIRECTORY:
        return Shell(option="--demo")
    return Shell(f"{DEMO_DIRECTORY_VARIABLE}={shell_word(str(directory))} ", option="--demo")


def where_to_type(settings: Settings) -> str:
    if settings.setup.is_plain:
        return "Type these in a member's container, through docker exec."
    kind = cluster_kind_of((settings.node, settings.host_id))
    if kind is ClusterKind.SWARM:
        return "Type these on a manager, in the stack's directory."
    if kind is ClusterKind.HOSTS:
        return ANYWHERE
    directory = _demo_directory(settings)
    if directory.name == DEFAULT_DEMO_DIRECTORY:
        return f"Type these in {directory.parent}."
    return "Type these on this machine."


def _demo_directory(settings: Settings) -> Path:
    return settings.paths.home.parent
