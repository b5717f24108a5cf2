"""Carries out a `ConversionPlan`, and finishes what an earlier run left."""

import os
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from rmqcluster.broker.definitions.conversion import ConversionPlan
from rmqcluster.broker.node.conversion_steps import ConversionSteps
from rmqcluster.broker.node.remote import Remote
from rmqcluster.commands import CONVERT
from rmqcluster.control import guards, members
from rmqcluster.control.request import refuse
from rmqcluster.core.model import StoreView
from rmqcluster.core.operations import OperationKind
from rmqcluster.core.queues.helpers import JOURNAL
from rmqcluster.core.upkeep import listed
from rmqcluster.errors import BrokerUnavailable, CommandFailed
from rmqcluster.operate.command_record import CommandRecord
from rmqcluster.operate.conversion.converting import VhostConversion
from rmqcluster.operate.operation_progress import operator
from rmqcluster.operate.session import Session
from rmqcluster.operate.vhost_access import administrator
from rmqcluster.retry import Retry
from rmqcluster.rollout.background import repeating

ASK_SECONDS = 10.0
FENCE_RENEW_SECONDS = 6.0  # a fence lasts 30 s, and each attempt may meet another member that is away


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
    rows = administrator(session).rows("/api/global-parameters")
    try:
        journals = [row["value"] for row in rows if row["name"] == JOURNAL]
        queues = [(queue["vhost"], queue["name"]) for journal in journals for queue in journal["queues"]]
        return queues or [(vhost, "(its default queue type)") for journal in journals for vhost in journal["defaults"]]
    except (KeyError, TypeError) as error:
        raise BrokerUnavailable(f"the global parameter {JOURNAL} is not the journal of a conversion") from error


def carry_out(session: Session, plan: ConversionPlan, say: Callable[[str], None]) -> ConversionResult:
    """Finish what an earlier run left, then the plan, which may be empty. `say` gets a line for each step.

    Raises Busy or OperationRefused before a queue is touched. After any other error, running it again continues.
    """
    view = session.store.snapshot()
    refuse(str(plan.refusals[0]) if plan.refusals else guards.by_command(view, OperationKind.CONVERT))
    labels = tuple(f"{queue.vhost} {queue.name}" for queue in plan.queues)
    record = CommandRecord(session.store, OperationKind.CONVERT, operator(), listed(labels))
    steps = _steps(session, view, record.id)
    try:
        with record.held(), repeating(FENCE_RENEW_SECONDS, steps.renew):
            # The plan may name a queue that is half converted, so it has to wait for that.
            plans = [ConversionPlan(), plan] if not plan.is_empty and unfinished(session) else [plan]
            result = _convert(session, steps, plans, say)
    except (KeyboardInterrupt, SystemExit):
        say(f"interrupted: clients may be kept out until the conversion is finished with: {CONVERT}")
        raise
    converted = tuple(f"{queue.vhost} {queue.name}" for queue in result.queues)
    record.end("done", f"converted {listed(converted) or 'no queue'}")
    record.await_inspection()
    return result


def _convert(
    session: Session, steps: ConversionSteps, plans: list[ConversionPlan], say: Callable[[str], None]
) -> ConversionResult:
    queues: list[Converted] = []
    pause_seconds = 0.0
    for plan in plans:
        for vhost in Retry(ASK_SECONDS, 0.5, (CommandFailed,)).call(partial(steps.start, plan)):
            conversion = VhostConversion(steps, vhost, say)
            conversion.run()
            queues += [Converted(vhost, name, messages) for name, messages in conversion.moved.items()]
            pause_seconds = max(pause_seconds, conversion.pause_seconds)
    return ConversionResult(tuple(queues), pause_seconds)


def _steps(session: Session, view: StoreView, run: str) -> ConversionSteps:
    cookie, serving = session.settings.cookie, members.serving(view)
    remote = Remote(session.settings, os.environ, [cookie])
    nodes = sorted(members.listed(view), key=lambda node: (node not in serving, node))
    return ConversionSteps(lambda node, code, seconds: remote.evaluate(node, cookie, code, seconds), nodes, run)
