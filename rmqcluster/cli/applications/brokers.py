"""Which brokers a command speaks to as an application does: those of the demo, or of the environment."""

import os
from typing import TYPE_CHECKING

from rmqcluster.cli.session import Session
from rmqcluster.config.accounts import accounts_in
from rmqcluster.config.sources import Reader
from rmqcluster.demo import state
from rmqcluster.demo.layout import default_directory

if TYPE_CHECKING:  # few commands need pika
    from rmqcluster.client.servers import BusSettings, Servers


def servers_of(session: Session) -> "Servers":
    """With the administrator's account where the environment names none."""
    from rmqcluster.client.servers import configured
    from rmqcluster.demo.clients import servers

    return servers(state.load(default_directory())) if session.demo else configured(account=_administrator(session))


def bus_of(session: Session) -> "BusSettings":
    from rmqcluster.client.servers import BusSettings, configured_bus

    return BusSettings(servers_of(session)) if session.demo else configured_bus(account=_administrator(session))


def _administrator(session: Session) -> tuple[str, str] | None:
    """A password that comes from a file follows that file."""
    from rmqcluster.client.password_file import FilePassword
    from rmqcluster.client.servers import DOTENV

    account = next(iter(session.settings.accounts), None)
    if account is None:
        return None
    reader, password = Reader(os.environ, DOTENV, lenient=True), account.password.value
    rows = (row for row in accounts_in(reader.values) if reader.optional(row.user) == account.name)
    file = next((reader.file_of(row.password) for row in rows), None)
    return account.name, FilePassword.of(password, file.absolute()) if file else password
