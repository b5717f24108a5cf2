"""Stores a yes-or-no fact in the brokers, for as long as the cluster lives.

The fact is whether a *landmark* exists: a durable fanout exchange to which nothing is published.
`tasks/storage/origin.py` uses one to remember that the cluster has had a task database.
"""

from pika import exceptions as amqp
from pika.adapters.blocking_connection import BlockingChannel

from rmqcluster.client.servers import Servers
from rmqcluster.client.topology import through_any

NOT_FOUND = 404  # AMQP's reply code for an exchange that does not exist


def declare(servers: Servers, name: str) -> None:
    """Create the landmark `name`, unless it exists.

    Raises `Refused` if the brokers refuse the login or the declaration, and TimeoutError if no broker answers in time.
    """

    def act(channel: BlockingChannel) -> None:
        channel.exchange_declare(name, "fanout", durable=True)

    through_any(servers, act, f"the exchange {name} cannot be declared")


def exists(servers: Servers, name: str) -> bool:
    """Tell whether the landmark `name` exists, which may declare and delete a temporary exchange of that name.

    See `_is_surely_absent` for why it writes. Raises `Refused` if the brokers refuse the login or the lookup, and
    TimeoutError if no broker answers in time.
    """
    is_present = False

    def act(channel: BlockingChannel) -> None:
        nonlocal is_present
        # Use a second channel, because the broker closes it if the landmark exists.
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
    """Declare and delete a direct exchange `name`, and return True if that works, which proves there is no landmark.

    The obvious test, a passive declaration, makes the broker log an error if the exchange is missing, and that would
    happen at every first start. This test logs nothing then. If the landmark exists, the broker refuses the declaration
    because the types differ, closes `channel` and logs that error instead. The result is then False. Since a refusal
    may have other causes, the caller checks with a passive declaration.

    If this is interrupted before the deletion, the next call deletes the direct exchange that is left.
    """
    try:
        channel.exchange_declare(name, "direct", durable=True)
    except amqp.ChannelClosedByBroker:
        return False
    channel.exchange_delete(name)
    return True
