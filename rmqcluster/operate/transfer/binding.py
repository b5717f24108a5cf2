"""Makes bindings over AMQP, one after the other: an import keeps neither the types of arguments nor an order."""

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

TABLE = "table"  # a binding's field with its arguments as on the wire, in hex


class _TypedBind:
    """A method for pika to frame. Its own encoder would choose the types."""

    def __init__(self, binding: Row) -> None:
        is_queue = binding["destination_type"] == "queue"
        self.INDEX = (spec.Queue.Bind if is_queue else spec.Exchange.Bind).INDEX
        self._binding = binding

    def encode(self) -> list[bytes]:
        names = (sized(self._binding[key].encode()) for key in ("destination", "source", "routing_key"))
        return [b"\0\0", *names, b"\0", sized(bytes.fromhex(self._binding[TABLE]), LONG)]


def bind(servers: Servers, bindings: Iterable[Row]) -> None:
    """Each has a `TABLE`. May be repeated. Raises BrokerUnavailable and CommandFailed."""
    with closing(RawLink(servers, CONNECTION_NAME)) as link:
        channel = link.open_channel()
        for binding in bindings:
            try:
                link.call(channel, _TypedBind(binding))
            except TransferFailed as error:
                raise CommandFailed(f"RabbitMQ refused the {in_words('bindings', binding)}: {error}") from error
