"""Declares and inspects queues and exchanges over a short-lived connection to whichever member works."""

import socket
import traceback
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

from pika import exceptions as amqp
from pika.adapters.blocking_connection import BlockingChannel
from pika.adapters.utils.connection_workflow import AMQPConnectorException

from rmqcluster.base.retry import Retry
from rmqcluster.client.bindings import bind
from rmqcluster.client.connection import ACCESS_REFUSED, PRECONDITION_FAILED, blocking_parameters
from rmqcluster.client.errors import Refused
from rmqcluster.client.pika_connection import connect_briefly
from rmqcluster.client.pika_errors import in_words
from rmqcluster.client.servers import FailedLogins, Servers, configured

LIMIT_SECONDS = 30.0  # for all attempts together
PAUSE_SECONDS = 0.2  # between two attempts
# The reply codes that no retry can change. The second means that the object exists with other arguments.
FINAL = (ACCESS_REFUSED, PRECONDITION_FAILED)
MISSING_QUEUE = "no queue"  # A 404 without this text means that the queue exists, but has no leader at the moment.


def through_any(
    servers: Servers,
    act: Callable[[BlockingChannel], None],
    failed: str,
    limit_seconds: float | None = None,
    *,
    holds_messages: bool = False,
) -> None:
    """Call `act` with a channel on a new connection, and retry through other servers until it succeeds.

    `act` may therefore run several times. Pass `holds_messages` if it keeps messages unacknowledged, so that a stall
    does not end its connection.

    Raises `Refused` if the brokers refuse the login or the action. Raises TimeoutError after `limit_seconds`, which is
    30 by default; its message begins with the text `failed`.
    """
    logins = FailedLogins(servers)

    def attempt() -> None:
        server, _ = servers.choose()
        parameters = blocking_parameters(servers, server, "topology", holds_messages=holds_messages)
        parameters.blocked_connection_timeout = LIMIT_SECONDS
        try:
            with closing(connect_briefly(parameters)) as connection:
                act(connection.channel())
        except (amqp.AMQPError, AMQPConnectorException, OSError, ValueError) as error:
            _close_sockets_of(error)
            if isinstance(error, amqp.ChannelClosedByBroker) and error.reply_code in FINAL:
                raise Refused(f"{server}: {in_words(error)}") from error
            if refusal := logins.add(server, error):
                raise refusal from error
            servers.failed(server)
            raise ConnectionError(f"{server}: {in_words(error)}") from error
        servers.worked(server)

    seconds = LIMIT_SECONDS if limit_seconds is None else limit_seconds
    try:
        Retry(seconds, PAUSE_SECONDS, (ConnectionError,)).call(attempt)
    except ConnectionError as error:
        raise TimeoutError(f"{failed}: not within {seconds:g} s: {error}") from error


def declare_queue(name: str, servers: Servers | None = None) -> None:
    """Declare a quorum queue, and an exchange of the same name that routes every message to it.

    Publish to that exchange, because an application's account may not use the default one. The call is safe to repeat.

    Raises TimeoutError after 30 s without a server. Raises `Refused` if the account may not use this name, or if the
    queue or exchange exists with other arguments.
    """

    def declare(channel: BlockingChannel) -> None:
        channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})
        channel.exchange_declare(name, "fanout", durable=True)
        bind(channel, name, name)

    through_any(servers or configured(), declare, f"{name} cannot be declared")


def messages_in(servers: Servers, queue: str) -> int | None:
    """Return how many messages are ready in a queue, or None if it does not exist. Raises as `through_any` does."""
    message_count: int | None = None

    def count(channel: BlockingChannel) -> None:
        nonlocal message_count
        message_count = None
        with suppress_missing():
            message_count = channel.queue_declare(queue, passive=True).method.message_count

    through_any(servers, count, f"{queue} does not say how many messages it has")
    return message_count


@contextmanager
def suppress_missing() -> Iterator[None]:
    """Suppress the error for a queue that does not exist, but not that for a queue without a leader.

    The broker has closed the channel in either case.
    """
    try:
        yield
    except amqp.ChannelClosedByBroker as error:
        if MISSING_QUEUE not in error.reply_text:
            raise


def _close_sockets_of(error: Exception) -> None:
    """Close the socket that pika leaks, along with a ValueError, when a broker dies while accepting the connection.

    The socket can only be reached as a local variable in the error's traceback.
    """
    for frame, _ in traceback.walk_tb(error.__traceback__ if isinstance(error, ValueError) else None):
        leaked = frame.f_locals.get("sock")
        if isinstance(leaked, socket.socket):
            leaked.close()
