"""Carries out a `ConversionPlan`, and finishes conversions that an earlier run left unfinished.

The *journal*, a global parameter in RabbitMQ, lists the queues whose conversion has begun. While a vhost's queues are
converted (`converting.py`), a *fence* keeps its clients out. If the command dies, the lease holder *takes over*: it
runs `finisher.py`, which calls `finish_abandoned`.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial

from rmqcluster.access.broker_choice import rows_as_administrator
from rmqcluster.access.session import Session
from rmqcluster.base.commands import CONVERT, STATUS
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import listed
from rmqcluster.broker.definitions.conversion import ConversionPlan
from rmqcluster.broker.node.conversion_steps import ConversionSteps
from rmqcluster.cluster.control import guards
from rmqcluster.cluster.control.request import refuse
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.helpers import JOURNAL
from rmqcluster.deploy.rollout.background import repeating
from rmqcluster.errors import BrokerUnavailable, Busy, CommandFailed, RmqclusterError
from rmqcluster.operate.command_record import CommandRecord, is_taken_over
from rmqcluster.operate.conversion.converting import VhostConversion
from rmqcluster.operate.conversion.planner import unknown_series
from rmqcluster.operate.conversion.rounds import rounds
from rmqcluster.operate.conversion.survey import steps_on
from rmqcluster.operate.operation_progress import operator

FINISHER_SECONDS = 900.0  # how long a command waits for a takeover to end
TAKEOVERS = 3  # If this many takeovers were cut short, the next would be too.
_PATIENTLY = Retry(10.0, 0.5, (CommandFailed,))
# Without a renewal, a fence ends after 30 s unless a helper queue holds messages. It is renewed much more often,
# because each attempt may reach another member that is away.
FENCE_RENEW_SECONDS = 6.0


@dataclass(frozen=True, slots=True)
class Converted:
    """A queue that has been converted."""

    vhost: str
    name: str
    messages: int  # how many messages this run moved into the new queue


@dataclass(frozen=True, slots=True)
class ConversionResult:
    queues: tuple[Converted, ...] = ()
    pause_seconds: float = 0.0  # the longest time for which the clients of one vhost were kept out

    def as_json(self) -> dict[str, object]:
        queues = [{"vhost": queue.vhost, "name": queue.name, "messages": queue.messages} for queue in self.queues]
        return {"converted": queues, "pause_seconds": round(self.pause_seconds, 2)}


def unfinished(session: Session) -> list[tuple[str, str]]:
    """Return the vhost and name of each queue whose conversion has begun but not ended. This changes nothing.

    If only default queue types remain to be set, it returns those vhosts, with a placeholder as the name.
    """
    rows = rows_as_administrator(session, "/api/global-parameters")
    try:
        journals = [row["value"] for row in rows if row["name"] == JOURNAL]
        queues = [(queue["vhost"], queue["name"]) for journal in journals for queue in journal["queues"]]
        return queues or [(vhost, "(its default queue type)") for journal in journals for vhost in journal["defaults"]]
    except (KeyError, TypeError) as error:
        raise BrokerUnavailable(f"the global parameter {JOURNAL} is not the journal of a conversion") from error


def carry_out(session: Session, plan: ConversionPlan, say: Callable[[str], None]) -> ConversionResult:
    """Finish what an earlier run left, and then carry out the plan, which may be empty. `say` gets a line for each
    step.

    Busy and OperationRefused are raised before any work on the plan's queues begins. After any other error, running it
    again continues.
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
    record = CommandRecord(session.store, OperationKind.CONVERT, operator(), listed(labels), say)
    steps = steps_on(session, view, record.id)
    results: list[ConversionResult] = []
    try:
        with _running(record, steps):
            # The plan may name a half-converted queue, so an empty plan first finishes the earlier conversion.
            if not plan.is_empty and unfinished(session):
                results += _convert(steps, _PATIENTLY.call(partial(steps.start, ConversionPlan())), 0.0, say)
            parts = rounds(plan)
            for number, part in enumerate(parts, 1):
                if len(parts) > 1:
                    say(f"round {number:,} of {len(parts):,}")
                vhosts = _PATIENTLY.call(partial(steps.start, part))
                results += _convert(steps, vhosts, part.pause_seconds, say)
    except (KeyboardInterrupt, SystemExit):
        say(f"interrupted: the lease holder finishes what was begun. See: {STATUS}")
        raise
    result = _end(record, results)
    record.await_inspection()
    return result


def finish_abandoned(session: Session, say: Callable[[str], None]) -> None:
    """Finish the conversion that a dead command began, if there is one. This runs on a member.

    Raises Busy if that command is still alive, or another operation is in the way. If the conversion cannot be
    continued, this tries to let the clients back in, and raises CommandFailed.
    """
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
    """Return a refusal if a member runs a RabbitMQ series that is not supported, or None.

    The planner checks this too. But a conversion that is continued has no plan, and RabbitMQ may have been upgraded
    since it began.
    """
    refusal = unknown_series(announcement.version for announcement in view.announcements.values())
    return str(refusal) if refusal else None


@contextmanager
def _running(record: CommandRecord, steps: ConversionSteps) -> Iterator[None]:
    """Hold the operation's record in Redis, and keep renewing the fence, while the block runs.

    If the block ends or fails with one of our errors, `steps.stop` tells the lease holder not to take over, so a
    failure is not repeated. It does take over if a fence is still up, and after a kill or an interruption.
    """
    with record.held(), repeating(FENCE_RENEW_SECONDS, steps.renew):
        try:
            yield
        except RmqclusterError:
            with suppress(RmqclusterError):
                steps.stop()
            raise
        with suppress(RmqclusterError):  # If this fails, the lease holder takes over and finds nothing left to do.
            steps.stop()


def _convert(
    steps: ConversionSteps, vhosts: Sequence[str], expected_seconds: float, say: Callable[[str], None]
) -> list[ConversionResult]:
    """Convert the queues that the journal lists for these vhosts, one vhost after another."""
    results = []
    for vhost in vhosts:
        conversion = VhostConversion(steps, vhost, say, expected_seconds=expected_seconds)
        conversion.run()
        queues = tuple(Converted(vhost, name, messages) for name, messages in conversion.moved.items())
        results.append(ConversionResult(queues, conversion.pause_seconds))
    return results


def _end(record: CommandRecord, results: Sequence[ConversionResult]) -> ConversionResult:
    """Record that the operation is done, and return the results of all vhosts as one."""
    queues = tuple(queue for result in results for queue in result.queues)
    labels = tuple(f"{queue.vhost} {queue.name}" for queue in queues)
    record.end("done", f"converted {listed(labels) or 'no queue'}")
    return ConversionResult(queues, max((result.pause_seconds for result in results), default=0.0))
