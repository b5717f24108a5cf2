"""`rmqcluster swarm messages …`: the work is done in a member's container, and files are those of this host."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from rmqcluster.cli.messages.commands import group
from rmqcluster.cli.swarm.group import place, swarm
from rmqcluster.cli.swarm.parts import JSON
from rmqcluster.operate.backup.streams import Piped
from rmqcluster.operate.messages import piped
from rmqcluster.operate.messages.files import Ask
from rmqcluster.swarm.facts import MEMBERS


@contextmanager
def _in_stack() -> Iterator[Ask]:
    with place() as here:
        command = [here.engine.program(), "exec", "-i", here.container(*MEMBERS), *piped.PROGRAM]
        yield partial(piped.ask, Piped("rmqcluster in the stack", command, here.engine.program_environment()))


swarm.add_command(group(_in_stack, JSON))
