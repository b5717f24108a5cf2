"""What a command says on plain hosts, if only the demo and a stack can do its job."""

from rmqcluster.base.commands import Command
from rmqcluster.base.config.container_setup import ContainerSetup
from rmqcluster.cli import in_containers
from rmqcluster.operate.targets.local import HostsTarget


def advice(target: HostsTarget, words: str, instead: str) -> str:
    """`words` are those of the command, and `instead` says what does its job on plain hosts."""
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
