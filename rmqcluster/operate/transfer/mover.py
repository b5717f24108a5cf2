"""Moves messages over AMQP: from a queue to another queue, to a file, or back from a file.

Nothing in a message changes, except for what `NOT_KEPT` lists and what `send_back` does to a dead letter. A message
leaves its source only after the target has confirmed it, so a crash duplicates at most one batch (1,000 messages).

Commands get their `Servers` for any virtual host from `rmqcluster.operate.vhost_access.vhost_access`.
"""

from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from itertools import chain, islice, takewhile
from typing import Self

from rmqcluster.base.text import printable
from rmqcluster.client.dead_letters import DROPPED_HEADERS, origin
from rmqcluster.client.servers import Servers
from rmqcluster.errors import BrokerUnavailable, OperationRefused
from rmqcluster.operate.transfer.content import RawMessage, text_headers, without_headers
from rmqcluster.operate.transfer.link import RawLink, TransferFailed
from rmqcluster.operate.transfer.reading import ALL_OFFSETS, BATCH, BATCH_BYTES, QueueReader, as_published
from rmqcluster.operate.transfer.room import RoomWatch
from rmqcluster.operate.transfer.writing import ExchangeCheck, QueueWriter

CONNECTION_NAME = "rmqcluster mover"
PASSES = 4  # how often to go over a source that is still being published to
NOT_KEPT = (
    "the name of the exchange that it was published to, unless that is the default one and its key names the queue",
    "the time that it has spent of a TTL, which starts again",
    "its redelivered flag and its delivery count",
    "its BCC keys and, from RabbitMQ 4 on, the count in x-death, which starts again when it next dies",
    "what AMQP 0-9-1 cannot express of a message from AMQP 1.0 or MQTT 5",
)
Progress = Callable[[int], object]  # is called after each batch, with the number of messages so far


@dataclass(slots=True)
class MovedMessages:
    """The tally of a transfer."""

    messages: int = 0
    bytes: int = 0  # the total size of their bodies
    is_empty: bool = False  # No message was ready in the source at the end. Its consumers may still hold some.
    kept: int = 0  # how many messages were read, but stay in the source
    targets: Counter[str] = field(default_factory=Counter)  # how many messages went to each queue


class Mover:
    """Transfers messages from the virtual host of `servers` to that of `target`, which is the same by default.

    It connects at once, with one connection for reading and one for publishing, both called `name`. That way an alarm
    that blocks publishing does not hold up acknowledgements. `check` approves each return exchange (see
    `returning.py`), and `room` keeps the brokers away from their alarms.

    Methods raise BrokerUnavailable if a connection is lost, and TransferFailed if the broker refuses something. After a
    lost connection or an alarm, use a new mover. Unacknowledged messages then go back to the source, which counts
    towards a delivery limit. The caller has to check that limit (`traits.py`), and to say whether the source is
    `auto_delete`.
    """

    def __init__(
        self,
        servers: Servers,
        target: Servers | None = None,
        *,
        name: str = CONNECTION_NAME,
        check: ExchangeCheck | None = None,
        room: RoomWatch | None = None,
    ) -> None:
        self._check = check
        self._room = room
        self._is_one_vhost = target is None or target.listed == servers.listed
        with ExitStack() as stack:
            self._source = stack.enter_context(closing(RawLink(servers, name)))
            self._target = stack.enter_context(closing(RawLink(target or servers, name)))
            self.close = stack.pop_all().close

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def writer(self) -> QueueWriter:
        """Open a writer on the target's connection. The caller closes it."""
        return QueueWriter(self._target, self._check)

    def count(self, queue: str, *, at_target: bool = False) -> int:
        """Return the number of ready messages in a queue at the source, or at the target.

        Only `MovedMessages.is_empty` proves that no message is ready; a 0 does not.
        """
        with closing(QueueReader(self._target if at_target else self._source, queue)) as reader:
            return reader.count()

    def consumers(self, queue: str, *, at_target: bool = False) -> int:
        """Return the number of consumers of a queue at the source, or at the target."""
        with closing(QueueReader(self._target if at_target else self._source, queue)) as reader:
            return reader.consumers()

    def move(
        self,
        source_queue: str,
        target_queue: str,
        limit: int | None = None,
        progress: Progress | None = None,
        *,
        auto_delete: bool = False,
        passes: int = PASSES,
    ) -> MovedMessages:
        """Move all messages of the source in order, or only its first `limit` messages.

        Each of the `passes` moves what is ready at its start, so the move ends even if messages keep arriving. The
        result's `is_empty` tells whether the source was found empty.
        """
        if self._is_one_vhost and source_queue == target_queue:
            raise OperationRefused(f"{printable(source_queue)} cannot be moved into itself", code="same_queue")
        with (
            counted(f"moving {source_queue} to {target_queue}") as moved,
            closing(self.writer()) as writer,
            closing(QueueReader(self._source, source_queue, auto_delete=auto_delete)) as reader,
        ):
            writer.route_to(target_queue)
            pump(reader, writer, lambda _: target_queue, limit, passes, moved, progress, self._room)
        return moved

    def send_back(
        self,
        source_queue: str,
        accepts: Callable[[str, RawMessage], bool],
        limit: int | None = None,
        progress: Progress | None = None,
        *,
        auto_delete: bool = False,
    ) -> MovedMessages:
        """Move each dead letter back to the queue in which it last died, if `accepts(queue, message)` agrees.

        It gets back the routing key that it had then, and its return exchange is chosen from the exchange that it had
        then (see `returning.py`). The headers that the client library adds to a dead letter are removed
        (DROPPED_HEADERS). Messages that are not sent back stay in the source, and count towards `limit` too.
        """

        def target_of(message: RawMessage) -> str | None:
            """Return the queue for a dead letter, and restore its route in place. Return None if it stays."""
            queue, key, death = origin(text_headers(message.properties))
            if not isinstance(queue, str) or queue == source_queue or not accepts(queue, message):
                return None
            if isinstance(key, str) and len(raw_key := key.encode(errors="surrogateescape")) < 256:
                message.routing_key = raw_key
            if isinstance(exchange := death.get("exchange"), str):
                message.exchange = exchange.encode(errors="surrogateescape")
            message.properties = without_headers(message.properties, DROPPED_HEADERS)
            return queue

        with (
            counted(f"sending back the dead letters of {source_queue}") as moved,
            closing(self.writer()) as writer,
            closing(QueueReader(self._source, source_queue, auto_delete=auto_delete)) as reader,
        ):
            # Make only one pass: a second one would meet the letters that have died again in the meantime.
            pump(reader, writer, target_of, limit, 1, moved, progress, self._room)
        return moved

    def browse(
        self,
        queue: str,
        limit: int | None = None,
        *,
        is_stream: bool = False,
        auto_delete: bool = False,
        mean_bytes: int = 0,
        offsets: range = ALL_OFFSETS,
    ) -> Generator[RawMessage, None, None]:
        """Yield the first messages of a queue without removing them.

        Unless it is a stream, the queue's consumers do not get those messages until the generator is closed.
        `mean_bytes` is the expected size of a body, if that is known. `offsets` chooses among a stream's messages.
        """
        with closing(QueueReader(self._source, queue, auto_delete=auto_delete)) as reader:
            yield from reader.stream(limit, offsets) if is_stream else reader.browse(limit, mean_bytes, self._room)

    def take(
        self,
        queue: str,
        write: Callable[[RawMessage], object],
        secure: Progress,
        limit: int | None = None,
        *,
        auto_delete: bool = False,
    ) -> MovedMessages:
        """Remove the messages that are ready now, and pass each to `write`.

        `secure` is called after each batch and must make what was written durable. Only then is the batch acknowledged.
        """
        with (
            counted(f"taking the messages of {queue}") as moved,
            closing(QueueReader(self._source, queue, auto_delete=auto_delete)) as reader,
        ):
            for batch in reader.batches(limit):
                tags = []
                for delivery in batch:
                    write(as_published(delivery))
                    tags.append(delivery.tag)
                    moved.bytes += len(delivery.message.body)
                secure(moved.messages + len(tags))
                reader.acknowledge(tags)
                moved.messages += len(tags)
        return moved

    def put(
        self,
        queue: str,
        messages: Iterable[RawMessage],
        progress: Progress | None = None,
        moved: MovedMessages | None = None,
    ) -> MovedMessages:
        """Publish these messages to a queue, in order. The first is sent alone, and the rest in batches.

        `moved`, and the text of an error, count only the messages before the first one that was not confirmed.
        """
        remaining = iter(messages)
        with counted(f"publishing to {queue}", moved) as moved, closing(self.writer()) as writer:
            writer.route_to(queue)
            sizes: dict[int, int] = {}  # the body sizes of the current batch, by sequence number
            for first in remaining:
                if self._room is not None:
                    self._room.before_batch(len(sizes), sum(sizes.values()))
                sizes = {}
                batch_bytes = 0
                objection = None
                for message in chain([first], islice(remaining, BATCH - 1 if moved.messages else 0)):
                    if objection := writer.objection(queue, message):
                        break
                    sizes[writer.publish(queue, message)] = len(message.body)
                    if (batch_bytes := batch_bytes + len(message.body)) >= BATCH_BYTES:
                        break
                confirmed, confirm_failure = writer.settle()
                for number in takewhile(confirmed.__contains__, sizes):
                    moved.messages += 1
                    moved.bytes += sizes[number]
                if failure := confirm_failure or objection:
                    raise failure
                if progress is not None:
                    progress(moved.messages)
        return moved


def pump(
    reader: QueueReader,
    writer: QueueWriter,
    target_of: Callable[[RawMessage], str | None],
    limit: int | None,
    passes: int,
    moved: MovedMessages,
    progress: Progress | None,
    room: RoomWatch | None = None,
) -> None:
    """Move messages from `reader` to `writer`, acknowledge those that are confirmed, and count them in `moved`.

    `target_of` returns the queue for a message, or None if it is to stay. Each message is passed on as it arrives, so
    only one body is in memory. `room` is consulted between batches.
    """
    sizes: list[int] = []
    if room is not None:
        room.before_batch()
    for batch in reader.batches(limit, passes):
        if room is not None and sizes:
            room.before_batch(len(sizes), sum(sizes))
        published: dict[int, tuple[int, str, int]] = {}  # sequence number -> delivery tag, target queue, body size
        failure = None
        sizes = []
        for delivery in batch:
            message = as_published(delivery)
            sizes.append(len(message.body))
            if (queue := target_of(message)) is None:
                moved.kept += 1
            elif not (failure := failure or writer.objection(queue, message)):
                published[writer.publish(queue, message)] = delivery.tag, queue, len(message.body)
        confirmed, confirm_failure = writer.settle()
        arrived = [row for number, row in published.items() if number in confirmed]
        reader.acknowledge([tag for tag, _, _ in arrived])
        moved.messages += len(arrived)
        moved.bytes += sum(size for _, _, size in arrived)
        moved.targets.update(queue for _, queue, _ in arrived)
        if failure := confirm_failure or failure:
            raise failure
        if progress is not None:
            progress(moved.messages)
    moved.is_empty = reader.is_empty and not moved.kept


@contextmanager
def counted(doing: str, moved: MovedMessages | None = None) -> Iterator[MovedMessages]:
    """Yield the tally for a transfer. If the transfer fails, add to the error what it was `doing` and how far it
    got.
    """
    moved = moved or MovedMessages()
    try:
        yield moved
    except (TransferFailed, BrokerUnavailable) as error:
        # After these failures, no message can have arrived without being counted.
        is_exact = isinstance(error, TransferFailed) and error.code in (
            "full",
            "locked",
            "too_large",
            "shared",
            "no_room",
        )
        in_flight = BATCH if moved.messages else 1  # The first batch has a single message.
        doubt = "" if is_exact else f", but up to {in_flight:,} more may have arrived too"
        error.args = (f"{printable(doing)} stopped after {moved.messages:,} messages: {error}. None is lost{doubt}",)
        raise
