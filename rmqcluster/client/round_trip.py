"""Can a client work? One confirmed message through its own exchange and quorum queue and back."""

import ssl
import uuid
from contextlib import suppress
from threading import Thread

import pika
from pika import exceptions as amqp
from pika.adapters.blocking_connection import BlockingChannel
from pika.adapters.utils.connection_workflow import AMQPConnectorException

from rmqcluster.base.config.secrets import spellings
from rmqcluster.base.config.settings import Account
from rmqcluster.errors import BrokerUnavailable

ANSWER_SECONDS = 5.0  # for each step of the connection
TOTAL_SECONDS = 20.0
EXPIRES_MILLISECONDS = 60_000  # so that a killed client leaves nothing behind
CONNECT, DECLARE, PUBLISH, READ = "connect", "declare a quorum queue", "publish with a confirm", "read its message back"
DONE = ""

# What an error means, and what to do; the first match wins.
_CAUSES: tuple[tuple[type[Exception] | tuple[type[Exception], ...], str, str], ...] = (
    (
        amqp.ProbableAuthenticationError,
        "the broker does not accept this name and password",
        "give this command the password that the members have; accounts exist once the cluster is provisioned",
    ),
    (
        amqp.ProbableAccessDeniedError,
        "the account has no rights in this virtual host, or there is none of that name",
        "check vhosts and permissions in RMQCLUSTER_DEFINITIONS",
    ),
    (
        amqp.ConnectionBlockedTimeout,
        "the brokers accept no messages: there is a memory or disk alarm",
        "free memory or disk on the member that `rmqcluster status` names",
    ),
    (
        ssl.SSLError,
        "the TLS handshake failed",
        "use a TLS port and a name that the broker's certificate has, and give its CA in RMQCLUSTER_TLS_CA",
    ),
    (amqp.NackError, "the broker refused the message", "see `rmqcluster status`: does the queue have its majority?"),
    (
        amqp.ChannelClosedByBroker,
        "the broker refused it",
        "give the account these rights, or use another one: a worker's may not declare",
    ),
    (
        (amqp.AMQPConnectionError, AMQPConnectorException, OSError),
        "no broker answers there",
        "see `rmqcluster status`; outside of the cluster's network its ports must be published (PUBLISH=1)",
    ),
    (amqp.AMQPError, "the broker behaved unexpectedly", "see its log"),
)


class ClientFailed(BrokerUnavailable):
    """A client could not do one of its steps; `fix` says what to do."""

    def __init__(self, step: str, cause: str, fix: str) -> None:
        super().__init__(f"could not {step}: {cause}")
        self.fix = fix


class RoundTrip:
    """One attempt, in its own thread: pika waits for a confirm without a timeout."""

    def __init__(self, host: str, port: int, vhost: str, account: Account, tls: ssl.SSLContext | None = None) -> None:
        self._parameters = pika.ConnectionParameters(
            host,
            port,
            vhost,
            socket_timeout=ANSWER_SECONDS,
            stack_timeout=2 * ANSWER_SECONDS,
            blocked_connection_timeout=ANSWER_SECONDS,
            ssl_options=pika.SSLOptions(tls, host) if tls else None,
            client_properties={"connection_name": "rmqcluster doctor"},
        )
        self._logins = [pika.PlainCredentials(account.name, one) for one in spellings(account.password.value)]
        self._queue = f"{account.name}.rmqcluster-{uuid.uuid4().hex[:8]}"  # a name that the account may declare
        self._step = CONNECT
        self._error: Exception | None = None

    def check(self) -> None:
        """Return when the message came back. Raises ClientFailed, after `TOTAL_SECONDS` at the latest."""
        thread = Thread(target=self._run, name="round trip", daemon=True)
        thread.start()
        thread.join(TOTAL_SECONDS)
        if self._error is not None:
            cause, fix = next((words, fix) for kind, words, fix in _CAUSES if isinstance(self._error, kind))
            raise ClientFailed(self._step, f"{cause} ({self._error!r})", fix) from self._error
        if self._step != DONE:
            fix = "see `rmqcluster status`: a queue without its majority confirms nothing"
            raise ClientFailed(self._step, f"no answer within {TOTAL_SECONDS:g} s", fix)

    def _run(self) -> None:
        try:
            with self._connect() as connection:
                self._send_and_receive(connection.channel())
        except (amqp.AMQPError, AMQPConnectorException, OSError) as error:
            self._error = error

    def _connect(self) -> pika.BlockingConnection:
        """The broker may store the password with the line end of its file."""
        *firsts, last = self._logins
        for login in firsts:
            self._parameters.credentials = login
            with suppress(amqp.ProbableAuthenticationError, amqp.AuthenticationError):
                return pika.BlockingConnection(self._parameters)
        self._parameters.credentials = last
        return pika.BlockingConnection(self._parameters)

    def _send_and_receive(self, channel: BlockingChannel) -> None:
        name, text = self._queue, self._queue.encode()
        self._step = DECLARE
        channel.exchange_declare(name, auto_delete=True)
        channel.queue_declare(
            name, durable=True, arguments={"x-queue-type": "quorum", "x-expires": EXPIRES_MILLISECONDS}
        )
        channel.queue_bind(name, name)
        self._step = PUBLISH
        channel.confirm_delivery()
        channel.basic_publish(name, name, text, pika.BasicProperties(delivery_mode=2), mandatory=True)
        self._step = READ
        _, _, found = channel.basic_get(name, auto_ack=True)
        channel.queue_delete(name)  # its exchange goes with it
        if found != text:
            raise amqp.AMQPError("another message came back")
        self._step = DONE
