"""The cluster and the database that a backup is taken of, or restored into."""

import json
import os
import shutil
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rmqcluster.commands import BUILD_UP, DemoCommand
from rmqcluster.config import table
from rmqcluster.config.sources import Reader
from rmqcluster.demo import state, tasks
from rmqcluster.demo.layout import default_directory
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError
from rmqcluster.operate.backup import brokers
from rmqcluster.operate.backup.contents import Inventory, QueueName, WaitingMessages, parse_contents
from rmqcluster.operate.backup.database import TaskDatabase
from rmqcluster.operate.backup.streams import Piped
from rmqcluster.operate.session import Session
from rmqcluster.strict_json import parse_json

if TYPE_CHECKING:
    from rmqcluster.swarm.deploy.inside import Inside

_KEPT = ("PATH", "HOME", "LANG", "LD_LIBRARY_PATH")  # for PostgreSQL's programs, beside their own variables


@dataclass(frozen=True, slots=True)
class BackupSite:
    """`ask` takes a request of `brokers.REQUESTS` and its argument. `database` gives a reason if there is none."""

    ask: Callable[[str, Any], Any]
    database: Callable[[], TaskDatabase | str]

    def contents(self, *extras: str) -> Inventory:
        """`extras`: `brokers.EXACT_ROWS` or `brokers.EXCHANGE_TYPES`. Containers of an earlier release ignore them."""
        try:
            return parse_contents(self.ask("read", extras))
        except (KeyError, TypeError, ValueError) as error:
            raise BrokerUnavailable(f"the brokers reported their definitions in an unknown form: {error}") from error

    def backlogs(self, queues: Collection[QueueName]) -> dict[QueueName, WaitingMessages]:
        """Of those that answer. Only for a cluster whose contents are exact."""
        return {
            (vhost, name): WaitingMessages(*counts) for vhost, name, *counts in self.ask("backlogs", sorted(queues))
        }


def of_session(session: Session) -> BackupSite:
    """Plain hosts, or the demo."""
    return BackupSite(partial(brokers.answer, session), partial(_local_database, session))


def of_stack(here: "Inside") -> BackupSite:
    """Everything runs in the stack's containers, which have the passwords, the network and the right pg_dump."""
    from rmqcluster.swarm.deploy import inside, report
    from rmqcluster.swarm.facts import MEMBERS

    def program(name: str, services: tuple[str, ...], argv: list[str]) -> Piped:
        command = [here.engine.program(), "exec", "-i", here.container(*services), *argv]
        return Piped(name, command, here.engine.program_environment())

    def ask(request: str, argument: Any) -> Any:
        helper = program("rmqcluster in the stack", MEMBERS, ["python3", "-m", brokers.__name__, request])
        try:
            reply = parse_json(helper.output(json.dumps(argument).encode()))
        except ValueError as error:
            raise BrokerUnavailable("the answer from the stack's container broke off. Try again") from error
        except CommandFailed as error:
            if "No module named" not in str(error):
                raise BrokerUnavailable(str(error)) from error  # CommandFailed is for what RabbitMQ refuses
            raise ConfigurationError(f"the stack runs an rmqcluster without backups. Type:  {BUILD_UP}") from error
        return brokers.unwrapped(reply)

    def database() -> TaskDatabase | str:
        services = here.engine.services(here.stack)
        if inside.POSTGRES not in services:
            return report.why_absent(here.stack, inside.POSTGRES, services)
        return TaskDatabase(lambda *argv: program(argv[0], (inside.POSTGRES,), inside.postgres_tool(*argv)))

    return BackupSite(ask, database)


def _local_database(session: Session) -> TaskDatabase | str:
    if session.demo and "postgres" not in state.load(default_directory()).tasks:
        return f"this demo has no tasks; they come with:  {DemoCommand('up --tasks')}"
    if not session.demo:
        reader = Reader(os.environ, Path(".env"), lenient=False)
        if not (reader.secret(table.DATABASE_URL) or reader.secret(table.POSTGRES_PASSWORD) or reader.problems):
            return "neither RMQCLUSTER_DATABASE_URL nor POSTGRES_PASSWORD is set"
    from rmqcluster.tasks.storage.database import configured_database, for_programs

    address, password = for_programs(tasks.database() if session.demo else configured_database())
    environment = {name: value for name, value in os.environ.items() if name in _KEPT or name.startswith("PG")}
    environment |= {"PGPASSWORD": password} if password else {}

    def tool(name: str, *arguments: str) -> Piped:
        found = shutil.which(name)
        if found is None:
            raise ConfigurationError(f"the program {name} is not on PATH. Install it (Debian: postgresql-client)")
        return Piped(name, [found, "--no-password", "--dbname", address, *arguments], environment)

    return TaskDatabase(tool)
