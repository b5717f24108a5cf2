"""Chooses the brokers and the account for commands that connect as an application does."""

from typing import TYPE_CHECKING

from rmqcluster.access.broker_choice import application_login, member_servers
from rmqcluster.cli.session import Session

if TYPE_CHECKING:  # few commands need pika
    from rmqcluster.client.servers import BusSettings, Servers


def servers_of(session: Session) -> "Servers":
    """Return the demo's brokers, or else those of RMQCLUSTER_SERVERS, with the account to log in with.

    Outside the demo, a login in a server's address comes first, and then RMQCLUSTER_USER. Without either,
    `application_login` gives the first of the members' accounts in the settings, which is the administrator's if there
    is one. If the settings have no account at all, the user is `guest`.
    """
    from rmqcluster.client.servers import configured

    return member_servers(session) if session.demo else configured(account=application_login(session))


def bus_of(session: Session) -> "BusSettings":
    """Return the settings for joining the bus, with brokers and an account that are chosen as in `servers_of`.

    Outside the demo, RMQCLUSTER_BUS_URL takes the place of RMQCLUSTER_SERVERS if it is set.
    """
    from rmqcluster.client.servers import BusSettings, configured_bus

    return BusSettings(servers_of(session)) if session.demo else configured_bus(account=application_login(session))
