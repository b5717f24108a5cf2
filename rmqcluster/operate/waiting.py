"""What commands wait for: the turn of each of their operations, a safe moment, or the members."""

import time
from collections.abc import Callable

from rmqcluster.base.retry import Retry, changes
from rmqcluster.base.text import Say
from rmqcluster.cluster.control import guards, members, scaling
from rmqcluster.cluster.control.request import SENTENCE_CHARACTERS, OperationRequest, refuse
from rmqcluster.cluster.control.scaling import Turn
from rmqcluster.cluster.core.adoption import is_pending
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.placement import NOBODY_STAYS, classic_refusal
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.status.format import in_full, shown
from rmqcluster.cluster.status.model import Status
from rmqcluster.errors import Busy, ExitCode, OperationRefused, RmqclusterError, StoreUnavailable
from rmqcluster.operate.losses import classic_queues, plugin_refusal
from rmqcluster.operate.operation_progress import OperationOutcome, ask
from rmqcluster.operate.session import Session
from rmqcluster.operate.status_sources import read_status

TIMEOUT_SECONDS = 3600.0
PATIENCE_SECONDS = 120.0  # while no operation is under way and none may begin
ATTEMPTS = 3  # in a row that fail; a member that restarts, or a flush of Redis, costs one
POLL_SECONDS = 0.5


class NotSafeInTime(RmqclusterError):
    """No safe moment came within the timeout; nothing was changed."""

    exit_code = ExitCode.TRY_AGAIN


class OperationSeries:
    """A command of several operations: each is requested when its turn comes, and repeated if it was interrupted."""

    def __init__(self, session: Session, plan: Callable[[StoreView], Turn], seconds: float, say: Say) -> None:
        self._session, self._plan, self._say = session, plan, say
        self._seconds, self._ends_at = seconds, time.monotonic() + seconds
        self._waits = changes(lambda words: say(f"waiting: {words}"))

    def upcoming(self) -> OperationRequest | None:
        """Wait until an operation may be requested; None when nothing is left. Raises Busy or OperationRefused."""
        patient_until, last = time.monotonic() + PATIENCE_SECONDS, Turn()

        def decided() -> bool:
            nonlocal patient_until, last
            view = self._session.store.snapshot()
            last = self._plan(view)
            if 0 < view.roll_call_seconds <= self._session.settings.policy.roll_call_seconds:
                last = Turn(waits="Redis was emptied, and the members register again")
            if view.operation is not None:
                patient_until = time.monotonic() + PATIENCE_SECONDS
            return not self._waits(last.waits) or time.monotonic() >= patient_until

        self._session.store.snapshot()  # a Redis that is not there at all is reported at once
        Retry(self._ends_at - time.monotonic(), POLL_SECONDS, (StoreUnavailable,)).until(decided)
        if last.refusal is not None:
            raise OperationRefused(f"refused: {shown(last.refusal, SENTENCE_CHARACTERS)}")
        if last.waits:
            raise Busy(f"not now: {shown(last.waits, SENTENCE_CHARACTERS)}. Run the command again when that is over")
        return last.request

    def follow(self, is_last: Callable[[OperationOutcome], bool]) -> OperationOutcome | None:
        """Until an operation `is_last` or goes wrong; its outcome. None when nothing is left to request."""
        failures = 0
        while (wanted := self.upcoming()) is not None:
            if time.monotonic() >= self._ends_at:
                raise Busy(f"not finished within {self._seconds:g} s. Run the command again: it continues")
            try:
                outcome = ask(self._session, wanted, follow=True, say=self._say)
            except Busy:
                Retry(POLL_SECONDS, POLL_SECONDS).until(lambda: False)
                continue
            failures = 0 if outcome.exit_code is ExitCode.OK else failures + 1
            refused = outcome.word == "refused" and outcome.code != Code.LATE
            if refused or outcome.interrupted or failures == ATTEMPTS or (not failures and is_last(outcome)):
                return outcome
            self._say(f"{outcome.word}: {outcome.text}")
        return None


def spread_replicas(session: Session, seconds: float, say: Say) -> OperationOutcome:
    """Until an operation has moved all that was left, or goes wrong."""
    outcome = OperationSeries(session, scaling.spreading, seconds, say).follow(
        lambda done: done.code != Code.UNFINISHED
    )
    assert outcome is not None, "there is always a request"
    return outcome


def retirement_refusals(session: Session, view: StoreView, leaving: frozenset[str]) -> list[str]:
    """What no waiting cures. Raises BrokerUnavailable."""
    listed = members.listed(view)
    if listed and listed <= leaving:
        return [NOBODY_STAYS]
    found = classic_queues(session, view, leaving)
    refusals = [shown(classic_refusal(node, labels), SENTENCE_CHARACTERS) for node, labels in found.items()]
    return [*refusals, in_full(words)] if (words := plugin_refusal(session, view, leaving)) else refusals


def drain_when_safe(session: Session, wanted: OperationRequest, seconds: float, say: Say) -> OperationOutcome:
    """Retry until the timeout. Raises NotSafeInTime with the last refusal."""

    def drained() -> OperationOutcome:
        refuse(guards.drain(session.store.snapshot(), wanted.subject))
        outcome = ask(session, wanted, follow=True, say=say)
        if outcome.word == "refused":
            raise OperationRefused(f"refused: {outcome.text}")
        return outcome

    tell = changes(lambda words: say(f"waiting until it is safe: {words}"))
    safely = Retry(seconds, session.settings.policy.heartbeat_seconds, (OperationRefused, Busy))
    try:
        return safely.call(drained, lambda error: tell(str(error)))
    except (OperationRefused, Busy) as error:
        raise NotSafeInTime(f"not safe within {seconds:g} s. {shown(str(error), SENTENCE_CHARACTERS)}") from error


def wait_for_members(session: Session, nodes: int | None, whole: bool, seconds: float, say: Say) -> Status | None:
    """Until `nodes` members, or all, are confirmed and have accounts, and with `whole` are fully replicated.

    None if that takes too long.
    """
    wanted, tell = nodes or session.settings.policy.size, changes(say)
    status: Status

    def missing() -> str:
        nonlocal status
        status = read_status(session)
        without_supervisor = len(status.unconverted) if whole and nodes is None else 0
        if len(status.proven) + without_supervisor < wanted:
            return tell(f"waiting for {wanted} confirmed and registered members: {_progress(status)}")
        if whole and status.not_whole:
            return tell(f"waiting for full replication: {status.not_whole}")
        is_majority = 2 * len(status.proven) > status.size  # a minority creates no accounts
        return tell("waiting for the accounts") if is_majority and _may_lack_accounts(session) else ""

    return None if Retry(seconds, POLL_SECONDS).until_gone(missing) else status


def _may_lack_accounts(session: Session) -> bool:
    """Any stamp will do: during a change, the members want different ones and the earlier accounts still work."""
    try:
        announcements = session.store.snapshot().announcements.values()
    except StoreUnavailable:
        return True
    if is_pending(announcements):  # it has its own accounts, and gets ours only after `adopt`
        return False
    return any(said.wanted for said in announcements) and not any(said.stamp for said in announcements)


def _progress(status: Status) -> str:
    if not status.redis_reachable:
        return "Redis does not answer"
    there = " ".join(status.proven) or "none so far"
    others = [f"{m.node} {m.state or 'unknown'}" for m in status.members if not m.proven]
    return there + (f"; {', '.join(others)}" if others else "")
