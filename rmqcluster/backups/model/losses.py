"""The record of purges and deletions, which the brokers keep for a day, and each backup passes on to the next. Pure."""

import math
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, NamedTuple, Self

from rmqcluster.cluster.core.queues.purges import LossKind, PlacedLoss


class WitnessRecord(NamedTuple):
    """The last backup before a loss. It is written down, since an older one would look like it once it is gone."""

    stamp: float | None  # its Unix time, which only names it; None if there was none, or it may have been gone
    listed_at: int | None = None  # see `SavedQueue`


@dataclass(frozen=True, slots=True)
class LossRecord:
    """The losses that were known at some moment. A backup's record has only those that came before that backup."""

    losses: tuple[PlacedLoss, ...] = ()
    since: float = math.inf  # the Unix time from which it lacks none
    witnesses: Mapping[str, WitnessRecord] = field(default_factory=dict)  # by the loss's id; only backups have them

    @property
    def is_known(self) -> bool:
        """Whether a detector of losses has answered."""
        return self.since != math.inf

    def as_json(self) -> dict[str, Any]:
        since = self.since if self.is_known else None
        return {"losses": list(map(asdict, self.losses)), "since": since, "witnesses": dict(self.witnesses)}

    @classmethod
    def from_json(cls, value: Any) -> Self:
        """Raises KeyError, TypeError or ValueError if the parsed JSON has an unexpected shape."""
        losses = tuple(
            PlacedLoss(
                id=str(row["id"]),
                kind=LossKind(row["kind"]),
                at=float(row["at"]),
                vhost=str(row["vhost"]),
                queue=str(row["queue"]),
                messages=_whole(row["messages"]),
                account=str(row["account"]),
                node=str(row["node"]),
                replicas=tuple(map(int, row.get("replicas", ()))),
                index=_whole(row.get("index")),
            )
            for row in value["losses"]
        )
        witnesses = {
            loss_id: WitnessRecord(None if stamp is None else float(stamp), _whole(listed_at))
            for loss_id, (stamp, listed_at) in dict(value.get("witnesses", {})).items()
        }
        return cls(losses, math.inf if value["since"] is None else float(value["since"]), witnesses)


def _whole(value: Any) -> int | None:
    return None if value is None else int(value)
