"""Divides a large conversion into *rounds*, each of which is a complete conversion of some of the queues. Pure.

The journal of a round fits into one global parameter. That also limits how many helper queues exist at once, and for
how long clients are kept out at a time.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from rmqcluster.broker.definitions import large_parameters
from rmqcluster.broker.definitions.conversion import ConversionPlan, QueueConversion
from rmqcluster.cluster.core.queues.helpers import helper_name

# These four figures are used to estimate the pause. Every message is moved twice.
_FENCE_SECONDS = 1.5
_QUEUE_SECONDS = 0.5
_MESSAGES_PER_SECOND = 5000
_BYTES_PER_SECOND = 20 * 2**20
Goal = QueueConversion | str  # a queue to convert, or a vhost whose default queue type becomes quorum


def rounds(plan: ConversionPlan) -> list[ConversionPlan]:
    """Return the plans that together do what `plan` does, in order. The first writes all its policies."""
    parts = [_round(goals) for goals in _grouped(plan)]
    if len(parts) <= 1:
        return [plan]
    first = replace(
        parts[0], policies=plan.policies, operator_policies=plan.operator_policies, pinned_defaults=plan.pinned_defaults
    )
    return [first, *parts[1:]]


def pause_seconds(converted: Sequence[QueueConversion]) -> float:
    """Estimate how long clients are kept out while these queues of one vhost are converted."""
    move_seconds = (
        2 * (queue.messages / _MESSAGES_PER_SECOND + queue.bytes / _BYTES_PER_SECOND) for queue in converted
    )
    return round(_FENCE_SECONDS + _QUEUE_SECONDS * len(converted) + sum(move_seconds), 1) if converted else 0.0


def _grouped(plan: ConversionPlan) -> Iterator[list[Goal]]:
    """Yield the goals of each round. A vhost is divided only if it is too large for a round of its own."""
    goals_by_vhost: dict[str, list[Goal]] = {vhost: [*queues] for vhost, queues in _by_vhost(plan.queues).items()}
    for vhost in plan.make_default:
        goals_by_vhost.setdefault(vhost, []).append(vhost)
    group: list[Goal] = []
    group_bytes = 0
    for goals in goals_by_vhost.values():
        is_divided = sum(map(_journal_bytes, goals)) > large_parameters.BYTES_MAX
        for together in [[goal] for goal in goals] if is_divided else [goals]:
            size = sum(map(_journal_bytes, together))
            if group and group_bytes + size > large_parameters.BYTES_MAX:
                yield group
                group = []
                group_bytes = 0
            group += together
            group_bytes += size
    yield group


def _journal_bytes(goal: Goal) -> int:
    """Estimate the size of a goal in the journal."""
    if isinstance(goal, str):
        return large_parameters.stored_bytes([goal])
    entry = {"vhost": goal.vhost, "name": goal.name, "helper": helper_name(goal.name), "arguments": goal.arguments}
    # The broker adds the arguments once more, as an AMQP table in base64.
    return large_parameters.stored_bytes(entry) + 2 * large_parameters.stored_bytes(goal.arguments)


def _round(goals: Sequence[Goal]) -> ConversionPlan:
    queues = tuple(goal for goal in goals if not isinstance(goal, str))
    return ConversionPlan(
        queues,
        make_default=tuple(goal for goal in goals if isinstance(goal, str)),
        pause_seconds=max(map(pause_seconds, _by_vhost(queues).values()), default=0.0),
    )


def _by_vhost(queues: Sequence[QueueConversion]) -> dict[str, list[QueueConversion]]:
    queues_by_vhost: dict[str, list[QueueConversion]] = {}
    for queue in queues:
        queues_by_vhost.setdefault(queue.vhost, []).append(queue)
    return queues_by_vhost
