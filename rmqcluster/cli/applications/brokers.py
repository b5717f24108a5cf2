"""Which brokers a command speaks to as an application does: those of the demo, or of the environment."""

from typing import TYPE_CHECKING

from rmqcluster.cli.session import Session
from rmqcluster.operate.broker_choice import application_login, member_servers

if TYPE_CHECKING:  # few commands need pika
    from rmqcluster.client.servers import BusSettings, Servers


def servers_of(session: Session) -> "Servers":
    """With the administrator's account where the environment names none."""
    from rmqcluster.client.servers import configured

    return member_servers(session) if session.demo else configured(account=application_login(session))


def bus_of(session: Session) -> "BusSettings":
    from rmqcluster.client.servers import BusSettings, configured_bus

    return BusSettings(servers_of(session)) if session.demo else configured_bus(account=application_login(session))
