"""The advice on plain hosts for a command that works only on the demo and on a stack, such as `logs`."""

from rmqcluster.base.commands import Command
from rmqcluster.base.config.container_setup import ContainerSetup
from rmqcluster.cli import in_containers
from rmqcluster.operate.targets.local import HostsTarget


def advice(target: HostsTarget, words: str, instead: str) -> str:
    """Return what to do instead of a command. `words` is that command, such as "shell redis".

    `instead` says what does its job on plain hosts. The advice differs if this process runs in one of our containers,
    if the current directory has the operator's own Compose or stack file, or if a setting chose plain hosts although
    that directory holds a stack.
    """
    if stack := target.enclosing_stack:
        return f"this shell is inside stack {stack}. On a manager, type:  rmqcluster --stack {stack} {words}"
    if target.setup is not ContainerSetup.NONE:
        return in_containers.advice(target.setup, words.partition(" ")[0], instead)
    if target.overriding:
        return (
            f"{target.overriding} names a cluster outside the stack, and wins over the directory. "
            f"For the stack, type:  {Command(f'--stack . {words}')}\n{instead}"
        )
    return instead
