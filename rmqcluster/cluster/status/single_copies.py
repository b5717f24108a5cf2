"""The status check for durable queues and plugins' data that have only one copy. It never changes the verdict.

A *check* takes a `Picture` of the cluster and yields `Note`s (both in `picture.py`). A note has a fact, what happens
next by itself, and what the operator should do. `summary.py` runs the checks.
"""

from collections.abc import Iterator

from rmqcluster.base.amounts import and_more, plural
from rmqcluster.base.commands import PLAN_CONVERSION, Advice, ToolCommand
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core.queues import plugin_data
from rmqcluster.cluster.core.queues.single_copies import SingleCopies
from rmqcluster.cluster.core.versions import is_too_new
from rmqcluster.cluster.status.format import in_full, shown
from rmqcluster.cluster.status.picture import Note, Picture

CONVERT = Advice("make classic queues survive the loss of a disk: ", PLAN_CONVERSION)
ADD_REPLICAS = steps(
    Advice(
        "add replicas to a single-replica quorum queue: ",
        ToolCommand("rabbitmq-queues add_member --vhost VHOST QUEUE NODE"),
    ),
    Advice(
        "add replicas to a single-replica stream: ",
        ToolCommand("rabbitmq-streams add_replica --vhost VHOST STREAM NODE"),
    ),
)


def notes(picture: Picture, is_healthy: bool) -> Iterator[Note]:
    """Report what has only one copy, and how to replicate it.

    The advice is given only when nothing else is wrong or under way, and never for a cluster of one member, where no
    command can make a second copy.
    """
    if picture.plugin_data is not None and (tables := picture.plugin_data.single_copies):
        yield Note(in_full(f"data of plugins has one copy only: {plugin_data.in_words(tables)}"), harmless=True)
    copies = picture.single_copies
    if copies is None:
        return
    yield from type_choice_notes(picture)
    if not copies.queues:
        return
    is_alone = picture.total == 1
    yield Note(_in_words(copies, is_alone), harmless=True, essential=bool(copies.uncounted))
    if copies.no_room:
        yield _no_room(copies.no_room)
    if is_healthy and not is_alone and picture.operation is None and picture.change is None:
        if copies.classic > copies.no_room + copies.stay_classic:
            yield Note("", do=CONVERT, harmless=True)
        if copies.queues > copies.classic:
            yield Note("", do=ADD_REPLICAS, harmless=True)


def type_choice_notes(picture: Picture) -> Iterator[Note]:
    """Warn of members that make every durable queue a quorum queue, whatever its client expects."""
    lacking = picture.single_copies.without_type_choice if picture.single_copies else ()
    # `risks.py` reports the members whose RabbitMQ is too new for it.
    members = [member for member in lacking if not is_too_new(picture.versions.get(member))]
    if not members or picture.change is not None or picture.is_adopting:
        return
    reason = (
        f"WARN rmqcluster does not choose the types of queues on {', '.join(members)}: where quorum is the default, "
        "a priority queue gets 406, and a queue with x-expires can be deleted with its messages"
    )
    advice = f"restart {', then '.join(members)}: that needs RabbitMQ 3.13 or newer, and logs why if it fails"
    yield Note(in_full(reason), do=advice, harmless=True, essential=True, is_warning=True)


def _no_room(count: int) -> Note:
    """Warn that this many queues were made classic for lack of memory."""
    queues = "1 queue is" if count == 1 else f"{count} queues are"
    reason = f"WARN {queues} classic, because no more quorum queues fitted into the members' memory"
    advice = Advice("give the members more memory, or delete unused queues; then: ", PLAN_CONVERSION)
    return Note(reason, do=advice, harmless=True, essential=True, is_warning=True)


def _in_words(copies: SingleCopies, is_alone: bool) -> str:
    """Say how many queues have only one copy, why, how many messages they hold, and which are the largest."""
    queues = "1 durable queue has" if copies.queues == 1 else f"{copies.queues} durable queues have"
    cause = "the cluster has one member" if is_alone else _kinds(copies)
    return f"{queues} one copy only ({cause}), with {_messages(copies)}: {largest_in_words(copies)}"


def _messages(copies: SingleCopies) -> str:
    """Say how many messages the queues hold, as far as that is known while some are down."""
    total = copies.messages + (copies.last_counted or 0)
    messages = f"{total} {plural(total, 'message')}"
    if not copies.uncounted:
        return messages
    if copies.last_counted is not None:
        return f"{messages} at the last count"
    return f"at least {messages}" if total else "an unknown number of messages"


def largest_in_words(counted: SingleCopies) -> str:
    """Name the largest queues with only one copy, and say how many more there are."""
    unnamed = counted.queues - len(counted.largest)
    return ", ".join(map(shown, counted.largest)) + and_more(unnamed)


def _kinds(copies: SingleCopies) -> str:
    """Count the queues by kind, as in `2 classic, 1 classic by necessity, 1 single-replica`."""
    counts = {
        "classic": copies.classic - copies.stay_classic,
        "classic by necessity": copies.stay_classic,
        "single-replica": copies.queues - copies.classic,
    }
    return ", ".join(f"{count} {kind}" for kind, count in counts.items() if count)
