"""Creates bindings over AMQP, one after the other.

An import of definitions would keep neither the types of their arguments nor their order.
"""

from collections.abc import Iterable
from contextlib import closing

from pika import spec

from rmqcluster.broker.definitions.conversion import Row
from rmqcluster.broker.definitions.rows import in_words
from rmqcluster.client.servers import Servers
from rmqcluster.errors import CommandFailed
from rmqcluster.operate.transfer.content import LONG, sized
from rmqcluster.operate.transfer.forwarding import CONNECTION_NAME
from rmqcluster.operate.transfer.link import RawLink, TransferFailed

TABLE = "table"  # the key under which a binding's row has its arguments as an AMQP table, in hex


class _TypedBind:
    """A `queue.bind` or `exchange.bind` method that pika can frame, with arguments that are already encoded.

    pika's own encoder would choose the types of the arguments itself.
    """

    def __init__(self, binding: Row) -> None:
        is_queue = binding["destination_type"] == "queue"
        self.INDEX = (spec.Queue.Bind if is_queue else spec.Exchange.Bind).INDEX
        self._binding = binding

    def encode(self) -> list[bytes]:
        names = (sized(self._binding[key].encode()) for key in ("destination", "source", "routing_key"))
        # The fields are: a reserved one, the three names, the no-wait flag, and the arguments.
        return [b"\0\0", *names, b"\0", sized(bytes.fromhex(self._binding[TABLE]), LONG)]


def bind(servers: Servers, bindings: Iterable[Row]) -> None:
    """Create these bindings in order. Each must have the key `TABLE`. It is safe to repeat.

    Raises BrokerUnavailable if the connection fails, and CommandFailed if RabbitMQ refuses a binding.
    """
    with closing(RawLink(servers, CONNECTION_NAME)) as link:
        channel = link.open_channel()
        for binding in bindings:
            try:
                link.call(channel, _TypedBind(binding))
            except TransferFailed as error:
                raise CommandFailed(f"RabbitMQ refused the {in_words('bindings', binding)}: {error}") from error
