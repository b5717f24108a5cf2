"""Carries out a `ConversionPlan`, and finishes what an earlier run left."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from rmqcluster.operate.session import Session

if TYPE_CHECKING:
    from rmqcluster.broker.definitions.conversion import ConversionPlan


@dataclass(frozen=True, slots=True)
class Converted:
    vhost: str
    name: str
    messages: int  # that this run moved into the new queue


@dataclass(frozen=True, slots=True)
class ConversionResult:
    queues: tuple[Converted, ...] = ()
    pause_seconds: float = 0.0  # the longest that the clients of one vhost were kept out

    def as_json(self) -> dict[str, object]:
        queues = [{"vhost": queue.vhost, "name": queue.name, "messages": queue.messages} for queue in self.queues]
        return {"converted": queues, "pause_seconds": round(self.pause_seconds, 2)}


def unfinished(session: Session) -> list[tuple[str, str]]:
    """Vhost and name of each queue whose conversion was begun and has not ended. Only reads."""
    raise NotImplementedError


def carry_out(session: Session, plan: "ConversionPlan", say: Callable[[str], None]) -> ConversionResult:
    """Finish what an earlier run left, then the plan, which may be empty. `say` gets a line for each step.

    Raises Busy or OperationRefused before anything is changed. After any other error, running it again continues.
    """
    raise NotImplementedError
