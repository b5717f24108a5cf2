"""Declares, counts and removes queues, through any member that lets it."""

import socket
import traceback
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

import pika
from pika import exceptions as amqp
from pika.adapters.blocking_connection import BlockingChannel
from pika.adapters.utils.connection_workflow import AMQPConnectorException

from rmqcluster.base.retry import Retry
from rmqcluster.client.bindings import bind
from rmqcluster.client.connection import ACCESS_REFUSED, PRECONDITION_FAILED, blocking_parameters
from rmqcluster.client.errors import Refused
from rmqcluster.client.pika_connection import BriefConnection
from rmqcluster.client.pika_errors import in_words
from rmqcluster.client.servers import FailedLogins, Servers, configured

LIMIT_SECONDS = 30.0
PAUSE_SECONDS = 0.2
FINAL = (ACCESS_REFUSED, PRECONDITION_FAILED)  # the latter: it exists with other arguments
MISSING_QUEUE = "no queue"  # every other 404 is of a queue that has no leader now


def through_any(
    servers: Servers,
    act: Callable[[BlockingChannel], None],
    failed: str,
    limit_seconds: float | None = None,
    *,
    holds_messages: bool = False,
) -> None:
    """`act` over a channel of the first member that lets it, which may be tried for 30 s.

    If `act` `holds_messages`, a stall does not end its connection.
    Raises TimeoutError, which begins with `failed`, and `Refused`.
    """
    logins = FailedLogins(servers)

    def attempt() -> None:
        server, _ = servers.choose()
        how = blocking_parameters(servers, server, "topology", holds_messages=holds_messages)
        how.blocked_connection_timeout = LIMIT_SECONDS
        try:
            with closing(pika.BlockingConnection(how, _impl_class=BriefConnection)) as connection:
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
    """Declare a quorum queue, and an exchange of the same name that routes every message to it. May be repeated.

    An application's account may not use the default exchange. Raises TimeoutError after 30 s without a server, and
    `Refused` if the account may not use this name, or if it exists with other arguments.
    """

    def declare(channel: BlockingChannel) -> None:
        channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})
        channel.exchange_declare(name, "fanout", durable=True)
        bind(channel, name, name)

    through_any(servers or configured(), declare, f"{name} cannot be declared")


def messages_in(servers: Servers, queue: str) -> int | None:
    """How many wait in the queue; None when there is no such queue. Raises as `through_any` does."""
    found: int | None = None

    def count(channel: BlockingChannel) -> None:
        nonlocal found
        found = None
        with suppress_missing():
            found = channel.queue_declare(queue, passive=True).method.message_count

    through_any(servers, count, f"{queue} does not say how many messages it has")
    return found


@contextmanager
def suppress_missing() -> Iterator[None]:
    """A queue that does not exist ends the block, and the channel; one without a leader raises as before."""
    try:
        yield
    except amqp.ChannelClosedByBroker as error:
        if MISSING_QUEUE not in error.reply_text:
            raise


def _close_sockets_of(error: Exception) -> None:
    """When a broker dies while it accepts, pika raises ValueError and leaves the socket open."""
    for frame, _ in traceback.walk_tb(error.__traceback__ if isinstance(error, ValueError) else None):
        left = frame.f_locals.get("sock")
        if isinstance(left, socket.socket):
            left.close()
