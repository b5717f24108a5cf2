"""Keeps the messages of federated exchanges safe while a member drains or stops.

A *link* of RabbitMQ's federation plugin runs on one member, and consumes from an *upstream queue* on the other broker.
That queue is named after this cluster, or after the member if the cluster has no name. By default RabbitMQ deletes it,
with its messages, whenever the link ends in an orderly way.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core import stop_costs
from rmqcluster.cluster.core.stop_costs import Stop
from rmqcluster.errors import CommandFailed

DEADLINE_SECONDS = 15.0
STOP_DELAY_MS = 2000  # the longest that the links may delay a stop
_FEDERATION = Modules("rmqcluster_federation")
_RECONNECT = _FEDERATION.call("reconnect")
_BEFORE_DRAIN = _FEDERATION.call("keep_queues", "false")
BEFORE_STOP = _FEDERATION.call("keep_queues", "true")
SURVEY = _FEDERATION.call("survey")
_GUARD = _FEDERATION.run(f"rmqcluster_federation:guard_sigterm({STOP_DELAY_MS})")
_UNGUARDED = '"rmqcluster cannot keep the upstream queues of federation links through a SIGTERM: ~0tP"'
# This never fails, because it precedes the opening of the socket through which a supervisor sees its broker.
GUARD_SIGTERM = f"try {_GUARD} catch _:GuardFailure -> logger:warning({_UNGUARDED}, [GuardFailure, 14]) end"


@dataclass(frozen=True, slots=True)
class ExchangeLinks:
    """The links of federated exchanges that run on one member."""

    count: int
    cluster_name: str  # if the cluster is not named, the name that this member gives in its place
    is_named: bool
    is_named_at_boot: bool = False  # the name is in rabbitmq.conf
    drain_disconnects: bool = False  # older releases of RabbitMQ leave the links alone


def surveyed(answer: Any) -> ExchangeLinks | None:
    """Convert a broker's answer to SURVEY. None means that it has no such link."""
    return None if answer is None else ExchangeLinks(**answer)


def are_unnamed(links: ExchangeLinks | None) -> bool:
    """Tell whether there are links whose upstream queues are named after their member, and so cannot follow them."""
    return links is not None and not links.is_named


def read_links(read_json: Callable[..., object]) -> ExchangeLinks | None:
    """Read the links of this member. Raises CommandFailed."""
    return surveyed(read_json(SURVEY, deadline_seconds=DEADLINE_SECONDS))


def movable_links(read_json: Callable[..., object], node: str, stop: Stop = Stop.DRAIN) -> ExchangeLinks | None:
    """Read the links of the member `node`. Raises OperationRefused if what they would lose rules out this stop."""
    links = read_links(read_json)
    if cost := stop_costs.obstacle(stop, stop_costs.costs(node, has_unnamed_links=are_unnamed(links))):
        raise cost.refusal()
    return links


@contextmanager
def keeping_upstream_queues(read_json: Callable[..., object], node: str) -> Iterator[None]:
    """Keep the links of the member `node` and their upstream queues through the drain that the block carries out.

    Raises OperationRefused beforehand if the links cannot move, as they have to when the drained member stops.
    """
    links = movable_links(read_json, node)
    if not links or not links.drain_disconnects:
        yield
        return
    read_json(_BEFORE_DRAIN, deadline_seconds=DEADLINE_SECONDS)
    try:
        yield
    finally:  # a drain that fails may have disconnected them already
        # No other member takes over a disconnected link, and its messages might expire during a long maintenance.
        with suppress(CommandFailed):  # `revive` reconnects the links too
            read_json(_RECONNECT, deadline_seconds=DEADLINE_SECONDS)
