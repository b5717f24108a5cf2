"""Applies a plan: observes, makes one move, and observes again, until nothing is left to do."""

import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from rmqcluster.base.commands import STATUS
from rmqcluster.base.retry import Retry, changes
from rmqcluster.cluster.core.logins import keeps_clients_out
from rmqcluster.cluster.core.operations import TOO_FEW_REPLICAS
from rmqcluster.deploy.rollout import logins, moves, planner, upgrade
from rmqcluster.deploy.rollout.background import repeating
from rmqcluster.deploy.rollout.login_probe import LoginProbe
from rmqcluster.deploy.rollout.model import DefinitionsPlan, Observed, Platform, RolloutPlan, Step, StepKind
from rmqcluster.deploy.rollout.moves import (
    Await,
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
from rmqcluster.deploy.rollout.text import definitions_text
from rmqcluster.errors import ExitCode, NotRunning, OperationRefused, PlatformUnavailable, RmqclusterError

WAIT_SECONDS = 600.0  # for one move; long enough for replicas with a backlog to catch up
COMMAND_SECONDS = 3600.0  # moving replicas copies their data
FAILING_SECONDS = 15.0
NOTE_SECONDS = 15.0
POLL_SECONDS = 1.0
EAGER_POLL_SECONDS = 0.1  # right after the definitions, when only one inspection is missing
DEPLOYMENTS_MAX = 3  # of one service in one run
NO_NOTE = ("--end-note",)


class NotReplicated(RmqclusterError):
    """The cluster did not become whole in time; nothing further was changed."""

    exit_code = ExitCode.DEGRADED


@dataclass(frozen=True, slots=True)
class Timer:
    sleep: Callable[[float], Any] = time.sleep
    monotonic: Callable[[], float] = time.monotonic


def request_restart(platform: Platform) -> None:
    """Order a restart of all members, unless one that was ordered earlier is unfinished."""
    found = platform.observe()
    if (intent := restart_intent(found)) is not found.intent:
        platform.remember(intent)


class Rollout:
    """One run of `command`, for a plan that the operator has seen and agreed to."""

    def __init__(
        self,
        platform: Platform,
        plan: RolloutPlan,
        command: str,
        say: Callable[[str], None],
        timer: Timer | None = None,
    ) -> None:
        self._platform, self._plan, self._command, self._say = platform, plan, command, say
        self._timer = timer or Timer()
        self._observer = Observer(platform, plan.definitions)
        self._logins = LoginProbe(platform)
        self._tell = changes(lambda words: say(f"  {words}"))
        self._done: list[NextMove] = []
        self._deployments = Counter[str]()
        self._begun: list[Step] = []
        self._note: tuple[str, ...] = NO_NOTE  # that of a run that was killed ends as well
        self._failing_since: dict[str, float] = {}
        self._is_finished = self._yes = False

    def run(self, *, yes: bool = False) -> None:
        """Raises NotRunning for a member that fails, NotReplicated at a deadline, and OperationRefused.

        `yes`: the operator has also agreed to steps that the plan did not foresee.
        """
        self._yes = yes
        waiting = Retry(WAIT_SECONDS, POLL_SECONDS, (), self._timer.sleep, self._timer.monotonic)
        eager = Retry(POLL_SECONDS, EAGER_POLL_SECONDS, (), self._timer.sleep, self._timer.monotonic)
        try:
            while not self._is_finished:
                has_just_defined = bool(self._done) and isinstance(self._done[-1], Define)
                if has_just_defined and not eager.until_gone(self._turn):
                    continue
                if why := waiting.until_gone(lambda: self._tell(self._turn())):
                    raise NotReplicated(
                        f"no progress for {WAIT_SECONDS:g} s: {why}. Nothing further was changed. "
                        f"See: {STATUS} and then type again: {self._command}"
                    )
        except (RmqclusterError, KeyboardInterrupt, SystemExit) as error:  # the last one for SIGTERM and SIGHUP
            if not isinstance(error, RmqclusterError):
                with suppress(OSError):  # the terminal may be gone
                    self._say(f"interrupted: the change is unfinished. To continue it, type: {self._command}")
            if self._note != NO_NOTE:
                self._observer.survey(*NO_NOTE)
            raise

    def _turn(self) -> str:
        """What is waited for; "" after progress."""
        try:
            found = self._observer.observe(*self._note)
            steps = planner.steps(found)
            if steps:
                self._begin(found, steps)
                found = self._logins.completed(found, steps[0])
                next_move = moves.next_move(found, steps[0], self._done)
                ends_restart = isinstance(next_move, Remember) and next_move.ends_restart
                if ends_restart and (why := self._logins.proxy_trouble(found, steps[0])):
                    return why
                return self._make(next_move)
            if self._note != NO_NOTE:  # while it stands, status calls differences expected
                self._note = NO_NOTE
                return ""
            move = moves.last_move(found)
            self._is_finished = move is None
            return self._make(move) if move else ""
        except PlatformUnavailable as error:  # Swarm's managers may be electing; the deadline still applies
            return str(error)

    def _begin(self, found: Observed, steps: tuple[Step, ...]) -> None:
        step = steps[0]
        # The plan that was agreed to may have been made while the cluster could not be asked.
        if step.kind in (StepKind.FLAGS, StepKind.RESTART, StepKind.ADD) and (refusals := upgrade.refusals(found)):
            raise OperationRefused(f"{refusals[0]}. Nothing further was changed")
        if not self._yes and step.consent not in (None, *(one.consent for one in self._plan.steps)):
            raise OperationRefused(
                f"the next step ({step.words}: {step.consent}) was not in the plan. Type again: {self._command}"
            )
        if step.kind is StepKind.DEFINE and found.definitions and found.definitions is not self._plan.definitions:
            self._plan = replace(self._plan, definitions=found.definitions)  # it was not known when the plan was shown
            self._say(definitions_text(found.definitions))
        last = self._begun[-1] if self._begun else None
        if last and set(step.names) <= set(last.names) and step.kind in (last.kind, StepKind.CATCH_UP):
            return
        self._begun.append(step)
        progress = f"step {len(self._begun)} of {len(self._begun) + len(steps) - 1}: {step.words}"
        self._say(progress)
        what = next(iter(self._plan.differences), "")
        self._note = ("--note", ": ".join(filter(None, (self._command, what, progress))))
        if step.kind in (StepKind.RESTART, StepKind.ADD):
            self._note += ("--node", found.deployment.seat(step.names[0]).node)

    def _make(self, move: NextMove) -> str:
        if isinstance(move, Failing):
            return self._bear(move)
        self._failing_since.clear()
        match move:
            case Await(why):
                return why
            case Remember(intent, words):
                self._platform.remember(intent)
                self._tell(words)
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
        if move in self._done:  # no progress, so the deadline keeps running
            return "the last action has not taken effect yet"
        self._done.append(move)
        return ""

    def _deploy(self, names: tuple[str, ...]) -> None:
        if again := [name for name in names if self._deployments[name] >= DEPLOYMENTS_MAX]:
            raise OperationRefused(f"{', '.join(again)} differs again after each deployment: is something undoing it?")
        self._platform.deploy(names)
        self._deployments.update(names)

    def _invoke(self, arguments: tuple[str, ...]) -> str:
        """Why it has to be tried again; "" if it is done."""
        with repeating(NOTE_SECONDS, lambda: self._observer.survey(*self._note)):
            said = self._platform.invoke(arguments, COMMAND_SECONDS)
        command, words = arguments[0], last_words(said)
        if command == "finalize":
            self._observer.forget_features()
        if said.code == ExitCode.OK:
            return ""
        if said.code == ExitCode.TRY_AGAIN:
            # Its own words count the seconds, and would be told anew at each attempt.
            operation = self._observer.survey(*self._note).operation
            return f"{command} has to wait: {f'busy: {operation}' if operation else words}"
        if command == "drain" and refusal_code(said) == TOO_FEW_REPLICAS:
            self._tell(f"not drained, and these queues pause until it is back: {words}")
            return ""
        if command == "retire" and (refusals := self._observer.retire_refusals(arguments[1:-1], unknown=False)):
            raise OperationRefused("\n".join([*refusals, f"Then type again: {self._command}"]))
        return f"{command}: {words}"

    def _define(self, arguments: tuple[str, ...]) -> str:
        """Why it has to be tried again; "" if it is done. Raises OperationRefused."""
        with repeating(NOTE_SECONDS, lambda: self._observer.survey(*self._note)):
            said = self._platform.define(arguments, lambda words: self._say(f"  {words}"))
        if said.code in (ExitCode.TRY_AGAIN, ExitCode.UNREACHABLE):
            return f"provision has to wait: {last_words(said)}"
        if said.code != ExitCode.OK:
            raise OperationRefused(
                f"the definitions are not applied: {last_words(said)}\nFix it, then type: {self._command}"
            )
        if "text" in document(said):
            self._tell(last_words(said))
        self._observer.definitions = DefinitionsPlan()
        return ""

    def _bear(self, failing: Failing) -> str:
        """Raises NotRunning once the failure is certain, or has lasted."""
        since = self._failing_since.setdefault(failing.name, self._timer.monotonic())
        if not failing.is_certain and self._timer.monotonic() - since < FAILING_SECONDS:
            return f"{failing.name}: {failing.why}"
        lines = [f"{failing.name} failed: {failing.why}"]
        lines.append(self._roll_back(failing) if failing.reversible else f"{failing.name} is left as it is.")
        raise NotRunning("\n".join([*lines, f"No further member was changed. Fix it, then type: {self._command}"]))

    def _roll_back(self, failing: Failing) -> str:
        name = failing.name
        reason, _, _ = failing.why.partition("\n")
        self._say(f"rolling {name} back: {reason}")
        self._platform.roll_back(name)

        def outcome() -> str:
            with suppress(PlatformUnavailable):
                found = self._observer.observe(*self._note)
                seat, intent = found.deployment.seat(name), found.deployment.intent
                member = found.survey.member(seat.node)
                is_new = not failing.supervisor or member.instance != failing.supervisor
                if seat.runs and member.ready and is_new and not logins.is_pending(member.logins):
                    underway = {other: one for other, one in intent.underway.items() if other != name}
                    self._platform.remember(replace(intent, underway=underway))
                    if keeps_clients_out(member.logins):
                        return f"{name} was rolled back, but clients still cannot log in to it. See: {STATUS}"
                    return f"{name} was rolled back, and serves again."
            return ""

        if words := Retry(WAIT_SECONDS, POLL_SECONDS, (), self._timer.sleep, self._timer.monotonic).until(outcome):
            return words
        return f"{name} was rolled back, but does not serve after {WAIT_SECONDS:g} s. See: {STATUS}"
