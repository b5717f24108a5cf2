"""Chooses the brokers and the account for commands that connect as an application does."""

from typing import TYPE_CHECKING

from rmqcluster.cli.session import Session
from rmqcluster.operate.broker_choice import application_login, member_servers

if TYPE_CHECKING:  # few commands need pika
    from rmqcluster.client.servers import BusSettings, Servers


def servers_of(session: Session) -> "Servers":
    """Return the demo's brokers, or else those that the environment names, with the account to log in with.

    The administrator's account is used if the environment names no other.
    """
    from rmqcluster.client.servers import configured

    return member_servers(session) if session.demo else configured(account=application_login(session))


def bus_of(session: Session) -> "BusSettings":
    """Return the settings for joining the bus on the demo's brokers, or else on those that the environment names."""
    from rmqcluster.client.servers import BusSettings, configured_bus

    return BusSettings(servers_of(session)) if session.demo else configured_bus(account=application_login(session))
