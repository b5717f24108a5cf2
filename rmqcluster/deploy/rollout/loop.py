"""Carries out a rollout: observes the cluster, makes one move, and observes again, until nothing is left to do.

The steps are planned anew from each observation. The plan that the operator saw only limits what may be done without
asking again.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from rmqcluster.base.commands import STATUS
from rmqcluster.base.retry import Retry
from rmqcluster.deploy.rollout import definitions, moves, planner, publishing, transient, upgrade
from rmqcluster.deploy.rollout.executor import NO_NOTE, MoveExecutor
from rmqcluster.deploy.rollout.login_probe import LoginProbe
from rmqcluster.deploy.rollout.message_probe import with_messages, with_messages_through
from rmqcluster.deploy.rollout.model import Observed, Platform, RolloutPlan, Step, StepKind
from rmqcluster.deploy.rollout.moves import Await, Define, Deploy, NextMove, Remember
from rmqcluster.deploy.rollout.questions import Observer, restart_intent
from rmqcluster.deploy.rollout.survey import Survey
from rmqcluster.deploy.rollout.text import definitions_text
from rmqcluster.errors import ExitCode, OperationRefused, PlatformUnavailable, RmqclusterError

WAIT_SECONDS = 600.0  # how long one move may wait while no copy or boot advances
PASSING_SECONDS = 15.0  # how long to wait for what may pass by itself, such as an alarm or messages in transit
POLL_SECONDS = 1.0
EAGER_POLL_SECONDS = 0.1  # used right after the definitions were applied, when only a queue inspection is missing


class NotReplicated(RmqclusterError):
    """The rollout waited in vain, usually for the cluster to be fully replicated. Nothing further was changed."""

    exit_code = ExitCode.DEGRADED


@dataclass(frozen=True, slots=True)
class Timer:
    """The clock of a rollout, which tests replace."""

    sleep: Callable[[float], Any] = time.sleep
    monotonic: Callable[[], float] = time.monotonic


def request_restart(platform: Platform) -> None:
    """Record in the platform's intent that all members are to be restarted, unless such a restart is unfinished."""
    deployment = platform.observe()
    if (intent := restart_intent(deployment)) is not deployment.intent:
        platform.remember(intent)


class Rollout:
    """One run of a plan that the operator has seen and agreed to.

    `command` is what the operator has to type to continue after a failure or an interruption. `say` prints the
    progress. `while_waiting` is called once the first members are deployed, and after each turn without progress. It
    may end the run with an error.
    """

    def __init__(
        self,
        platform: Platform,
        plan: RolloutPlan,
        command: str,
        say: Callable[[str], None],
        timer: Timer | None = None,
        while_waiting: Callable[[], None] = lambda: None,
    ) -> None:
        self._platform = platform
        self._plan = plan
        self._command = command
        self._say = say
        self._timer = timer or Timer()
        self._while_waiting = while_waiting
        self._observer = Observer(platform, plan.definitions)
        self._logins = LoginProbe(platform)
        wait = Retry(WAIT_SECONDS, POLL_SECONDS, (), self._timer.sleep, self._timer.monotonic)
        self._executor = MoveExecutor(platform, self._observer, command, say, wait)
        self._tell = self._executor.tell
        self._begun: list[Step] = []  # the steps that were announced
        self._waiting_since: dict[str, float] = {}  # by what is waited for, until the next move succeeds
        self._is_finished = self._yes = False

    def run(self, *, yes: bool = False) -> RolloutPlan:
        """Make moves until no step is left and the cluster is healthy, or has trouble that is none of their doing.

        `yes` means that the operator has also agreed to steps that the plan did not foresee. Returns the plan, with the
        comparison of the definitions if that had to wait until now.

        Raises NotRunning if a member fails, NotReplicated if there is no progress for `WAIT_SECONDS`, and
        OperationRefused if a step may not be taken.
        """
        self._yes = yes
        eager_polling = Retry(POLL_SECONDS, EAGER_POLL_SECONDS, (), self._timer.sleep, self._timer.monotonic)
        try:
            while not self._is_finished:
                has_just_defined = bool(self._executor.done) and isinstance(self._executor.done[-1], Define)
                if has_just_defined and not eager_polling.until_gone(self._turn):
                    continue
                if blocker := self._executor.begin_wait().until_gone(
                    lambda: self._tell(self._turn()), lambda _: self._while_waiting()
                ):
                    raise NotReplicated(
                        f"no progress for {WAIT_SECONDS:g} s: {blocker}. Nothing further was changed. "
                        f"See: {STATUS} and then type again: {self._command}"
                    )
        except (RmqclusterError, KeyboardInterrupt, SystemExit) as error:  # SIGTERM and SIGHUP raise SystemExit
            if not isinstance(error, RmqclusterError):
                with suppress(OSError):  # the terminal may be gone
                    self._say(f"interrupted: the change is unfinished. To continue it, type: {self._command}")
            if self._executor.note != NO_NOTE:
                self._observer.survey(*NO_NOTE)
            raise
        return self._plan if self._has_compared() else replace(self._plan, definitions=self._observer.definitions)

    def _has_compared(self) -> bool:
        return self._plan.definitions is not None and not self._plan.definitions.failure

    def _make(self, move: NextMove) -> str:
        """Make one move. Return what the rollout has to wait for, or "" after progress."""
        blocker = self._executor.make(move)
        if not blocker:
            self._waiting_since.clear()
        return blocker

    def _turn(self) -> str:
        """Observe once, and make the next move. Return what the rollout has to wait for, or "" after progress."""
        try:
            observed = self._executor.observe()
            steps = planner.steps(observed)
            if steps:
                self._begin(observed, steps)
                observed = self._logins.completed(observed, steps[0])
                observed = with_messages(self._platform, observed, steps[0])
                next_move = moves.next_move(observed, steps[0], self._executor.done)
                ends_restart = isinstance(next_move, Remember) and next_move.ends_restart
                if ends_restart and (proxy_trouble := self._logins.proxy_trouble(observed, steps[0])):
                    return proxy_trouble
                if isinstance(next_move, Define) and (delay := self._check_discards(observed)):
                    return delay
                if delay := self._check_transient(observed, steps[0], next_move):
                    return delay
                blocker = self._make(next_move)
                if isinstance(next_move, Deploy) and not any(seat.deployed for seat in observed.deployment.seats):
                    self._while_waiting()
                return blocker
            # Remove the note before the final check of health: while it is there, `status` treats differences
            # between the members as expected.
            if self._executor.note != NO_NOTE:
                self._executor.note = NO_NOTE
                return ""
            last_move = self._last_move(observed) or self._test_started(observed)
            if last_move is None and observed.definitions and observed.definitions.failure:
                return self._observer.compare_again(observed)
            self._is_finished = last_move is None
            if self._is_finished:
                self._tell_caveats(observed.survey)
            return self._make(last_move) if last_move else ""
        except PlatformUnavailable as error:  # Swarm's managers may be electing; the deadline still applies
            return str(error)

    def _tell_caveats(self, survey: Survey) -> None:
        """Print what clients may notice although the cluster counts as healthy."""
        for caveat in filter(None, (survey.doubt, survey.full_queues, survey.no_type_choice)):
            self._tell(f"{caveat.removesuffix('.')}. See: {STATUS}")

    def _last_move(self, observed: Observed) -> NextMove | None:
        """Return the next move when no step is left. Trouble that this run has not caused gets only a short wait."""
        move = moves.last_move(observed)
        has_only_defined = {step.kind for step in self._begun} == {StepKind.DEFINE}
        is_foreign = has_only_defined or moves.is_held_by_alarm(observed)
        if isinstance(move, Await) and is_foreign and self._has_waited_for("health"):
            return moves.clear_intent(observed)
        return move

    def _has_waited_for(self, subject: str) -> bool:
        """Tell whether `PASSING_SECONDS` have gone by since this was first asked about `subject`."""
        now = self._timer.monotonic()
        return now - self._waiting_since.setdefault(subject, now) >= PASSING_SECONDS

    def _check_transient(self, observed: Observed, step: Step, move: NextMove) -> str:
        """Before members go out of service, make sure that only the named queues lose messages. Return why to wait.

        A member that does not answer is waited for like any other trouble. Consumers get a short time to empty other
        queues. Then it raises OperationRefused, unless `--yes` was given.
        """
        seats = transient.stopped_by(observed, [step])
        drains = [moves.drain(seat) for seat in seats]
        has_drained = any(drain in self._executor.done for drain in drains)
        # A refusal after the drain would leave the member out of service.
        begins_stop = move in drains or (isinstance(move, Deploy) and not has_drained)
        if self._yes or not begins_stop:
            return ""
        losses = transient.needing_consent(observed, self._observer.transient_losses(seats))
        unforeseen = transient.unforeseen(self._plan.transient, losses)
        still_drained = transient.still_drained(observed, seats)
        if silent := ", ".join(loss.member for loss in unforeseen if loss.messages is None):
            self._waiting_since.pop("consumers", None)
            return ". ".join([f"{silent} does not answer, so its transient messages cannot be counted", *still_drained])
        if unforeseen and self._has_waited_for("consumers"):
            lines = [
                f"{', '.join(step.names)}: not restarted, as this was not in the plan.",
                *transient.lines(unforeseen),
                *still_drained,
            ]
            raise OperationRefused("\n".join([*lines, f"Type again, and agree or add --yes: {self._command}"]))
        return f"{', '.join(step.names)}: transient messages are waiting for their consumers" if unforeseen else ""

    def _check_discards(self, observed: Observed) -> str:
        """Make sure that only the queues that were named lose messages. Return why that has to wait, or "".

        Others may have filled since the operator agreed. Raises OperationRefused if so, unless `--yes` was given.
        """
        if self._yes or not (observed.definitions and observed.definitions.discards):
            return ""
        unforeseen = self._observer.unforeseen_discards(observed)
        if unforeseen:
            lines = [
                "the definitions are not applied: this was not in the plan.",
                *definitions.discard_lines(unforeseen),
            ]
            raise OperationRefused("\n".join([*lines, f"Type again: {self._command}"]))
        return "the definitions cannot be compared yet" if unforeseen is None else ""

    def _test_started(self, observed: Observed) -> NextMove | None:
        """Send a message through each member that this run has started. Return None if the rollout may end.

        A run without steps may follow one that has failed this test. It tries one member, and only reports the result.
        """
        started = {name for step in self._begun if step.kind is StepKind.DEPLOY for name in step.names}
        tested = started if self._begun else {seat.name for seat in observed.deployment.seats[:1]}
        observed = with_messages_through(self._platform, observed, tested)
        if started and (obstacle := moves.after_first_messages(observed)):
            return obstacle
        for line in publishing.results(observed):
            self._tell(line)
        return None

    def _begin(self, observed: Observed, steps: tuple[Step, ...]) -> None:
        """Check that the first of `steps` may be taken. If it is a new step, print it and make it the note.

        Raises OperationRefused if the upgrade is refused, or the step needs a consent that was not given.
        """
        step = steps[0]
        # Check the upgrade again, because the agreed plan may have been made while the cluster did not answer.
        if step.kind in (StepKind.FLAGS, StepKind.RESTART, StepKind.ADD) and (refusals := upgrade.refusals(observed)):
            raise OperationRefused(f"{refusals[0]}. Nothing further was changed")
        if step.kind is StepKind.DEFINE and observed.definitions and observed.definitions is not self._plan.definitions:
            # The definitions had not been compared when the plan was shown, so show them now.
            self._plan = replace(self._plan, definitions=observed.definitions)
            self._say(definitions_text(observed.definitions))
        if not self._yes and step.consent not in (None, *(planned.consent for planned in self._plan.steps)):
            raise OperationRefused(
                f"the next step ({step.words}: {step.consent}) was not in the plan. Type again: {self._command}"
            )
        last_step = self._begun[-1] if self._begun else None
        if last_step and set(step.names) <= set(last_step.names) and step.kind in (last_step.kind, StepKind.CATCH_UP):
            return  # this only continues the step that was announced last
        self._begun.append(step)
        progress = f"step {len(self._begun)} of {len(self._begun) + len(steps) - 1}: {step.words}"
        self._say(progress)
        first_difference = next(iter(self._plan.differences), "")
        self._executor.note = ("--note", ": ".join(filter(None, (self._command, first_difference, progress))))
        if step.kind in (StepKind.RESTART, StepKind.ADD):
            self._executor.note += ("--node", observed.deployment.seat(step.names[0]).node)
