"""`swarm messages` and `swarm migrate`: the work is done in a member's container, and files are those of this host."""

import io
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

from rmqcluster.cli.maintain import migrate
from rmqcluster.cli.messages.commands import group
from rmqcluster.cli.swarm.group import place, swarm
from rmqcluster.cli.swarm.parts import JSON
from rmqcluster.operate.backup.streams import Piped
from rmqcluster.operate.messages import piped
from rmqcluster.operate.messages.files import Ask, LocalOperator
from rmqcluster.operate.migration import requests
from rmqcluster.operate.migration.run import MigrationRequest
from rmqcluster.swarm.facts import MEMBERS
from rmqcluster.text import Say

_ADVICE = re.compile(r"(?<=:  )rmqcluster (migrate)")  # as a member writes it


@contextmanager
def _in_member(program: Sequence[str]) -> Iterator[Piped]:
    with place() as here:
        command = [here.engine.program(), "exec", "-i", here.container(*MEMBERS), *program]
        yield Piped("rmqcluster in the stack", command, here.engine.program_environment())


@contextmanager
def _for_messages() -> Iterator[Ask]:
    with _in_member(piped.PROGRAM) as program:
        yield partial(piped.ask, program)


@contextmanager
def _for_migration() -> Iterator[migrate.Ask]:
    def ask(request: MigrationRequest, say: Say) -> dict[str, Any]:
        def show(_: int) -> None:
            say(line.getvalue().decode())
            line.seek(line.truncate(0))

        line = io.BytesIO()
        result = piped.ask(program, request, LocalOperator(show, line))
        return {**result, "text": _ADVICE.sub(r"rmqcluster swarm \1", result["text"])}

    with _in_member(requests.PROGRAM) as program:
        yield ask


swarm.add_command(group(_for_messages, JSON))
swarm.add_command(migrate.command(_for_migration, JSON))
