"""Carries out a `ConversionPlan`, and finishes what an earlier run left."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial

from rmqcluster.base.commands import CONVERT, STATUS
from rmqcluster.base.retry import Retry
from rmqcluster.broker.definitions.conversion import ConversionPlan
from rmqcluster.broker.node.conversion_steps import ConversionSteps
from rmqcluster.cluster.control import guards
from rmqcluster.cluster.control.request import refuse
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.helpers import JOURNAL
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.deploy.rollout.background import repeating
from rmqcluster.errors import BrokerUnavailable, Busy, CommandFailed, RmqclusterError
from rmqcluster.operate.broker_choice import rows_as_administrator
from rmqcluster.operate.command_record import CommandRecord, is_taken_over
from rmqcluster.operate.conversion.converting import VhostConversion
from rmqcluster.operate.conversion.planner import unknown_series
from rmqcluster.operate.conversion.survey import steps_on
from rmqcluster.operate.operation_progress import operator
from rmqcluster.operate.session import Session

FINISHER_SECONDS = 900.0
TAKEOVERS = 3  # if so many have died, the next would too
_PATIENTLY = Retry(10.0, 0.5, (CommandFailed,))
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
    rows = rows_as_administrator(session, "/api/global-parameters")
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
    refuse(_series_refusal(view))
    refuse(str(plan.refusals[0]) if plan.refusals else guards.by_command(view, OperationKind.CONVERT))
    if is_taken_over(view):
        say("the lease holder is finishing the conversion; waiting for it")
        if Retry(FINISHER_SECONDS, 0.5).until_gone(lambda: is_taken_over(session.store.snapshot())):
            raise Busy(
                f"the lease holder is still finishing the conversion. Its log shows how far it is. See: {STATUS}"
            )
    labels = tuple(f"{queue.vhost} {queue.name}" for queue in plan.queues)
    record = CommandRecord(session.store, OperationKind.CONVERT, operator(), listed(labels))
    steps = steps_on(session, view, record.id)
    results: list[ConversionResult] = []
    try:
        with _running(record, steps):
            # The plan may name a queue that is half converted, so it has to wait for that.
            for part in [ConversionPlan(), plan] if not plan.is_empty and unfinished(session) else [plan]:
                vhosts = _PATIENTLY.call(partial(steps.start, part))
                results += _convert(steps, vhosts, part.pause_seconds, say)
    except (KeyboardInterrupt, SystemExit):
        say(f"interrupted: the lease holder finishes what was begun. See: {STATUS}")
        raise
    result = _end(record, results)
    record.await_inspection()
    return result


def finish_abandoned(session: Session, say: Callable[[str], None]) -> None:
    """On a member: finishes what a dead command has started, if anything. Raises Busy if that command lives."""
    record = CommandRecord(session.store, OperationKind.CONVERT, session.settings.node, "its command has died")
    view = session.store.snapshot()
    steps = steps_on(session, view, record.id)
    if not _PATIENTLY.call(steps.is_mandated):
        return
    with _running(record, steps):
        vhosts, takeovers = _PATIENTLY.call(steps.take_over)
        obstacle = f"it was cut short {takeovers} times" if takeovers > TAKEOVERS else _series_refusal(view)
        if obstacle:
            for vhost in vhosts:
                _PATIENTLY.call(partial(steps.give_up, vhost))
            raise CommandFailed(f"clients are let in, since {obstacle}. Finish it: {CONVERT}")
        results = _convert(steps, vhosts, 0.0, say)
    _end(record, results)


def _series_refusal(view: StoreView) -> str | None:
    """A conversion that is continued has no plan, and RabbitMQ may have been upgraded since it began."""
    refusal = unknown_series(said.version for said in view.announcements.values())
    return str(refusal) if refusal else None


@contextmanager
def _running(record: CommandRecord, steps: ConversionSteps) -> Iterator[None]:
    """The lease holder takes over after a kill or an interruption, but does not repeat what has failed."""
    with record.held(), repeating(FENCE_RENEW_SECONDS, steps.renew):
        try:
            yield
        except RmqclusterError:
            with suppress(RmqclusterError):
                steps.stop()
            raise
        with suppress(RmqclusterError):  # the lease holder would find nothing left
            steps.stop()


def _convert(
    steps: ConversionSteps, vhosts: Sequence[str], expected_seconds: float, say: Callable[[str], None]
) -> list[ConversionResult]:
    results = []
    for vhost in vhosts:
        conversion = VhostConversion(steps, vhost, say, expected_seconds=expected_seconds)
        conversion.run()
        queues = tuple(Converted(vhost, name, messages) for name, messages in conversion.moved.items())
        results.append(ConversionResult(queues, conversion.pause_seconds))
    return results


def _end(record: CommandRecord, results: Sequence[ConversionResult]) -> ConversionResult:
    queues = tuple(queue for result in results for queue in result.queues)
    record.end("done", f"converted {listed(tuple(f'{queue.vhost} {queue.name}' for queue in queues)) or 'no queue'}")
    return ConversionResult(queues, max((result.pause_seconds for result in results), default=0.0))
