"""Carries out a rollout: observes the cluster, makes one move, and observes again, until nothing is left to do.

The steps are planned anew from each observation. The plan that the operator saw only limits what may be done without
asking again. The *note* is a line about the rollout's progress, which `status` shows for a minute after it was last
sent.
"""

import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from rmqcluster.base.commands import STATUS
from rmqcluster.base.retry import Retry, changes
from rmqcluster.cluster.control.progress_watch import ProgressWatch
from rmqcluster.cluster.core.logins import accepts_logins, keeps_clients_out
from rmqcluster.cluster.core.operations import FEDERATION_AT_RISK, TOO_FEW_REPLICAS
from rmqcluster.deploy.rollout import definitions, logins, moves, planner, publishing, transient, upgrade
from rmqcluster.deploy.rollout.background import repeating
from rmqcluster.deploy.rollout.login_probe import LoginProbe
from rmqcluster.deploy.rollout.message_probe import with_messages, with_messages_through
from rmqcluster.deploy.rollout.model import DefinitionsPlan, Observed, Platform, RolloutPlan, Step, StepKind
from rmqcluster.deploy.rollout.moves import (
    Await,
    CopyAhead,
    Define,
    Deploy,
    Failing,
    Install,
    Invoke,
    NextMove,
    Remember,
    Undeploy,
)
from rmqcluster.deploy.rollout.questions import Observer, restart_intent
from rmqcluster.deploy.rollout.results import document, last_words, refusal_code
from rmqcluster.deploy.rollout.survey import Survey
from rmqcluster.deploy.rollout.text import definitions_text
from rmqcluster.errors import ExitCode, NotRunning, OperationRefused, PlatformUnavailable, RmqclusterError

WAIT_SECONDS = 600.0  # how long one move may wait while no copy or boot advances
COMMAND_SECONDS = 3600.0  # the time limit of a command; it is run again if a copy has advanced meanwhile
FAILING_SECONDS = 15.0  # how long a member's failure has to last, unless it is certain
PASSING_SECONDS = 15.0  # how long to wait for what may pass by itself, such as an alarm or messages in transit
NOTE_SECONDS = 15.0  # how often the note is renewed while a command runs
POLL_SECONDS = 1.0
EAGER_POLL_SECONDS = 0.1  # used right after the definitions were applied, when only a queue inspection is missing
DEPLOYMENTS_MAX = 3  # how often one run may deploy the same service
NO_NOTE = ("--end-note",)  # the option of `survey` that removes the note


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
        self._tell = changes(lambda text: say(f"  {text}"))  # prints a text unless it repeats the last one
        self._watch = self._new_watch()
        self._done: list[NextMove] = []  # the moves that have succeeded
        self._deployments = Counter[str]()  # how often each service was deployed
        self._begun: list[Step] = []  # the steps that were announced
        # The options of `survey` that set the note. At first they remove any that a killed run has left.
        self._note: tuple[str, ...] = NO_NOTE
        self._failing_since: dict[str, float] = {}  # by member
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
                has_just_defined = bool(self._done) and isinstance(self._done[-1], Define)
                if has_just_defined and not eager_polling.until_gone(self._turn):
                    continue
                if blocker := self._begin_wait().until_gone(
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
            if self._note != NO_NOTE:
                self._observer.survey(*NO_NOTE)
            raise
        return self._plan if self._has_compared() else replace(self._plan, definitions=self._observer.definitions)

    def _has_compared(self) -> bool:
        return self._plan.definitions is not None and not self._plan.definitions.failure

    def _new_watch(self) -> ProgressWatch:
        return ProgressWatch(lambda line: self._say(f"  {line}"), self._timer.monotonic)

    def _begin_wait(self) -> Retry:
        """Begin a wait that ends once no copy or boot has advanced for `WAIT_SECONDS`."""
        self._watch = self._new_watch()
        return Retry(WAIT_SECONDS, POLL_SECONDS, (), self._timer.sleep, self._timer.monotonic, self._watch.take_advance)

    def _observe(self) -> Observed:
        """Observe the platform and the cluster, and show the progress of copies and boots."""
        observed = self._observer.observe(*self._note)
        self._watch.follow(observed.survey.progress)
        return observed

    def _turn(self) -> str:
        """Observe once, and make the next move. Return what the rollout has to wait for, or "" after progress."""
        try:
            observed = self._observe()
            steps = planner.steps(observed)
            if steps:
                self._begin(observed, steps)
                observed = self._logins.completed(observed, steps[0])
                observed = with_messages(self._platform, observed, steps[0])
                next_move = moves.next_move(observed, steps[0], self._done)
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
            if self._note != NO_NOTE:
                self._note = NO_NOTE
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

        Consumers get a short time to empty any others. Then it raises OperationRefused, unless `--yes` was given.
        """
        seats = transient.stopped_by(observed, [step])
        drains = [moves.drain(seat) for seat in seats]
        # A refusal after the drain would leave the member out of service.
        begins_stop = move in drains or (isinstance(move, Deploy) and not any(drain in self._done for drain in drains))
        if self._yes or not begins_stop:
            return ""
        losses = transient.needing_consent(observed, self._observer.transient_losses(seats))
        unforeseen = transient.unforeseen(self._plan.transient, losses)
        if unforeseen and self._has_waited_for("consumers"):
            lines = [
                f"{', '.join(step.names)}: not restarted, as this was not in the plan.",
                *transient.lines(unforeseen),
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
        self._note = ("--note", ": ".join(filter(None, (self._command, first_difference, progress))))
        if step.kind in (StepKind.RESTART, StepKind.ADD):
            self._note += ("--node", observed.deployment.seat(step.names[0]).node)

    def _make(self, move: NextMove) -> str:
        """Make one move. Return what the rollout has to wait for, or "" after progress."""
        if isinstance(move, Failing):
            return self._handle_failure(move)
        self._failing_since.clear()
        match move:
            case Await(blocker):
                return blocker
            case Remember(intent, message):
                self._platform.remember(intent)
                self._tell(message)
                self._tell(move.caveat)
            case CopyAhead(name):
                with repeating(NOTE_SECONDS, lambda: self._observer.survey(*self._note)):
                    self._platform.copy_ahead(name, lambda progress: self._say(f"  {name}: {progress}"))
            case Deploy(names):
                self._deploy(names)
            case Undeploy(names):
                self._platform.remove(names)
            case Install(credential):
                self._platform.install(credential)
                return ""
            case Define(arguments) if refusal := self._define(arguments):
                return refusal
            case Invoke(arguments) if refusal := self._invoke(arguments):
                return refusal
        if move in self._done:  # a repeated move is no progress, so the deadline keeps running
            return "the last action has not taken effect yet"
        self._done.append(move)
        self._waiting_since.clear()
        return ""

    def _deploy(self, names: tuple[str, ...]) -> None:
        """Deploy these services. Raises OperationRefused if one of them was already deployed too often in this run."""
        if deployed_too_often := [name for name in names if self._deployments[name] >= DEPLOYMENTS_MAX]:
            raise OperationRefused(
                f"{', '.join(deployed_too_often)} differs again after each deployment: is something undoing it?"
            )
        self._platform.deploy(names)
        self._deployments.update(names)

    def _invoke(self, arguments: tuple[str, ...]) -> str:
        """Run a command in the cluster. Return why it has to be tried again, or "" if the rollout can go on.

        It also goes on if `drain` refuses because queues have too few replicas: the member is then restarted undrained.
        Raises OperationRefused if `drain` or `retire` fails for a reason that waiting does not cure.
        """
        with repeating(NOTE_SECONDS, lambda: self._watch.follow(self._observer.survey(*self._note).progress)):
            result = self._platform.invoke(arguments, COMMAND_SECONDS)
        command = arguments[0]
        message = last_words(result)
        if command == "finalize":
            self._observer.forget_features()
        if result.code == ExitCode.OK:
            return ""
        if result.code == ExitCode.TRY_AGAIN:
            # Name the running operation if there is one. The command's own message includes a number of seconds,
            # so it would be printed anew at each attempt.
            operation = self._observer.survey(*self._note).operation
            return f"{command} has to wait: {f'busy: {operation}' if operation else message}"
        if command == "drain" and refusal_code(result) == TOO_FEW_REPLICAS:
            self._tell(f"not drained, and these queues pause until it is back: {message}")
            return ""
        if refusal_code(result) == FEDERATION_AT_RISK:
            raise OperationRefused(f"{message}\nThen type again: {self._command}")
        if command == "retire" and (refusals := self._observer.retire_refusals(arguments[1:-1], unknown=False)):
            raise OperationRefused("\n".join([*refusals, f"Then type again: {self._command}"]))
        return f"{command}: {message}"

    def _define(self, arguments: tuple[str, ...]) -> str:
        """Apply the definitions. Return why that has to be tried again, or "" if it is done.

        Raises OperationRefused if it fails for any other reason than a busy or unreachable cluster.
        """
        with repeating(NOTE_SECONDS, lambda: self._observer.survey(*self._note)):
            result = self._platform.define(arguments, lambda progress: self._say(f"  {progress}"))
        if result.code in (ExitCode.TRY_AGAIN, ExitCode.UNREACHABLE):
            return f"provision has to wait: {last_words(result)}"
        if result.code != ExitCode.OK:
            raise OperationRefused(
                f"the definitions are not applied: {last_words(result)}\nFix it, then type: {self._command}"
            )
        if "text" in document(result):
            self._tell(last_words(result))
        self._observer.definitions = DefinitionsPlan()
        return ""

    def _handle_failure(self, failing: Failing) -> str:
        """Return a member's failure as a reason to wait, or end the rollout if it is certain or has lasted.

        In that case, roll the member back if that is safe, and raise NotRunning.
        """
        since = self._failing_since.setdefault(failing.name, self._timer.monotonic())
        if not failing.is_certain and self._timer.monotonic() - since < FAILING_SECONDS:
            reason, _, _ = failing.why.partition("\n")
            return f"{failing.name}: {reason}"
        lines = [f"{failing.name} failed: {failing.why}"]
        lines.append(self._roll_back(failing) if failing.reversible else f"{failing.name} is left as it is.")
        raise NotRunning("\n".join([*lines, f"No further member was changed. Fix it, then type: {self._command}"]))

    def _roll_back(self, failing: Failing) -> str:
        """Restart a failed member as it was before, and return a sentence on the outcome.

        It waits for the member to serve again, until its boot has not advanced for `WAIT_SECONDS`.
        """
        name = failing.name
        reason, _, _ = failing.why.partition("\n")
        self._say(f"rolling {name} back: {reason}")
        self._platform.roll_back(name)

        def outcome() -> str:
            """Once the member is back, remove it from the intent and describe its state. Return "" until then."""
            with suppress(PlatformUnavailable):
                observed = self._observe()
                seat = observed.deployment.seat(name)
                intent = observed.deployment.intent
                member = observed.survey.member(seat.node)
                has_new_supervisor = not failing.supervisor or member.instance != failing.supervisor
                if seat.runs and member.ready and has_new_supervisor and not logins.is_pending(member.logins):
                    underway = {other: record for other, record in intent.underway.items() if other != name}
                    self._platform.remember(replace(intent, underway=underway))
                    if keeps_clients_out(member.logins):
                        return f"{name} was rolled back, but clients still cannot log in to it. See: {STATUS}"
                    if member.logins is not None and not accepts_logins(member.logins):
                        return f"{name} was rolled back, and runs again. No login is confirmed on it."
                    return f"{name} was rolled back, and serves again. {observed.survey.doubt}".rstrip()
            return ""

        if outcome_text := self._begin_wait().until(outcome):
            return outcome_text
        return f"{name} was rolled back, but does not serve after {WAIT_SECONDS:g} s. See: {STATUS}"
