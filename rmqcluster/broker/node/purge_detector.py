"""Starts the detector of purges and deletions in a broker, and reads the *losses* that it has recorded.

Each broker's detector also holds the losses of the others, for a day and in memory. So they are forgotten only if all
brokers stop at once. Of more than 500, the largest of each queue and account are kept.
"""

from collections.abc import Callable, Mapping
from dataclasses import asdict
from typing import Any

from rmqcluster.broker.erlang import json_answer
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core.queues.purges import LARGE_MESSAGES, LossKind, PlacedLoss, QueueLoss

LOADING_SECONDS = 90.0
TIME = json_answer("os:system_time(millisecond)")
_MODULES = Modules("rmqcluster_purges")
# A list of losses for each connected broker whose detector answers.
_KNOWN_LOSSES = json_answer(
    "[Losses || {ok, Losses} <- erpc:multicall([node() | nodes()], rmqcluster_purges, since, [0], 2000)]"
)


def known_losses(read_json: Callable[[str], Any]) -> list[PlacedLoss] | None:
    """Return the losses that any broker knows of, oldest first, or None if no detector runs.

    `read_json` evaluates a `json_answer` expression in any one broker, which waits at most 2 s for the others.
    """
    answers = read_json(_KNOWN_LOSSES)
    by_id = {row["id"]: _placed(row) for rows in answers for row in rows}
    return sorted(by_id.values(), key=lambda loss: loss.at) if answers else None


def unix_time(read_json: Callable[[str], Any]) -> float:
    """Return the time on the clock by which a broker times its losses."""
    return float(read_json(TIME)) / 1000


def start(read_json: Callable[..., Any]) -> None:
    """Start the detector unless it runs. Only the broker's own supervisor may call this. Raises CommandFailed."""
    expression = json_answer(_MODULES.run(f"rmqcluster_purges:ensure({LARGE_MESSAGES})"))
    read_json(expression, deadline_seconds=LOADING_SECONDS)


def losses_since(read_json: Callable[[str], Any], serial: int) -> tuple[list[QueueLoss], int]:
    """Return what this broker has learnt after `serial`, and the serial number for the next call in the same boot.

    Begin with 0. Raises CommandFailed, also if the detector does not run.
    """
    rows = read_json(json_answer(f"rmqcluster_purges:since({serial})"))
    return [_loss(row) for row in rows], rows[-1]["serial"] if rows else serial


def _placed(row: Mapping[str, Any]) -> PlacedLoss:
    return PlacedLoss(**asdict(_loss(row)), replicas=tuple(sorted(row.get("replicas", ()))), index=row.get("index"))


def _loss(row: Mapping[str, Any]) -> QueueLoss:
    return QueueLoss(
        id=row["id"],
        kind=LossKind(row["kind"]),
        at=row["at_ms"] / 1000,
        vhost=row["vhost"],
        queue=row["queue"],
        messages=row["messages"],
        account=row["account"],
        node=row["node"],
        is_classic=row["is_classic"],
    )
