"""Which brokers a command speaks to as an application does: those of the demo, or of the environment."""

from typing import TYPE_CHECKING

from rmqcluster.cli.session import Session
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
    found = next(iter(session.settings.accounts), None)
    return (found.name, found.password.value) if found else None
