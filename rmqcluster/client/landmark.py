"""One fact that the brokers remember for as long as the cluster lives: an exchange that nothing is published to."""

from pika import exceptions as amqp
from pika.adapters.blocking_connection import BlockingChannel

from rmqcluster.client.servers import Servers
from rmqcluster.client.topology import through_any

NOT_FOUND = 404


def declare(servers: Servers, name: str) -> None:
    """May be repeated. Raises as `through_any` does."""

    def act(channel: BlockingChannel) -> None:
        channel.exchange_declare(name, "fanout", durable=True)

    through_any(servers, act, f"the exchange {name} cannot be declared")


def exists(servers: Servers, name: str) -> bool:
    """Raises as `through_any` does."""
    found = False

    def act(channel: BlockingChannel) -> None:
        nonlocal found
        if _is_surely_absent(channel.connection.channel(), name):
            return
        try:
            channel.exchange_declare(name, passive=True)
            found = True
        except amqp.ChannelClosedByBroker as error:
            if error.reply_code != NOT_FOUND:
                raise

    through_any(servers, act, f"the exchange {name} cannot be looked up")
    return found


def _is_surely_absent(channel: BlockingChannel, name: str) -> bool:
    """A broker logs an error when it is asked for a missing exchange, as it would be at every first start.

    Declaring another type succeeds only where there is no landmark. If this is interrupted, the next call tidies up.
    """
    try:
        channel.exchange_declare(name, "direct", durable=True)
    except amqp.ChannelClosedByBroker:
        return False
    channel.exchange_delete(name)
    return True
