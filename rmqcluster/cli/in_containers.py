"""Advice for members that the operator's own Compose or stack file runs, where commands like `up` do not work.

It names the Docker command that does the same job. This module is pure.
"""

import shlex
from collections.abc import Sequence

from rmqcluster.base.commands import PLAIN, Command
from rmqcluster.base.config.container_setup import ContainerSetup

_DEPLOY = ("docker compose up --wait", "docker stack deploy -c FILE STACK")
_EXEC = ("docker compose exec SERVICE sh", "docker exec -it CONTAINER sh")
# For each command of rmqcluster: what to type instead with Compose, and with a stack file.
_WITH_COMPOSE_AND_STACK = {
    "up": _DEPLOY,
    "start": ("docker compose start SERVICE", "docker service scale STACK_SERVICE=1"),
    "kill": ("docker compose kill SERVICE", "docker kill CONTAINER"),
    "restart": ("docker compose restart SERVICE", "docker service update --force STACK_SERVICE"),
    "down": ("docker compose stop", "docker stack rm STACK"),  # Compose's `down` would abandon anonymous volumes
    "clean": ("docker compose down --volumes", "docker stack rm STACK  and then remove its volumes on each host"),
    "build": ("docker compose build", "docker build --tag IMAGE ."),
    "render": ("docker compose config", "docker stack config -c FILE"),
    "logs": ("docker compose logs", "docker service logs STACK_SERVICE"),
    "shell": _EXEC,
    "show": _EXEC,
}
_IN_TURN = "Restart or change one member at a time. Before the next, type in its container:"


def advice(setup: ContainerSetup, verb: str, otherwise: str) -> str:
    """Return the message that refuses the command `verb` in this setup, and says what to type instead.

    `otherwise` is the advice for plain hosts. It is used if Docker has no command for the job. Inside a stack that `up`
    has deployed, the advice is always to type the command on a manager.
    """
    if setup is ContainerSetup.UP:
        return f"`{verb}` does not work inside a stack. Nothing was done. Type it on a manager"
    refusal = f"`{verb}` does not work on containers that Compose or a plain stack file runs. Nothing was done."
    if verb not in _WITH_COMPOSE_AND_STACK:
        return f"{refusal}\nInstead, {otherwise}"
    with_compose, with_stack = _WITH_COMPOSE_AND_STACK[verb]
    lines = [refusal]
    if setup is not ContainerSetup.STACK:
        lines.append(f"With Compose, type on the host, with the -f FILE that you started it with:  {with_compose}")
    if setup is not ContainerSetup.COMPOSE:
        lines.append(f"With a stack file, type on the host:  {with_stack}")
    if verb in ("up", "restart"):
        lines.append(f"{_IN_TURN}  {Command('wait --whole').written_for(PLAIN)}")
    return "\n".join(lines)


def use_exec(setup: ContainerSetup, arguments: Sequence[str]) -> str:
    """Return the message for somebody who passed a command to a new container: run it in a member's instead."""
    command = shlex.join(arguments)
    lines = ["this container only runs a member, and takes no command. Nothing was started."]
    if setup in (ContainerSetup.COMPOSE, ContainerSetup.COMPOSE_OR_STACK):
        lines.append(f"With Compose, type `exec` in place of `run`:  docker compose exec SERVICE {command}")
    if setup is not ContainerSetup.COMPOSE:
        lines.append(f"To run it in a member's container, type:  docker exec -it CONTAINER {command}")
    return "\n".join(lines)
