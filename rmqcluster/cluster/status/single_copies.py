"""The lines about durable queues and plugins' data with one copy. They never change the verdict."""

from collections.abc import Iterator

from rmqcluster.base.commands import Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core.queues import plugin_data
from rmqcluster.cluster.core.queues.single_copies import SingleCopies
from rmqcluster.cluster.status.format import in_full, shown
from rmqcluster.cluster.status.picture import Note, Picture

CONVERT = Advice("make classic queues survive the loss of a disk: ", Command("convert --all --plan"))
ADD_REPLICAS = steps(
    "add replicas to a single-replica quorum queue: rabbitmq-queues add_member --vhost VHOST QUEUE NODE",
    "add replicas to a single-replica stream: rabbitmq-streams add_replica --vhost VHOST STREAM NODE",
)


def notes(picture: Picture, is_healthy: bool) -> Iterator[Note]:
    """The advice waits until nothing else is wrong or under way. With one member, no command makes a second copy."""
    if picture.plugin_data is not None and (tables := picture.plugin_data.single_copies):
        yield Note(in_full(f"data of plugins has one copy only: {plugin_data.in_words(tables)}"), harmless=True)
    counted = picture.single_copies
    if counted is None or not counted.queues:
        return
    is_alone = picture.total == 1
    yield Note(_in_words(counted, is_alone), harmless=True)
    if is_healthy and not is_alone and picture.operation is None and picture.change is None:
        if counted.classic:
            yield Note("", do=CONVERT, harmless=True)
        if counted.queues > counted.classic:
            yield Note("", do=ADD_REPLICAS, harmless=True)


def _in_words(counted: SingleCopies, is_alone: bool) -> str:
    queues = "1 durable queue has" if counted.queues == 1 else f"{counted.queues} durable queues have"
    messages = f"{'at least ' * bool(counted.uncounted)}{counted.messages} message{'s' * (counted.messages != 1)}"
    why = "the cluster has one member" if is_alone else _kinds(counted)
    return f"{queues} one copy only ({why}), with {messages}: {largest_in_words(counted)}"


def largest_in_words(counted: SingleCopies) -> str:
    unnamed = counted.queues - len(counted.largest)
    return ", ".join(map(shown, counted.largest)) + (f" and {unnamed} more" if unnamed else "")


def _kinds(counted: SingleCopies) -> str:
    counts = {"classic": counted.classic, "single-replica": counted.queues - counted.classic}
    return ", ".join(f"{count} {kind}" for kind, count in counts.items() if count)
