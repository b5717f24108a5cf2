"""Works out what it would cost to stop a member's broker, and which of those costs rule out each kind of stop. Pure.

Every stop that can wait or be refused asks here. No cost rules out the others, which end a broker that is frozen,
partitioned on Mnesia, on a failing disk or on the wrong data: the cluster's queues cannot count on it anyway.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum, auto

from rmqcluster.base.commands import Advice, Command
from rmqcluster.base.text import listed
from rmqcluster.cluster.core.operations import FEDERATION_AT_RISK, TOO_FEW_REPLICAS
from rmqcluster.cluster.core.queues.facts import QueueReport, critical_without
from rmqcluster.errors import OperationRefused


class CostKind(Enum):
    FEDERATED_MESSAGES = auto()  # a link would start a new upstream queue elsewhere, without the waiting messages
    ONLY_COPY = auto()  # a queue that is in use would be away, and lose the messages on their way to it
    NO_MAJORITY = auto()  # a queue would stop, and no catching up of its other replicas changes that
    CATCHING_UP = auto()  # a queue would stop, unless its other replicas have caught up first
    TWO_REPLICAS = auto()  # a queue would stop, as it does without either of its two replicas


class Stop(Enum):
    DRAIN = auto()  # also the first step of each restart in a rollout
    RETIRE = auto()
    SHUTDOWN = auto()  # after SIGTERM, which can only be delayed
    RESTART_BROKER = auto()
    SET_ASIDE = auto()
    SET_ASIDE_BY_OPERATOR = auto()


_MAJORITIES = frozenset({CostKind.NO_MAJORITY, CostKind.CATCHING_UP, CostKind.TWO_REPLICAS})
RULED_OUT_BY: Mapping[Stop, frozenset[CostKind]] = {
    Stop.DRAIN: _MAJORITIES | {CostKind.FEDERATED_MESSAGES},
    # Its replicas move away first. `placement.why_not_retire` covers what cannot move.
    Stop.RETIRE: frozenset({CostKind.FEDERATED_MESSAGES}),
    Stop.SHUTDOWN: _MAJORITIES,
    # This is the last resort for a broker that hangs, so only a cost that goes away by itself holds it up.
    Stop.RESTART_BROKER: frozenset({CostKind.CATCHING_UP}),
    Stop.SET_ASIDE: frozenset(CostKind),
    Stop.SET_ASIDE_BY_OPERATOR: frozenset(CostKind) - {CostKind.ONLY_COPY},
}
_CODES = {CostKind.FEDERATED_MESSAGES: FEDERATION_AT_RISK, CostKind.TWO_REPLICAS: TOO_FEW_REPLICAS}


@dataclass(frozen=True, slots=True)
class Cost:
    """One harm that a stop would do. `labels` are those of the queues that it concerns."""

    kind: CostKind
    text: str
    labels: tuple[str, ...] = ()

    def refusal(self) -> OperationRefused:
        """Return the error with which an operation is refused for this cost."""
        if self.kind in _CODES:
            return OperationRefused(self.text, code=_CODES[self.kind])
        return OperationRefused(self.text)


def costs(
    node: str,
    report: QueueReport | None = None,
    *,
    has_unnamed_links: bool = False,
    only_copy: str = "",
    needed_vote: str = "",
) -> tuple[Cost, ...]:
    """Return the known costs of stopping the broker of `node`, in the order of `CostKind`.

    TWO_REPLICAS is last because a rollout accepts it, so it must hide no other. Across a bad link there is no `report`.
    The brokers then name a queue in use that lives on `node` alone (`only_copy`), and one that needs its vote.
    """
    known = []
    if has_unnamed_links:
        problem = f"the federation links on {node} would lose messages on another member, as the cluster has no name"
        known.append(Cost(CostKind.FEDERATED_MESSAGES, Advice(f"{problem}. For the remedy, type: ", Command("doctor"))))
    if only_copy:
        problem = f"{node} has the only copy of the queue {only_copy}, which is in use"
        known.append(Cost(CostKind.ONLY_COPY, problem, (only_copy,)))
    if needed_vote:
        problem = f"the queue {needed_vote} has no majority without {node}"
        known.append(Cost(CostKind.NO_MAJORITY, problem, (needed_vote,)))
    return (*known, *(_lost_majorities(node, report) if report is not None else ()))


def _lost_majorities(node: str, report: QueueReport) -> Iterator[Cost]:
    critical = critical_without(report, node)
    lasting = set(critical_without(report, node, in_the_end=True))
    pairs = {queue.label for queue in report.queues if len(queue.members) == 2}

    def kind_of(label: str) -> CostKind:
        if label in pairs:
            return CostKind.TWO_REPLICAS
        return CostKind.NO_MAJORITY if label in lasting else CostKind.CATCHING_UP

    for kind, advice in (
        (CostKind.NO_MAJORITY, "try again when their other replicas are back"),
        (CostKind.CATCHING_UP, "try again when their other replicas have caught up"),
        (CostKind.TWO_REPLICAS, "too few replicas to serve without it; add one, or stop it without a drain"),
    ):
        if labels := tuple(label for label in critical if kind_of(label) is kind):
            yield Cost(kind, f"{node} is needed by {listed(labels)}: {advice}", labels)


def obstacle(stop: Stop, known_costs: Iterable[Cost]) -> Cost | None:
    """Return the first of these costs that rules out this kind of stop, or None if it may go ahead."""
    return next((cost for cost in known_costs if cost.kind in RULED_OUT_BY[stop]), None)
