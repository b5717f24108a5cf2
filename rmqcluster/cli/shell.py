"""Finds out how the operator has to type `rmqcluster` to reach the chosen cluster, for the commands in advice."""

import os
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from rmqcluster.base.commands import Here, Shell, shell_word
from rmqcluster.base.config.container_setup import ContainerSetup, container_setup, container_shell
from rmqcluster.base.hosting import Hosting
from rmqcluster.base.process.own_program import program_words
from rmqcluster.cluster.core.hosts import COMMAND_VARIABLE, DESTINATIONS_VARIABLE, STACK_VARIABLE

if TYPE_CHECKING:
    from rmqcluster.operate.targets.base import ClusterTarget


def choose_shell(target: "ClusterTarget | None" = None) -> None:
    """Set `Here.shell`, so that suggested commands act on `target` when pasted into the same shell and directory.

    Without a target, only the spelling of the program is set. A command that was forwarded into a stack's container
    ignores `target`, and uses the spelling that the operator's host has passed in `COMMAND_VARIABLE`.
    """
    setup = container_setup(os.environ)
    prefix = os.environ.get(COMMAND_VARIABLE)
    if stack := os.environ.get(STACK_VARIABLE):
        Here.shell = Shell(program=prefix or _program(), hosting=Hosting.SWARM, project=shell_word(stack))
    elif prefix:
        pairs = (pair.partition("=") for pair in os.environ.get(DESTINATIONS_VARIABLE, "").split())
        destinations = tuple((name, destination) for name, _, destination in pairs)
        Here.shell = Shell(program=prefix, hosting=Hosting.SSH, destinations=destinations)
    elif target is None:
        Here.shell = Shell(program=_program())
    elif target.hosting is not Hosting.HOSTS or setup is ContainerSetup.NONE:
        variables = "".join(f"{name}={shell_word(value)} " for name, value in target.variables.items())
        Here.shell = Shell(variables, _program(), target.option, target.has_directory, target.hosting)
    elif setup is ContainerSetup.UP:
        Here.shell = Shell(hosting=Hosting.SWARM)
    else:
        on_host = container_shell(setup, os.environ)
        # What `docker exec` starts has no parent in the container. Anything else was typed in a shell in there.
        Here.shell = on_host if os.getppid() == 0 else replace(on_host, program=_program())


def _program() -> str:
    """Return the shell words that start rmqcluster in the operator's present directory."""
    return program_words(Path.cwd())
