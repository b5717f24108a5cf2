"""Gives access to the *site* of a backup or restore: a cluster's brokers and its task database."""

import os
import shutil
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from rmqcluster.access.session import Session
from rmqcluster.backups.model.contents import Inventory, QueueName, WaitingMessages, parse_contents
from rmqcluster.backups.model.message_choice import BacklogSurvey
from rmqcluster.backups.reading.connection import require_series
from rmqcluster.backups.reading.database import TaskDatabase
from rmqcluster.base.commands import DemoCommand
from rmqcluster.base.config import table
from rmqcluster.base.config.host_settings import settings_file
from rmqcluster.base.config.sources import Reader
from rmqcluster.base.process.streams import Piped
from rmqcluster.base.reports import known_columns
from rmqcluster.deploy.demo import state, tasks
from rmqcluster.deploy.demo.layout import default_directory
from rmqcluster.errors import BrokerUnavailable, ConfigurationError

if TYPE_CHECKING:
    from rmqcluster.access.operator_side import Operator
    from rmqcluster.deploy.swarm.deploy.inside import Inside

# PostgreSQL's programs get these environment variables, besides those that begin with PG.
_KEPT = ("PATH", "HOME", "LANG", "LD_LIBRARY_PATH")


def _no_messages(*_: object) -> None:
    raise ConfigurationError("this site cannot reach the brokers' messages")


@dataclass(frozen=True, slots=True)
class BackupSite:
    """The brokers and the task database that are backed up, or restored into.

    `ask` sends one of `brokers.REQUESTS` with its argument, and returns the result. `database` returns the task
    database or, if there is none, the reason as text. `ask_about_messages` sends a `BackupMessagesRequest`,
    and `ask_about_replay` a `ReplayLogRequest`.
    """

    ask: Callable[[str, Any], Any]
    database: Callable[[], TaskDatabase | str]
    ask_about_messages: Callable[[str, Any, "Operator | None"], Any] = _no_messages
    ask_about_replay: Callable[[str, Any, "Operator | None"], Any] = _no_messages

    def survey(self, version: str) -> BacklogSurvey:
        """Count the messages of all queues. Raises OperationRefused if they cannot be saved on this RabbitMQ."""
        require_series(version)
        return BacklogSurvey.of(self.ask_about_messages("survey", None, None))

    def contents(self, *extras: str) -> Inventory:
        """Read the inventory of the running cluster.

        `extras` may be `brokers.EXACT_ROWS` and `brokers.EXCHANGE_TYPES`.
        """
        try:
            return parse_contents(self.ask("read", extras))
        except (KeyError, TypeError, ValueError) as error:
            raise BrokerUnavailable(f"the brokers reported their definitions in an unknown form: {error}") from error

    def backlogs(self, queues: Collection[QueueName]) -> dict[QueueName, WaitingMessages]:
        """Return the waiting messages of each of these queues that answers.

        This works only where `contents` can read exact rows, since both need to evaluate Erlang in a broker.
        """
        return {
            (vhost, name): known_columns(WaitingMessages, counts)
            for vhost, name, *counts in self.ask("backlogs", sorted(queues))
        }


def stack_database(inside: "Inside") -> TaskDatabase | str:
    """Return the task database of a stack, or the reason why it has none.

    The programs run in the stack's PostgreSQL container, which has the password, the network and the right version of
    pg_dump.
    """
    from rmqcluster.deploy.swarm.deploy import report
    from rmqcluster.deploy.swarm.deploy.inside import POSTGRES, postgres_tool

    engine = inside.engine
    services = engine.services(inside.stack)
    if POSTGRES not in services:
        return report.why_absent(inside.stack, POSTGRES, services)

    def tool(name: str, *arguments: str) -> Piped:
        command = [engine.program(), "exec", "-i", inside.container(POSTGRES), *postgres_tool(name, *arguments)]
        return Piped(name, command, engine.program_environment())

    return TaskDatabase(tool)


def local_database(session: Session) -> TaskDatabase | str:
    """Return the task database of the demo or of plain hosts, or the reason why there is none.

    The programs run on this machine, and have to be on its PATH.
    """
    if session.demo and "postgres" not in state.load(default_directory()).tasks:
        return f"this demo has no tasks; they come with:  {DemoCommand('up --tasks')}"
    if not session.demo:
        reader = Reader(os.environ, settings_file(os.environ), lenient=False)
        if not (reader.secret(table.DATABASE_URL) or reader.secret(table.POSTGRES_PASSWORD) or reader.problems):
            return "neither RMQCLUSTER_DATABASE_URL nor POSTGRES_PASSWORD is set"
    from rmqcluster.tasks.storage.database import configured_database, for_programs

    database = tasks.database() if session.demo else configured_database(os.environ, settings_file(os.environ))
    address, password = for_programs(database)
    environment = {name: value for name, value in os.environ.items() if name in _KEPT or name.startswith("PG")}
    environment |= {"PGPASSWORD": password} if password else {}

    def tool(name: str, *arguments: str) -> Piped:
        program_path = shutil.which(name)
        if program_path is None:
            raise ConfigurationError(f"the program {name} is not on PATH. Install it (Debian: postgresql-client)")
        return Piped(name, [program_path, "--no-password", "--dbname", address, *arguments], environment)

    return TaskDatabase(tool)
