"""The check with which `rmqcluster doctor` and a rollout find out whether a client can work.

It opens two channels, as our `Publisher` does, declares a temporary exchange and queue, publishes one message with a
confirm, and reads it back.
"""

import ssl
import uuid
from threading import Thread

import pika
from pika import exceptions as amqp
from pika.adapters.blocking_connection import BlockingChannel
from pika.adapters.utils.connection_workflow import AMQPConnectorException

from rmqcluster.base.config.settings import Account
from rmqcluster.client.pika_connection import connect_briefly
from rmqcluster.errors import BrokerUnavailable

ANSWER_SECONDS = 5.0  # the timeout for each stage of connecting, and for being blocked by an alarm
TOTAL_SECONDS = 20.0
MESSAGE_BYTES = 4096
EXPIRES_MILLISECONDS = 60_000  # The queue expires, so that a killed check leaves nothing behind.

# The steps of the check. Each completes the sentence "could not …".
CONNECT = "connect"
OPEN = "open two channels"
DECLARE = "declare a quorum queue"
DECLARE_EXCLUSIVE = "declare an exclusive queue"
PUBLISH = "publish with a confirm"
READ = "read its message back"
DONE = ""

_REFUSALS = (pika.spec.ACCESS_REFUSED, pika.spec.PRECONDITION_FAILED, pika.spec.NOT_ALLOWED)

# Each row has a kind of error, what it means, and what to do about it. The first row that matches is used.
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
    (amqp.NoFreeChannels, "the broker allows only one", "raise channel_max in rabbitmq.conf"),
    (amqp.NackError, "the broker refused the message", "see `rmqcluster status`: does the queue have its majority?"),
    (
        amqp.ChannelClosedByBroker,
        "the broker refused it",
        "give the account these rights, or use another one: a worker's may not declare. Raise a limit that it names",
    ),
    (amqp.ConnectionClosedByBroker, "the broker closed the connection", "see its reason, and `rmqcluster status`"),
    (
        (amqp.AMQPConnectionError, AMQPConnectorException, OSError),
        "no broker answers there",
        "see `rmqcluster status`; outside of the cluster's network its ports must be published (PUBLISH=1)",
    ),
    (amqp.AMQPError, "the broker behaved unexpectedly", "see its log"),
)


class ClientFailed(BrokerUnavailable):
    """A step of the round trip has failed. `fix` tells the operator what to do.

    `is_refusal` means that a limit or a permission forbids the step, so that trying again will not help.
    """

    def __init__(self, step: str, cause: str, fix: str, *, is_refusal: bool = False) -> None:
        super().__init__(f"could not {step}: {cause}")
        self.step = step
        self.fix = fix
        self.is_refusal = is_refusal


class RoundTrip:
    """One attempt at the round trip.

    It runs on a thread of its own, because pika waits for a confirm without a timeout. With `is_exclusive`, it uses an
    exclusive queue in place of a quorum queue, and so creates no replicas on other members.
    """

    def __init__(
        self,
        host: str,
        port: int,
        vhost: str,
        account: Account,
        tls: ssl.SSLContext | None = None,
        *,
        is_exclusive: bool = False,
    ) -> None:
        self._is_exclusive = is_exclusive
        self._parameters = pika.ConnectionParameters(
            host,
            port,
            vhost,
            socket_timeout=ANSWER_SECONDS,
            stack_timeout=2 * ANSWER_SECONDS,
            blocked_connection_timeout=ANSWER_SECONDS,
            ssl_options=pika.SSLOptions(tls, host) if tls else None,
            credentials=pika.PlainCredentials(account.name, account.password.value),
            client_properties={"connection_name": "rmqcluster doctor"},
        )
        # An account may declare names that begin with its own.
        self._queue = f"{account.name}.rmqcluster-{uuid.uuid4().hex[:8]}"
        self._step = CONNECT
        self._error: Exception | None = None

    def check(self) -> None:
        """Make the round trip. Raises `ClientFailed` if a step fails, or if it takes longer than `TOTAL_SECONDS`."""
        thread = Thread(target=self._run, name="round trip", daemon=True)
        thread.start()
        thread.join(TOTAL_SECONDS)
        if self._error is not None:
            cause, fix = next((meaning, fix) for kind, meaning, fix in _CAUSES if isinstance(self._error, kind))
            reply_code = getattr(self._error, "reply_code", None)
            is_refusal = isinstance(self._error, amqp.NoFreeChannels) or reply_code in _REFUSALS
            raise ClientFailed(self._step, f"{cause} ({self._error!r})", fix, is_refusal=is_refusal) from self._error
        if self._step != DONE:
            fix = "see `rmqcluster status`: a queue without its majority confirms nothing"
            raise ClientFailed(self._step, f"no answer within {TOTAL_SECONDS:g} s", fix)

    def _run(self) -> None:
        try:
            with connect_briefly(self._parameters) as connection:
                self._step = OPEN
                connection.channel()
                self._send_and_receive(connection.channel())
        except (amqp.AMQPError, AMQPConnectorException, OSError) as error:
            self._error = error

    def _send_and_receive(self, channel: BlockingChannel) -> None:
        """Run the steps after connecting. `_step` always names the current one, for the error message."""
        name = self._queue
        sent_body = self._queue.encode().ljust(MESSAGE_BYTES)
        if self._is_exclusive:
            self._step = DECLARE_EXCLUSIVE
            channel.queue_declare(name, exclusive=True, arguments={"x-queue-type": "classic"})
        else:
            self._step = DECLARE
            channel.queue_declare(
                name, durable=True, arguments={"x-queue-type": "quorum", "x-expires": EXPIRES_MILLISECONDS}
            )
        # The exchange comes second, because one that never had a binding would stay if the queue were refused.
        channel.exchange_declare(name, auto_delete=True)
        channel.queue_bind(name, name)
        self._step = PUBLISH
        channel.confirm_delivery()
        channel.basic_publish(name, name, sent_body, pika.BasicProperties(delivery_mode=2), mandatory=True)
        self._step = READ
        _, _, received_body = channel.basic_get(name, auto_ack=True)
        channel.queue_delete(name)  # This also removes the exchange, which is declared with auto-delete.
        if received_body != sent_body:
            raise amqp.AMQPError("another message came back")
        self._step = DONE
