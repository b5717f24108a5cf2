"""Warns that a member's file descriptors or Erlang processes come close to their limit."""

from collections.abc import Callable
from dataclasses import dataclass, replace

from rmqcluster.base.amounts import quantity
from rmqcluster.cluster.core.workload.report import (
    LimitUsage,
    RemedyStep,
    Subject,
    SubjectType,
    WarningKind,
    WorkloadWarning,
)
from rmqcluster.cluster.core.workload.sample import MemberSample
from rmqcluster.cluster.workload import words
from rmqcluster.cluster.workload.check import MINUTE, Check, Findings
from rmqcluster.cluster.workload.connections import CLOSE_SHARE, SAFE_SHARE

KIND = WarningKind.RESOURCES
CLOSE_SECONDS = 30.0  # how long the use must be close to the limit


@dataclass(frozen=True, slots=True)
class _Resource:
    name: str
    usage: Callable[[MemberSample], LimitUsage | None]
    setting: str  # that raises the limit
    # Roughly how many of them one connection, one channel and one queue take.
    a_connection: int
    a_channel: int
    a_queue: int


_RESOURCES = (
    _Resource(
        "file descriptors",
        lambda member: member.descriptors,
        "the limit of open files (nofile, which BROKER_NOFILE sets in a stack) and ERL_MAX_PORTS",
        1,
        0,
        1,
    ),
    _Resource("Erlang processes", lambda member: member.processes, "RABBITMQ_MAX_NUMBER_OF_PROCESSES", 7, 4, 2),
)


def findings(check: Check) -> Findings:
    """Yield a warning for each resource and member that has been close to the limit for long enough.

    The fullest member comes first, because `judge` keeps only the first warning for each resource.
    """
    for resource in _RESOURCES:
        subject = Subject(SubjectType.RESOURCE, "", resource.name)
        is_raised = subject in check.raised(KIND)
        usages = [(member, usage) for member in check.sample.members if (usage := resource.usage(member))]
        for member, usage in sorted(usages, key=lambda pair: -pair[1].share):
            if usage.share < (SAFE_SHARE if is_raised else CLOSE_SHARE):
                break
            if check.streak((KIND, subject, member.node)).seconds >= check.scaled(CLOSE_SECONDS) or is_raised:
                yield _warning(check, subject, resource, member, usage)


def _warning(
    check: Check, subject: Subject, resource: _Resource, member: MemberSample, usage: LimitUsage
) -> WorkloadWarning:
    """Build the warning. It blames the client that takes most of the resource, unless the queues take more."""
    text = (
        f"{member.node} uses {usage.used:,} of at most {usage.limit:,} {resource.name}. "
        "At the limit it refuses connections, and its queues may crash."
    )
    users = [(share.amount * resource.a_connection, share, "connection") for share in member.most_connections]
    users += [(share.amount * resource.a_channel, share, "channel") for share in member.most_channels]
    largest = max(users, key=lambda user: user[0], default=None)
    raise_the_limit = RemedyStep(
        f"Or raise {resource.setting} in the members' own environment, which takes a restart of each"
    )
    warning = WorkloadWarning(KIND, subject, text, member=member.node, pause_seconds=check.scaled(MINUTE))
    if largest is None or largest[0] < member.queue_count * resource.a_queue:
        text += f" No client takes as many as its {quantity(member.queue_count, 'queue')}."
        return replace(
            warning, text=text, remedy=(RemedyStep("Look for queues that nobody uses", "queues"), raise_the_limit)
        )
    _, share, noun = largest
    return replace(
        warning,
        culprit=f"Its largest user is {words.client(share.client)}, with {quantity(share.amount, noun)}.",
        clients=(share.client,),
        remedy=(
            RemedyStep(f"Make its largest user keep fewer {noun}s open, and watch the numbers fall", "top"),
            raise_the_limit,
        ),
    )
