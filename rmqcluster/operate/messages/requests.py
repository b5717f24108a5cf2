"""The side of `rmqcluster messages` that talks to the brokers, with the checks that keep it from losing a message.

`answer` carries out one request. It runs where the brokers can be reached. On Swarm that is not where the operator's
file is, so requests and answers are JSON, and the file is reached through an `Operator`.
"""

import io
import math
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any

from rmqcluster.access.broker_choice import administrator
from rmqcluster.access.operator_side import Operator
from rmqcluster.access.session import Session
from rmqcluster.base.broker_statistics import read_despite_statistics
from rmqcluster.base.commands import Command, ToolCommand, shell_word
from rmqcluster.base.retry import Retry
from rmqcluster.base.suggestions import queue_suggestion
from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.traits import (
    DropLimits,
    QueueTraits,
    Row,
    arrival_hazards,
    drop_limits,
    holding_hazards,
    queue_traits,
)
from rmqcluster.broker.http import STATISTICS_SECONDS, ManagementClient, api_path
from rmqcluster.cluster.core.queues.delivery_limit import DELIVERY_LIMIT
from rmqcluster.cluster.core.queues.held import held_back
from rmqcluster.errors import (
    BrokerUnavailable,
    CommandFailed,
    ConfigurationError,
    OperationRefused,
    RmqclusterError,
    WrongArgument,
)
from rmqcluster.operate.doctor_queues import UNREACHED_LIMIT, named
from rmqcluster.operate.messages import broker_mover, stream_times
from rmqcluster.operate.messages.notes import Notes
from rmqcluster.operate.messages.room import MemberRooms
from rmqcluster.operate.messages.stream_times import Period
from rmqcluster.operate.transfer import export_format
from rmqcluster.operate.transfer.content import RawMessage, split_properties
from rmqcluster.operate.transfer.link import TransferFailed
from rmqcluster.operate.transfer.mover import MovedMessages, Mover
from rmqcluster.operate.transfer.reading import BATCH, GLANCE
from rmqcluster.operate.transfer.room import RoomWatch
from rmqcluster.operate.vhost_access import vhost_access

POLL_SECONDS = 0.5
_QUEUES = "/api/queues?disable_stats=true&columns=vhost,name,type,durable,auto_delete,exclusive,arguments,node,leader"
_TOTALS = "?disable_stats=true&enable_queue_totals=true"


@dataclass(frozen=True, slots=True)
class MessageRequest:
    """What a `messages` command asks for. `peek` is an export that is shown instead of written."""

    verb: str  # move, export or import
    queue: str
    vhost: str | None = None  # None for the only virtual host that has this queue
    limit: int | None = None  # the most messages to take
    force: bool = False  # go on although a limit, TTL or expiry of a queue may drop messages
    target: str | None = None  # the queue to move to; with `back`, only the letters that died there are moved
    target_vhost: str | None = None  # None for the source's
    back: bool = False  # move dead letters back to the queues in which they died
    remove: bool = False  # an export removes the messages from the queue
    skip: int = 0  # how many of the file's messages an import leaves out
    size: tuple[int, int] = (0, 0)  # the number of messages to import, and the bytes of their bodies
    return_exchange: bool = False  # move through a return exchange, even if the original's name could be kept
    since: int | None = None  # the Unix time from which on a stream's entries are exported
    until: int | None = None  # the Unix time before which they are exported


class _Queues:
    """The cluster's queues, policies and RabbitMQ version, read once from the management API."""

    def __init__(self, admin: ManagementClient) -> None:
        self._admin = admin
        self.rows = {(row["vhost"], row["name"]): row for row in admin.rows(_QUEUES)}
        self._policies = admin.rows("/api/policies"), admin.rows("/api/operator-policies")
        version = admin.get("/api/overview?disable_stats=true&columns=rabbitmq_version").get("rabbitmq_version")
        self.version = str(version)

    def find(self, name: str, vhost: str | None) -> Row:
        """Return the row of the queue with this name, in `vhost` or else in any virtual host.

        Raises WrongArgument unless there is exactly one, and OperationRefused if it is exclusive.
        """
        rows = [row for key, row in self.rows.items() if key[1] == name and vhost in (None, key[0])]
        if not rows:
            where = "any virtual host" if vhost is None else f"virtual host {printable(vhost)}"
            advice = queue_suggestion(name, vhost, self.rows) or f". See: {Command('queues')}"
            raise WrongArgument(f"there is no queue {printable(name)} in {where}{advice}")
        if len(rows) > 1:
            raise WrongArgument(f"{printable(name)} is in {named([row['vhost'] for row in rows])}; add --vhost")
        if rows[0].get("exclusive"):
            raise OperationRefused(f"{printable(name)} is exclusive: only its own connection may use it", code="locked")
        return rows[0]

    def limits(self, queue: Row) -> DropLimits:
        return drop_limits(queue, self._policies, self.version)

    def traits(self, queue: Row) -> QueueTraits:
        return queue_traits(queue, self._policies, self.version)

    def awaited_body_bytes(self, queue: Row, messages: int) -> float:
        """Return `body_bytes`, after giving the statistics time to catch up."""
        return Retry(STATISTICS_SECONDS, POLL_SECONDS).until(lambda: self.body_bytes(queue, messages), math.isfinite)

    def body_bytes(self, queue: Row, messages: int) -> float:
        """Return the total size of the queue's ready bodies, according to the management statistics.

        `messages` is how many are known to be ready. The result is infinite while the statistics show fewer. If they
        cannot be read it is infinite too, or 0 if `messages` is.
        """
        with suppress(RmqclusterError, KeyError):
            row, _ = read_despite_statistics(self._admin.get, api_path("queues", queue["vhost"], queue["name"]))
            if row["messages_ready"] >= messages:
                return float(row["message_bytes_ready"])
        return math.inf if messages else 0

    def held_back(self, queue: Row) -> int:
        """Return how many delayed messages and dead letters a quorum queue keeps, according to the statistics."""
        if queue["type"] != "quorum":
            return 0
        return held_back(self._admin.get(api_path("queues", queue["vhost"], queue["name"]) + _TOTALS))

    def room(self, queue: Row, count: Callable[[str], int]) -> tuple[float, float]:
        """Return how many more messages and bytes the queue takes without dropping its oldest.

        `count` returns the number of ready messages in a queue.
        """
        limits = self.limits(queue)
        if limits.messages == limits.bytes == math.inf:
            return math.inf, math.inf
        ready = count(queue["name"])
        used_bytes = 0 if limits.bytes == math.inf else self.awaited_body_bytes(queue, ready)
        return limits.messages - ready - self.held_back(queue), limits.bytes - used_bytes


def answer(session: Session, request: MessageRequest, operator: Operator) -> dict[str, Any]:
    """Check and carry out a move, export or import, and return its counts and notes as JSON."""
    queues = _Queues(administrator(session))
    queue = queues.find(request.queue, request.vhost)
    target = queue
    notes = Notes(operator.note)
    if request.target is not None:
        target = queues.find(request.target, request.target_vhost or queue["vhost"])
        if target is queue:
            raise OperationRefused(f"{printable(request.queue)} cannot be moved into itself", code="same_queue")
    if request.verb != "import":
        _check_source(queue, queues.limits(queue), request)
        if held := queues.held_back(queue):
            notes.add(
                f"{printable(request.queue)} holds back {held:,} delayed messages or dead letters, which are left out"
            )
    with ExitStack() as stack:
        vhosts = dict.fromkeys((queue["vhost"], target["vhost"]))
        accesses = {vhost: stack.enter_context(vhost_access(session, vhost)) for vhost in vhosts}
        servers = [accesses[row["vhost"]].near(row.get("leader") or row.get("node")) for row in (queue, target)]
        check = partial(notes.check_return_exchange, accesses[target["vhost"]], target["vhost"])
        room = RoomWatch(MemberRooms(accesses[queue["vhost"]].admin, notes.add, session))
        mover = stack.enter_context(Mover(*servers, check=check, room=room))
        _check_hazards(mover, queues, (queue, target), request, notes)
        if request.verb == "import":
            moved = _import(mover, queues, queue, request, operator)
        elif request.verb == "export":
            moved = _export(mover, queues, queue, request, operator, notes, _period(session, queue, request, notes))
        elif request.back:
            moved = _send_back(mover, queues, queue, request, operator, notes)
        else:
            limit = _checked_limit(mover, queues, (queue, target), request)
            if next_slice := _inside_broker(session, queues, (queue, target), request, notes):
                moved = broker_mover.move(next_slice, queue["name"], target["name"], limit, operator.progress)
            else:  # Make one pass only: a message that fails again in the target may come back at once.
                options = {"auto_delete": queue["auto_delete"], "passes": 1}
                moved = mover.move(queue["name"], target["name"], limit, operator.progress, **options)
        remaining = mover.count(request.queue) if request.verb == "move" else 0
    counts = {"messages": moved.messages, "bytes": moved.bytes, **notes.as_json()}
    move_counts = {"targets": dict(moved.targets), "kept": moved.kept, "left": max(remaining, moved.kept)}
    return {
        "vhost": queue["vhost"],
        "queue": request.queue,
        **counts,
        **(move_counts if request.verb == "move" else {}),
    }


def _check_source(queue: Row, limits: DropLimits, request: MessageRequest) -> None:
    """Raise OperationRefused if the request would consume a stream, or could drop messages at a delivery limit.

    `force` accepts the delivery limit, but only for a request that takes the messages out of the queue.
    """
    name = printable(request.queue)
    consumes = request.verb == "move" or request.remove
    if consumes and queue["type"] == "stream":
        raise OperationRefused(f"{name} is a stream, and keeps its messages; export and import them", code="stream")
    if (request.since, request.until) != (None, None) and queue["type"] != "stream":
        advice = "leave out --since and --until. For what has left it in that time, add --consumed"
        raise OperationRefused(f"{name} is no stream, and keeps no times; {advice}", code="stream")
    if limits.deliveries >= UNREACHED_LIMIT or (consumes and request.force):
        return
    risk = "an interruption would count as one" if consumes else "looking at it counts as one"
    fix = "Raise the limit in its arguments or its policy"
    if "x-delivery-limit" not in (queue.get("arguments") or {}):
        # DELIVERY_LIMIT is so high that it means "unlimited".
        set_policy = ToolCommand(
            "rabbitmqctl set_operator_policy "
            f"-p {shell_word(queue['vhost'])} --apply-to queues --priority=-1 rmqcluster '.*' "
            f"""'{{"delivery-limit": {DELIVERY_LIMIT}}}'"""
        )
        fix = f"If no policy sets that limit, lift it:  {set_policy}"
    alternative = "--force accepts that" if consumes else "`messages move --force` takes them to another queue"
    message = f"{name} drops a message after {limits.deliveries:g} returns, and {risk}; {alternative}. {fix}"
    raise OperationRefused(message, code="delivery_limit")


def _check_hazards(mover: Mover, queues: _Queues, ends: tuple[Row, Row], request: MessageRequest, notes: Notes) -> None:
    """Refuse a request that is likely to lose messages, unless it is forced, and note all other hazards.

    `ends` are the source and the target. A peek, a copying export and a move with `back` hold messages unacknowledged,
    so they are checked against the source. They are not refused here if their limit is GLANCE or less. An import and
    any other move are checked against the target. An export that removes the messages is not checked.
    """
    source, target = map(queues.traits, ends)
    if request.back or (request.verb == "export" and not request.remove):
        hazards = list(holding_hazards(source, mover.consumers(request.queue)))
        is_accepted = request.force or (request.limit or math.inf) <= GLANCE
        advice = f"Stop its consumers, give --limit {GLANCE}, or add --force to an export or a move"
    elif request.verb != "export":
        consumers = mover.consumers(ends[1]["name"], at_target=True)
        hazards = list(arrival_hazards(target, consumers, source if request.verb == "move" else None))
        is_accepted = request.force
        advice = "Change that, choose another queue, or add --force"
    else:
        return
    if losses := [hazard.words for hazard in hazards if hazard.is_loss and not is_accepted]:
        raise OperationRefused(f"{'; '.join(losses)}. {advice}", code="expiry")
    notes.add(*(hazard.words for hazard in hazards))


def _check_room(queue: Row, room: tuple[float, float], size: tuple[float, float], request: MessageRequest) -> None:
    """Raise OperationRefused if `size` exceeds `room`, unless the request is forced. Both are (messages, bytes)."""
    if not request.force and size[0] and (size[0] > room[0] or size[1] > room[1]):
        raise OperationRefused(
            f"{printable(queue['name'])} has a length limit, and may drop its oldest messages for these {size[0]:,}. "
            "Raise the limit, set its overflow to reject-publish, or add --force",
            code="length_limit",
        )


def _checked_limit(mover: Mover, queues: _Queues, ends: tuple[Row, Row], request: MessageRequest) -> int | None:
    """Return how many messages to move, or None for all. Unless the move is forced, check that they fit the target."""
    source, target = ends
    limit = request.limit
    room = queues.room(target, lambda name: mover.count(name, at_target=True))
    if room != (math.inf, math.inf) and not request.force:
        ready = mover.count(source["name"])
        limit = min(ready, limit or ready)  # Messages that arrive later were not checked, so leave them.
        size = 0 if room[1] == math.inf else queues.awaited_body_bytes(source, ready)
        _check_room(target, room, (limit, size), request)
    return limit


def _inside_broker(
    session: Session, queues: _Queues, ends: tuple[Row, Row], request: MessageRequest, notes: Notes
) -> broker_mover.NextSlice | None:
    """Return a function that moves the messages inside the broker, or None if they have to go over AMQP.

    That is so if the request asks for a return exchange, if the broker cannot do it, or if the target is in another
    virtual host, where the messages' exchanges may not exist.
    """
    source, target = ends
    if request.return_exchange or source["vhost"] != target["vhost"]:
        return None
    node = source.get("leader") or source["node"]
    names = (source["name"], target["name"])
    try:
        next_slice = broker_mover.connect(session, queues.version, node, source["vhost"], *names)
    except broker_mover.CannotMoveInside as error:
        notes.add(f"the messages go over AMQP, since they cannot be moved inside the broker: {error}")
        return None
    notes.add(
        "the messages keep their exchange and routing key, so a retry that is published to those (as Celery's is) goes "
        f"where they lead. To have retries reach {printable(target['name'])} instead, move with --return-exchange"
    )
    return next_slice


def _send_back(
    mover: Mover, queues: _Queues, source: Row, request: MessageRequest, operator: Operator, notes: Notes
) -> MovedMessages:
    """Move dead letters back to their queues, as far as those exist, have room, and would not let them expire.

    `force` ignores room and expiry. The letters of an exclusive queue always stay.
    """
    rooms: dict[str, tuple[float, float]] = {}  # the messages and bytes that each queue can still take

    def room_of(row: Row) -> tuple[float, float]:
        """Return the queue's room, and note its hazards. A queue in which the letters would expire has none."""
        hazards = list(arrival_hazards(queues.traits(row), mover.consumers(row["name"], at_target=True)))
        notes.add(*(hazard.words for hazard in hazards))
        if any(hazard.is_loss for hazard in hazards):
            return 0, 0
        return queues.room(row, lambda name: mover.count(name, at_target=True))

    def accepts(name: str, message: RawMessage) -> bool:
        row = queues.rows.get((source["vhost"], name))
        if row is None or row.get("exclusive") or request.target not in (None, name):
            return False
        messages, size = rooms.get(name) or room_of(row)
        rooms[name] = messages - 1, size - len(message.body)
        return request.force or min(rooms[name]) >= 0

    return mover.send_back(source["name"], accepts, request.limit, operator.progress, auto_delete=source["auto_delete"])


def _import(mover: Mover, queues: _Queues, queue: Row, request: MessageRequest, operator: Operator) -> MovedMessages:
    """Publish the file's messages. If the broker refuses one or is lost, the error says which `--skip` continues."""
    _check_room(queue, queues.room(queue, mover.count), request.size, request)
    lines = io.BufferedReader(_Upload(operator))
    messages = islice(export_format.read_export(lines.readline, "the file"), request.skip, None)
    moved = MovedMessages()
    try:
        return mover.put(request.queue, messages, operator.progress, moved)
    except (TransferFailed, BrokerUnavailable) as error:
        error.args = (f"{error}. To continue, give --skip {request.skip + moved.messages}",)
        raise


def _period(session: Session, queue: Row, request: MessageRequest, notes: Notes) -> Period:
    """Return what an export is to read. Only if no time is asked for may it do without a stream's times."""
    if queue["type"] != "stream":
        return Period()
    try:
        times = stream_times.connect(session, queue.get("leader") or queue["node"], queue["vhost"], queue["name"])
        return times.between(request.since, request.until)
    except (CommandFailed, ConfigurationError) as error:
        problem = f"the times of the entries of {printable(queue['name'])} cannot be read: {error}"
        if (request.since, request.until) != (None, None):
            raise CommandFailed(problem) from error
        notes.add(problem)
        return Period()


def _export(
    mover: Mover, queues: _Queues, queue: Row, request: MessageRequest, operator: Operator, notes: Notes, period: Period
) -> MovedMessages:
    """Write the queue's messages to the file, and remove them from the queue if the request says so."""

    def write(message: RawMessage) -> None:
        operator.write(export_format.message_line(message, period.time_of(message)))

    name = queue["name"]
    auto_delete = queue["auto_delete"]
    moved = MovedMessages()
    operator.write(export_format.first_line(queue["vhost"], name))
    if request.remove:
        return mover.take(name, write, operator.progress, request.limit, auto_delete=auto_delete)
    ready = mover.count(name)
    is_stream = queue["type"] == "stream"
    mean_bytes = queues.body_bytes(queue, ready) / (ready or 1)
    options = {
        "is_stream": is_stream,
        "auto_delete": auto_delete,
        "mean_bytes": 0 if mean_bytes == math.inf else int(mean_bytes),
        "offsets": period.offsets,
    }
    has_consumers = not is_stream and mover.consumers(name) > 0
    try:
        with closing(mover.browse(name, request.limit, **options)) as messages:
            for moved.messages, message in enumerate(messages, 1):
                if has_consumers and "expiration" in split_properties(message.properties):
                    notes.add(
                        f"messages of {printable(name)} have a TTL of their own, which may end while they are held"
                    )
                write(message)
                moved.bytes += len(message.body)
                if moved.messages % BATCH == 0:
                    operator.progress(moved.messages)
    except TransferFailed as error:
        if error.code == "no_room":
            explanation = (
                f"reading {printable(name)} stopped after {moved.messages:,} of {ready:,} messages, because a copy "
                f"holds them all in the broker's memory: {error}. They stay there, and an export writes no file. "
                f"Give --limit {max(GLANCE, moved.messages // 2)}, or export with --remove and import the file again"
            )
            error.args = (explanation,)
        raise
    return moved


class _Upload(io.RawIOBase):
    """The operator's file as a binary stream, so that a buffered reader can split it into lines."""

    def __init__(self, operator: Operator) -> None:
        self._parts: Iterator[bytes] = iter(operator.read, b"")
        self._part = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._part = self._part or memoryview(next(self._parts, b""))
        size = min(len(buffer), len(self._part))
        buffer[:size] = self._part[:size]
        self._part = self._part[size:]
        return size
