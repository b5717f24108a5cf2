"""The status check for durable queues and plugins' data that have only one copy. It never changes the verdict.

A *check* takes a `Picture` of the cluster and yields `Note`s (both in `picture.py`). A note has a fact, what happens
next by itself, and what the operator should do. `summary.py` runs the checks.
"""

from collections.abc import Iterator

from rmqcluster.base.amounts import and_more, plural, quantity
from rmqcluster.base.commands import PLAN_CONVERSION, Advice, ToolCommand
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core.queues import plugin_data
from rmqcluster.cluster.core.queues.single_copies import AtRisk, SingleCopies
from rmqcluster.cluster.core.risks import WEEK_DAYS, Risk, RiskKind
from rmqcluster.cluster.core.versions import is_too_new
from rmqcluster.cluster.status.format import in_full, shown
from rmqcluster.cluster.status.picture import Note, Picture

CONVERT = Advice("make classic queues survive the loss of a disk: ", PLAN_CONVERSION)
CONVERT_FOR_POINTS = Advice("make them quorum queues, whose messages are saved: ", PLAN_CONVERSION)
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
MARK = Advice("mark each queue whose messages may be lost: see docs/queues.md#keep-a-queue-classic")


def notes(picture: Picture, is_healthy: bool) -> Iterator[Note]:
    """Report what has only one copy, and how to replicate it. That is a warning while messages are at risk.

    The advice is given only when nothing else is wrong or under way. A cluster of one member gets it only with the
    warning, since no command can make a second copy there.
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
    may_advise = is_healthy and picture.operation is None and picture.change is None
    risk = dict(risks(picture)).get(RiskKind.SINGLE_COPIES)
    if risk:
        advice = risk.do if may_advise else ""
        yield Note(f"WARN {risk.text}", do=advice, harmless=True, essential=True, is_warning=True)
    else:
        yield Note(_in_words(copies, is_alone), harmless=True, essential=bool(copies.uncounted))
    if copies.no_room:
        yield _no_room(copies.no_room)
    if may_advise and not risk and not is_alone:
        yield from (Note("", do=remedy, harmless=True) for remedy in _remedies(copies, is_alone))


def risks(picture: Picture) -> Iterator[tuple[RiskKind, Risk | None]]:
    """Yield the risk to messages that have one copy or are in no restore point, or None if there are no such messages.

    Nothing is yielded while that is unknown. The inspection tells what the points lack, as their gaps ignore the marks.
    """
    copies, holder = picture.single_copies, picture.coordinator
    if copies is None or holder is None:
        return
    at_risk, is_alone = copies.at_risk, picture.total == 1
    has_points = holder.backups is not None and holder.backups.points is not None
    text = ""
    if is_alone and has_points and at_risk and at_risk.messages:
        text = f"no restore point has {_classic_messages(at_risk)}"
    elif not is_alone and ((at_risk and at_risk.messages) or copies.last_counted):
        unsaved = "; no restore point has those of classic queues" if has_points and copies.classic else ""
        text = _in_words(copies, is_alone) + unsaved
    if text:
        yield RiskKind.SINGLE_COPIES, Risk(in_full(text), steps(*_remedies(copies, is_alone), MARK), WEEK_DAYS)
    elif at_risk is not None and (not at_risk.messages or holder.backups is not None):
        yield RiskKind.SINGLE_COPIES, None


def _remedies(copies: SingleCopies, is_alone: bool) -> Iterator[Advice]:
    """Yield the commands that would protect some of the queues."""
    if copies.classic > copies.no_room + copies.stay_classic:
        yield CONVERT_FOR_POINTS if is_alone else CONVERT
    if copies.queues > copies.classic and not is_alone:
        yield ADD_REPLICAS


def _classic_messages(at_risk: AtRisk) -> str:
    queues = quantity(at_risk.queues, "classic queue")
    return f"the {quantity(at_risk.messages, 'message')} of {queues}: {largest_in_words(at_risk)}"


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


def largest_in_words(counted: SingleCopies | AtRisk) -> str:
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
