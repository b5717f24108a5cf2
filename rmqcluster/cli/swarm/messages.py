"""`swarm messages` and `swarm migrate`: the work is done in a member's container, and files are those of this host."""

import io
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from rmqcluster.cli.maintain import migrate
from rmqcluster.cli.maintain.backup import backup_options, restore_options, run_backup, run_restore
from rmqcluster.cli.messages.commands import group
from rmqcluster.cli.session import json_option
from rmqcluster.cli.swarm.group import ask, keep_from_git, place, swarm, yes_option
from rmqcluster.operate.backup.site import of_stack
from rmqcluster.operate.backup.streams import Piped
from rmqcluster.operate.messages import piped
from rmqcluster.operate.messages.files import Ask, LocalOperator
from rmqcluster.operate.migration import requests
from rmqcluster.operate.migration.run import MigrationRequest
from rmqcluster.swarm.facts import MEMBERS
from rmqcluster.swarm.project.wanted import COMPOSE
from rmqcluster.targets.stack_commands import BROKERS, services_of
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


swarm.add_command(group(_for_messages, json_option))
swarm.add_command(migrate.command(_for_migration, json_option))


@swarm.command("purge")
@yes_option
def purge(yes: bool) -> int:
    """Delete every message in every queue."""
    with place() as here:
        ask(f"This deletes every message in every queue of stack {here.stack}. Continue?", yes=yes)
        return here.attach(services_of(here, BROKERS), ["python3", "-m", "rmqcluster.swarm.purge"])


@swarm.command("backup")
@backup_options
@json_option
def backup(file: Path, only: str | None, as_json: bool) -> int:
    """Write accounts, queue definitions and the task database to FILE. Queued messages are not included."""
    with place() as here:
        code = run_backup(of_stack(here), file, only, as_json=as_json)
    if Path(COMPOSE).exists():
        keep_from_git(file)
    return code


@swarm.command("restore")
@restore_options
@json_option
def restore(file: Path, plan: bool, only: str | None, skip_refused: bool, yes: bool, as_json: bool) -> int:
    """Restore a backup into the running stack. It asks before it overwrites anything."""
    with place() as here:
        return run_restore(of_stack(here), file, only, plan=plan, skip_refused=skip_refused, yes=yes, as_json=as_json)
