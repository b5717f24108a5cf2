"""Finds the waiting messages that changes of policies would discard, and the queues that they would make full.

`policy_effects.py` works out which limits fall. Only the queues that this concerns are then counted.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple

from rmqcluster.base.text import listed, printable
from rmqcluster.broker.admin.policy_effects import (
    DEAD_LETTERS,
    LowerLimit,
    PolicyChange,
    as_classic,
    lower_limits_in_turn,
    lower_refusing_limits,
)
from rmqcluster.broker.definitions.comparison import Action, RowDifference
from rmqcluster.broker.definitions.live import Live
from rmqcluster.broker.definitions.policy_copies import is_policy
from rmqcluster.broker.definitions.rows import Row
from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.errors import CommandFailed, OperationRefused

EXCLUSIVE_QUEUES = Modules("rmqcluster_export").call("exclusive_queues")
UNTYPED_QUEUES = Modules("rmqcluster_untyped").call("names")
_COUNTS = Modules("rmqcluster_counts")
COUNTED_AT_ONCE = 500  # queues in one expression
COUNT_MILLISECONDS = 10_000  # how long they have to answer

QueueName = tuple[str, str]  # its vhost and its name


class CountedMessages(NamedTuple):
    """What a queue or a stream holds."""

    messages: int = 0  # all of them, including those that wait for an acknowledgement
    # Those that a limit of length or size applies to. Of a stream, those before its newest segment, which always stays.
    limited: int = 0
    size_bytes: int = 0  # what a limit of size is compared with
    consumers: int = 0
    delivered: int = 0  # those that a consumer holds or has returned
    dead_letters: int = 0  # those that the queue keeps until their receivers confirm them
    age_seconds: int = 0  # how long ago a stream's oldest segment was completed
    ready: int = 0  # those that a queue could deliver now; the rest of `limited` are dead letters or delayed


@dataclass(frozen=True, slots=True)
class Discard:
    """The messages that one queue would lose. If it has a dead-letter exchange, some may be sent there."""

    limit: LowerLimit
    cause: RowDifference
    messages: int | None = None  # how many at most; None if the queue could not be counted
    total: int | None = None  # how many it holds

    @property
    def queue(self) -> QueueName:
        return self.limit.vhost, self.limit.queue

    def as_json(self) -> dict[str, object]:
        return {"vhost": self.limit.vhost, "queue": self.limit.queue, "messages": self.messages, "text": str(self)}

    def __str__(self) -> str:
        limit = self.limit
        if self.messages is None:
            loss = "could not be counted, and may lose messages"
        else:
            is_exact = limit.key in ("max-length", "expires", DEAD_LETTERS)
            loss = f"loses {'' if is_exact else 'up to '}{self.messages:,} of its {self.total:,} messages"
        cause = f"removing {self.cause.subject}" if self.cause.action is Action.REMOVE else self.cause.subject
        kind = "stream" if limit.kind == "stream" else "queue"
        return f"{kind} {printable(limit.vhost)} {printable(limit.queue)} {loss}: {cause} {limit.effect}"


class QueueCounter:
    """Reads from a broker what `of_changes` needs, each thing only once.

    `evaluate` returns the value of an Erlang expression. Its errors pass through.
    """

    def __init__(self, evaluate: Callable[[str], Any]) -> None:
        self._evaluate = evaluate
        self._backlogs: dict[QueueName, CountedMessages | None] = {}

    @cached_property
    def exclusive_queues(self) -> list[Row]:
        """The rows of the exclusive queues. Policies apply to them too, but the broker's definitions omit them."""
        return list(self._evaluate(EXCLUSIVE_QUEUES))

    @cached_property
    def untyped_queues(self) -> frozenset[QueueName]:
        """The quorum queues whose clients named no type. They also get the policies that only classic queues take."""
        return frozenset((vhost, name) for vhost, name in self._evaluate(UNTYPED_QUEUES))

    def backlogs(self, queues: Iterable[QueueName]) -> dict[QueueName, CountedMessages | None]:
        """Return what these queues hold, and None for each that does not answer. Raises CommandFailed."""
        unread = sorted(set(queues) - self._backlogs.keys())
        for start in range(0, len(unread), COUNTED_AT_ONCE):
            names = unread[start : start + COUNTED_AT_ONCE]
            answers = self._evaluate(_COUNTS.call("count_messages", as_json(names), COUNT_MILLISECONDS))
            try:
                backlogs = [None if counts is None else CountedMessages(**counts) for counts in answers]
                self._backlogs.update(zip(names, backlogs, strict=True))
            except (TypeError, ValueError) as error:
                raise CommandFailed(f"the broker counted its queues in an unknown form: {error}") from error
        return dict(self._backlogs)


def in_safe_order(changes: Iterable[RowDifference]) -> list[RowDifference]:
    """Sort the changes as they are made: imports before removals, and policies before operator policies.

    Policies are imported from the highest priority down, and removed from the lowest up. So a policy that another is
    meant to shadow does not come into force for a moment. Other rows keep their order.
    """

    def position(change: RowDifference) -> tuple[bool, int, int]:
        is_removal = change.action is Action.REMOVE
        if not is_policy(change.section, change.row):
            return is_removal, 0, 0
        body = change.row if change.section == "policies" else change.row.get("value")
        priority = body.get("priority") if isinstance(body, dict) else None
        rank = priority if isinstance(priority, int) else 0
        return is_removal, 1 if change.section == "policies" else 2, rank if is_removal else -rank

    return sorted(changes, key=position)


def of_changes(broker: Live, changes: Sequence[RowDifference], counter: QueueCounter) -> list[Discard]:
    """Return the greatest loss of each queue that these changes, made in this order, would cost messages.

    The queues that could not be counted come first, and then those that lose most.
    """
    policies = [change for change in changes if is_policy(change.section, change.row)]
    if not policies:
        return []
    steps = _policy_changes(policies)
    causes = {step.name: change for step, change in zip(steps, policies, strict=True)}
    queues = [*broker.definitions["queues"], *counter.exclusive_queues]
    all_policies = [*broker.definitions["policies"], *(step.row for step in steps if step.section == "policies")]
    doubles = as_classic(queues, all_policies, broker.version)
    queues += [row for row in doubles if (row["vhost"], row["name"]) in counter.untyped_queues]
    lowered = lower_limits_in_turn(queues, broker.definitions, steps, broker.version)
    # A message keeps the TTL that it got on arrival, so a lower one discards nothing that is waiting.
    limits = [limit for limit in lowered if limit.key != "message-ttl"]
    backlogs = counter.backlogs((limit.vhost, limit.queue) for limit in limits)
    discards = []
    for limit in limits:
        [cause] = (causes[name] for name in limit.policies)
        if (backlog := backlogs[limit.vhost, limit.queue]) is None:
            discards.append(Discard(limit, cause))
        elif count := _discarded(limit, backlog):
            discards.append(Discard(limit, cause, count, backlog.messages))
    greatest: dict[QueueName, Discard] = {}
    for discard in sorted(discards, key=lambda loss: (loss.messages is not None, -(loss.messages or 0), loss.queue)):
        greatest.setdefault(discard.queue, discard)
    return list(greatest.values())


def may_fill_queues(broker: Live, changes: Sequence[RowDifference], counter: QueueCounter) -> bool:
    """Tell whether these changes make a queue refuse publishers at a length that it has reached, or may have."""
    queues = broker.definitions["queues"]
    limits = lower_refusing_limits(queues, broker.definitions, _policy_changes(changes), broker.version)
    backlogs = counter.backlogs(limits)
    return any((backlog := backlogs[queue]) is None or backlog.limited >= limit for queue, limit in limits.items())


def _policy_changes(changes: Iterable[RowDifference]) -> list[PolicyChange]:
    return [
        PolicyChange(change.section, change.row, change.action is Action.REMOVE)
        for change in changes
        if is_policy(change.section, change.row)
    ]


def check_agreed(discards: Iterable[Discard], agreed: Collection[Sequence[str]]) -> None:
    """Raise OperationRefused if a queue would lose messages whose vhost and name are not among the `agreed`."""
    agreed_queues = set(map(tuple, agreed))
    if unagreed := tuple(str(discard) for discard in discards if discard.queue not in agreed_queues):
        raise OperationRefused(
            f"no definition was changed, since discarding messages was not agreed to: {listed(unagreed)}. "
            "Edit the policy, let consumers empty the queue, or agree to a new plan"
        )


def _discarded(limit: LowerLimit, backlog: CountedMessages) -> int:
    """Return how many of the waiting messages the limit discards at most."""
    match limit.key:
        case "max-length":
            return max(0, backlog.limited - limit.value)
        case "max-length-bytes":
            return backlog.limited if backlog.size_bytes > limit.value else 0
        case "max-age":
            return backlog.limited if backlog.age_seconds >= limit.value else 0
        case "expires":
            return 0 if backlog.consumers else backlog.messages
        case "delivery-limit":  # Their earlier deliveries count, so their next return may be their last.
            return backlog.delivered
    return backlog.dead_letters if limit.key == DEAD_LETTERS else backlog.messages
