"""The one mover: from a queue to a queue, to a file, or back from one. It changes no byte but for `NOT_KEPT`.

A message leaves its source only after the target has confirmed it, so a crash duplicates at most one batch (1,000).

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
from rmqcluster.operate.transfer.reading import BATCH, BATCH_BYTES, QueueReader, as_published
from rmqcluster.operate.transfer.room import RoomWatch
from rmqcluster.operate.transfer.writing import ExchangeCheck, QueueWriter

CONNECTION_NAME = "rmqcluster mover"
PASSES = 4  # over a source that is still being published to
NOT_KEPT = (
    "the name of the exchange that it was published to, unless that is the default one and its key names the queue",
    "the time that it has spent of a TTL, which starts again",
    "its redelivered flag and its delivery count",
    "its BCC keys and, from RabbitMQ 4 on, the count in x-death, which starts again when it next dies",
    "what AMQP 0-9-1 cannot express of a message from AMQP 1.0 or MQTT 5",
)
Progress = Callable[[int], object]  # gets the number of messages so far, after each batch


@dataclass(slots=True)
class MovedMessages:
    messages: int = 0
    bytes: int = 0  # of their bodies
    is_empty: bool = False  # nothing waited in the source at the end; its consumers may still hold messages
    kept: int = 0  # were read, and stay in the source
    targets: Counter[str] = field(default_factory=Counter)


class Mover:
    """Connects at once, twice, both times as `name`: an alarm that blocks publishing must not hold up acknowledgements.

    Methods raise BrokerUnavailable if a connection is lost, and TransferFailed; use a new mover after the first, and
    after an alarm. What was in hand then goes back to the source, which counts towards a delivery limit: the caller
    checks that (`limits.py`), and says if the source is `auto_delete`.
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
        self._check, self._room = check, room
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
        return QueueWriter(self._target, self._check)

    def count(self, queue: str, *, at_target: bool = False) -> int:
        """Of the messages that wait there. A 0 is no proof; `MovedMessages.is_empty` is."""
        with closing(QueueReader(self._target if at_target else self._source, queue)) as reader:
            return reader.count()

    def consumers(self, queue: str, *, at_target: bool = False) -> int:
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
        """Empty the source in order, or move its first `limit` messages.

        Each of the `passes` moves what waits at its start, so it ends even if more keep arriving; see `is_empty`.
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
        """Move each dead letter to the queue that it last died in, if that `accepts` it, with its routing key of then.

        Its exchange of then decides the one that it is published to. Other messages stay. `limit` counts those too.
        """

        def target_of(message: RawMessage) -> str | None:
            queue, key, death = origin(text_headers(message.properties))
            if not isinstance(queue, str) or queue == source_queue or not accepts(queue, message):
                return None
            if isinstance(key, str) and len(raw := key.encode(errors="surrogateescape")) < 256:
                message.routing_key = raw
            if isinstance(exchange := death.get("exchange"), str):
                message.exchange = exchange.encode(errors="surrogateescape")
            message.properties = without_headers(message.properties, DROPPED_HEADERS)
            return queue

        with (
            counted(f"sending back the dead letters of {source_queue}") as moved,
            closing(self.writer()) as writer,
            closing(QueueReader(self._source, source_queue, auto_delete=auto_delete)) as reader,
        ):
            pump(
                reader, writer, target_of, limit, 1, moved, progress, self._room
            )  # a second pass would meet them again
        return moved

    def browse(
        self,
        queue: str,
        limit: int | None = None,
        *,
        is_stream: bool = False,
        auto_delete: bool = False,
        mean_bytes: int = 0,
    ) -> Generator[RawMessage, None, None]:
        """The first messages. They stay in the queue, but its consumers do not get them until this is closed."""
        with closing(QueueReader(self._source, queue, auto_delete=auto_delete)) as reader:
            yield from reader.stream(limit) if is_stream else reader.browse(limit, mean_bytes, self._room)

    def take(
        self,
        queue: str,
        write: Callable[[RawMessage], object],
        secure: Progress,
        limit: int | None = None,
        *,
        auto_delete: bool = False,
    ) -> MovedMessages:
        """Remove what waits now. A batch is acknowledged when `secure` has returned."""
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
        """Publish them in order. `moved`, and an error, count only those before the first that is not confirmed."""
        rest = iter(messages)
        with counted(f"publishing to {queue}", moved) as moved, closing(self.writer()) as writer:
            writer.route_to(queue)
            sizes: dict[int, int] = {}
            for first in rest:
                if self._room is not None:
                    self._room.before_batch(len(sizes), sum(sizes.values()))
                sizes, size, objection = {}, 0, None
                for message in chain([first], islice(rest, BATCH - 1 if moved.messages else 0)):
                    if objection := writer.objection(queue, message):
                        break
                    sizes[writer.publish(queue, message)] = len(message.body)
                    if (size := size + len(message.body)) >= BATCH_BYTES:
                        break
                safe, unsettled = writer.settle()
                for number in takewhile(safe.__contains__, sizes):
                    moved.messages, moved.bytes = moved.messages + 1, moved.bytes + sizes[number]
                if failure := unsettled or objection:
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
    """Each message is passed on as it arrives, so only one body is in memory. `room` is asked between batches."""
    sizes: list[int] = []
    if room is not None:
        room.before_batch()
    for batch in reader.batches(limit, passes):
        if room is not None and sizes:
            room.before_batch(len(sizes), sum(sizes))
        sent: dict[int, tuple[int, str, int]] = {}
        failure, sizes = None, []
        for delivery in batch:
            message = as_published(delivery)
            sizes.append(len(message.body))
            if (queue := target_of(message)) is None:
                moved.kept += 1
            elif not (failure := failure or writer.objection(queue, message)):
                sent[writer.publish(queue, message)] = delivery.tag, queue, len(message.body)
        safe, unsettled = writer.settle()
        done = [row for number, row in sent.items() if number in safe]
        reader.acknowledge([tag for tag, _, _ in done])
        moved.messages, moved.bytes = moved.messages + len(done), moved.bytes + sum(size for _, _, size in done)
        moved.targets.update(queue for _, queue, _ in done)
        if failure := unsettled or failure:
            raise failure
        if progress is not None:
            progress(moved.messages)
    moved.is_empty = reader.is_empty and not moved.kept


@contextmanager
def counted(doing: str, moved: MovedMessages | None = None) -> Iterator[MovedMessages]:
    """Adds to an error what was being done, and how far it came."""
    moved = moved or MovedMessages()
    try:
        yield moved
    except (TransferFailed, BrokerUnavailable) as error:
        is_exact = isinstance(error, TransferFailed) and error.code in (
            "full",
            "locked",
            "too_large",
            "shared",
            "no_room",
        )
        doubt = "" if is_exact else f", but up to {BATCH if moved.messages else 1:,} more may have arrived too"
        error.args = (f"{printable(doing)} stopped after {moved.messages:,} messages: {error}. None is lost{doubt}",)
        raise
