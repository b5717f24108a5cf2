"""The waits of commands: for the turn of each of their operations, for a safe moment to drain, or for the members.

Each takes `seconds`, the operator's limit for the whole wait. With None, it ends only for lack of progress.
"""

import math
import time
from collections.abc import Callable

from rmqcluster.access.session import Session
from rmqcluster.base.retry import Retry, changes
from rmqcluster.base.text import Say
from rmqcluster.cluster.control import guards, members, scaling
from rmqcluster.cluster.control.progress_watch import ProgressWatch, announced_progress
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
from rmqcluster.operate.status_sources import read_status

# How long each wait goes on while no copy or boot advances, unless the operator has set a limit.
TIMEOUT_SECONDS = 3600.0  # for the next operation of a series
SAFE_MOMENT_SECONDS = 600.0
MEMBERS_SECONDS = 180.0

PATIENCE_SECONDS = 120.0  # how long to wait for a turn while no other operation, copy or boot is under way
ATTEMPTS = 3  # failures in a row that end a series; a member's restart or a flush of Redis costs one
POLL_SECONDS = 0.5


class NotSafeInTime(RmqclusterError):
    """No safe moment came within the timeout; nothing was changed."""

    exit_code = ExitCode.TRY_AGAIN


def _polling(
    seconds: float | None, idle_seconds: float, watch: ProgressWatch, every: float, *errors: type[Exception]
) -> Retry:
    """Return a Retry that ends after `seconds` or, if that is None, once nothing has advanced for `idle_seconds`."""
    if seconds is None:
        return Retry(idle_seconds, every, errors, has_advanced=watch.take_advance)
    return Retry(seconds, every, errors)


class OperationSeries:
    """Runs a command that consists of several operations, such as retiring members, within `seconds`.

    `plan` reads from a view of Redis what comes next. Each operation is requested when its turn comes, and again if it
    fails.
    """

    def __init__(self, session: Session, plan: Callable[[StoreView], Turn], seconds: float | None, say: Say) -> None:
        self._session = session
        self._plan = plan
        self._say = say
        self._seconds = seconds
        self._ends_at = math.inf if seconds is None else time.monotonic() + seconds
        self._report_wait = changes(lambda reason: say(f"waiting: {reason}"))

    def upcoming(self) -> OperationRequest | None:
        """Wait until the next operation may be requested, and return it, or None if nothing is left to do.

        Raises Busy if the wait takes too long, or OperationRefused.
        """
        gives_up_at = time.monotonic() + PATIENCE_SECONDS
        turn = Turn()
        watch = ProgressWatch(self._say)

        def is_decided() -> bool:
            nonlocal gives_up_at, turn
            view = self._session.store.snapshot()
            progress = announced_progress(view)
            watch.follow(progress)
            turn = self._plan(view)
            if 0 < view.roll_call_seconds <= self._session.settings.policy.roll_call_seconds:
                turn = Turn(waits="Redis was emptied, and the members register again")
            if view.operation is not None or any(not work.is_stalled for work in progress):
                gives_up_at = time.monotonic() + PATIENCE_SECONDS
            return not self._report_wait(turn.waits) or time.monotonic() >= gives_up_at

        self._session.store.snapshot()  # fail at once if Redis is down from the start; later outages are retried
        seconds_left = None if self._seconds is None else self._ends_at - time.monotonic()
        _polling(seconds_left, TIMEOUT_SECONDS, watch, POLL_SECONDS, StoreUnavailable).until(is_decided)
        if turn.refusal is not None:
            raise OperationRefused(f"refused: {shown(turn.refusal, SENTENCE_CHARACTERS)}")
        if turn.waits:
            raise Busy(f"not now: {shown(turn.waits, SENTENCE_CHARACTERS)}. Run the command again when that is over")
        return turn.request

    def follow(self, is_last: Callable[[OperationOutcome], bool]) -> OperationOutcome | None:
        """Run the operations one after another, and return the outcome of the one that ends the series.

        That is a success for which `is_last` is true, a refusal, an interruption, or the last of ATTEMPTS failures in a
        row. Return None if nothing is left to request.
        """
        failures = 0
        busy_since: float | None = None
        while (wanted := self.upcoming()) is not None:
            if time.monotonic() >= self._ends_at:
                raise Busy(f"not finished within {self._seconds:g} s. Run the command again: it continues")
            try:
                outcome = ask(self._session, wanted, follow=True, say=self._say, ends_at=self._ends_at)
            except Busy:
                busy_since = busy_since or time.monotonic()
                if time.monotonic() - busy_since >= (self._seconds or TIMEOUT_SECONDS):
                    raise
                Retry(POLL_SECONDS, POLL_SECONDS).until(lambda: False)  # only a pause
                continue
            busy_since = None
            failures = 0 if outcome.exit_code is ExitCode.OK else failures + 1
            # A request that only reached its executor too late is tried again.
            refused = outcome.word == "refused" and outcome.code != Code.LATE
            if refused or outcome.interrupted or failures == ATTEMPTS or (not failures and is_last(outcome)):
                return outcome
            self._say(f"{outcome.word}: {outcome.text}")
        return None


def spread_replicas(session: Session, seconds: float | None, say: Say) -> OperationOutcome:
    """Request moves of replicas until they are spread evenly, and return the last outcome.

    A refusal, an interruption or ATTEMPTS failures in a row end it earlier.
    """
    outcome = OperationSeries(session, scaling.spreading, seconds, say).follow(
        lambda done: done.code != Code.UNFINISHED
    )
    assert outcome is not None, "there is always a request"
    return outcome


def retirement_refusals(session: Session, view: StoreView, leaving: frozenset[str]) -> list[str]:
    """Return the reasons against retiring these members that waiting would not remove. Raises BrokerUnavailable."""
    all_members = members.listed(view)
    if all_members and all_members <= leaving:
        return [NOBODY_STAYS]
    queues_by_node = classic_queues(session, view, leaving)
    refusals = [shown(classic_refusal(node, labels), SENTENCE_CHARACTERS) for node, labels in queues_by_node.items()]
    return (
        [*refusals, in_full(plugin_reason)] if (plugin_reason := plugin_refusal(session, view, leaving)) else refusals
    )


def drain_when_safe(session: Session, wanted: OperationRequest, seconds: float | None, say: Say) -> OperationOutcome:
    """Drain a member, retrying for `seconds` while that is refused or another operation is under way.

    Raises NotSafeInTime with the last reason.
    """
    watch = ProgressWatch(say)

    def drain() -> OperationOutcome:
        view = session.store.snapshot()
        watch.follow(announced_progress(view))
        refuse(guards.drain(view, wanted.subject) or guards.failing_logins(view, wanted.subject))
        outcome = ask(session, wanted, follow=True, say=say)
        if outcome.word == "refused":
            raise OperationRefused(f"refused: {outcome.text}")
        return outcome

    tell = changes(lambda reason: say(f"waiting until it is safe: {reason}"))
    retry = _polling(
        seconds, SAFE_MOMENT_SECONDS, watch, session.settings.policy.heartbeat_seconds, OperationRefused, Busy
    )
    try:
        return retry.call(drain, lambda error: tell(str(error)))
    except (OperationRefused, Busy) as error:
        reason = shown(str(error), SENTENCE_CHARACTERS)
        raise NotSafeInTime(f"not safe {limit_in_words(seconds, SAFE_MOMENT_SECONDS)}. {reason}") from error


def limit_in_words(seconds: float | None, idle_seconds: float) -> str:
    """Name the limit at which a wait has ended, as in "within 60 s"."""
    return f"within {idle_seconds:g} s of the last progress" if seconds is None else f"within {seconds:g} s"


def wait_for_members(
    session: Session, nodes: int | None, whole: bool, seconds: float | None, say: Say
) -> Status | None:
    """Wait until `nodes` members, by default all, are confirmed and the accounts exist, and return the status.

    With `whole`, also wait until all queues are fully replicated. Return None if the wait ends first.
    """
    wanted = nodes or session.settings.policy.size
    tell = changes(say)
    watch = ProgressWatch(say)
    status: Status

    def missing() -> str:
        nonlocal status
        status = read_status(session)
        watch.follow(status.progress)
        # During an adoption, members that have no supervisor yet hold replicas too.
        without_supervisor = len(status.unconverted) if whole and nodes is None else 0
        if len(status.proven) + without_supervisor < wanted:
            return tell(f"waiting for {wanted} confirmed and registered members: {_progress(status)}")
        if whole and status.not_whole:
            return tell(f"waiting for full replication: {status.not_whole}")
        is_majority = 2 * len(status.proven) > status.size  # a minority creates no accounts
        return tell("waiting for the accounts") if is_majority and _may_lack_accounts(session) else ""

    return None if _polling(seconds, MEMBERS_SECONDS, watch, POLL_SECONDS).until_gone(missing) else status


def _may_lack_accounts(session: Session) -> bool:
    """Tell whether the cluster may not have been provisioned yet.

    Any stamp counts as provisioned: during a change the members want different ones, but the earlier accounts still
    work.
    """
    try:
        announcements = session.store.snapshot().announcements.values()
    except StoreUnavailable:
        return True
    if is_pending(announcements):  # a cluster that is being adopted has its own accounts, and gets ours later
        return False
    return any(announcement.wanted for announcement in announcements) and not any(
        announcement.stamp for announcement in announcements
    )


def _progress(status: Status) -> str:
    """Name the confirmed members, and the state of each of the others."""
    if not status.redis_reachable:
        return "Redis does not answer"
    confirmed = " ".join(status.proven) or "none so far"
    others = [f"{member.node} {member.state or 'unknown'}" for member in status.members if not member.proven]
    return confirmed + (f"; {', '.join(others)}" if others else "")
