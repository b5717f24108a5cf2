"""Stores a yes-or-no fact in the brokers, for as long as the cluster lives.

The fact is whether a *landmark* exists: a durable fanout exchange to which nothing is published.
`tasks/storage/origin.py` uses one to remember that the cluster has had a task database.
"""

from pika import exceptions as amqp
from pika.adapters.blocking_connection import BlockingChannel

from rmqcluster.client.servers import Servers
from rmqcluster.client.topology import through_any

NOT_FOUND = 404


def declare(servers: Servers, name: str) -> None:
    """Create the landmark `name`, unless it exists. Raises as `through_any` does."""

    def act(channel: BlockingChannel) -> None:
        channel.exchange_declare(name, "fanout", durable=True)

    through_any(servers, act, f"the exchange {name} cannot be declared")


def exists(servers: Servers, name: str) -> bool:
    """Tell whether the landmark `name` exists. Raises as `through_any` does."""
    is_present = False

    def act(channel: BlockingChannel) -> None:
        nonlocal is_present
        if _is_surely_absent(channel.connection.channel(), name):
            return
        try:
            channel.exchange_declare(name, passive=True)
            is_present = True
        except amqp.ChannelClosedByBroker as error:
            if error.reply_code != NOT_FOUND:
                raise

    through_any(servers, act, f"the exchange {name} cannot be looked up")
    return is_present


def _is_surely_absent(channel: BlockingChannel, name: str) -> bool:
    """Tell whether the landmark is missing, without making the broker log an error.

    A passive declaration of a missing exchange logs one, and that would happen at every first start. So this declares
    the name with another type, which succeeds only if there is no landmark, and deletes it again. If it is interrupted
    in between, the next call deletes the leftover.
    """
    try:
        channel.exchange_declare(name, "direct", durable=True)
    except amqp.ChannelClosedByBroker:
        return False
    channel.exchange_delete(name)
    return True
