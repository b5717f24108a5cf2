"""Makes the moves of a rollout on its platform, and rolls back a member that has failed. `loop.py` says which move.

The *note* is a line about the rollout's progress, which `status` shows for a minute after it was last sent.
"""

from collections import Counter
from contextlib import suppress
from dataclasses import replace

from rmqcluster.base.commands import STATUS
from rmqcluster.base.retry import Retry, changes
from rmqcluster.base.text import Say
from rmqcluster.cluster.control.progress_watch import ProgressWatch
from rmqcluster.cluster.core.logins import accepts_logins, keeps_clients_out
from rmqcluster.cluster.core.operations import FEDERATION_AT_RISK, TOO_FEW_REPLICAS
from rmqcluster.deploy.rollout import logins
from rmqcluster.deploy.rollout.background import repeating
from rmqcluster.deploy.rollout.model import DefinitionsPlan, Observed, Platform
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
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.rollout.results import document, last_words, refusal_code
from rmqcluster.errors import ExitCode, NotRunning, OperationRefused, PlatformUnavailable

COMMAND_SECONDS = 3600.0  # the time limit of a command; it is run again if a copy has advanced meanwhile
FAILING_SECONDS = 15.0  # how long a member's failure has to last, unless it is certain
NOTE_SECONDS = 15.0  # how often the note is renewed while a command runs
DEPLOYMENTS_MAX = 3  # how often one run may deploy the same service
NO_NOTE = ("--end-note",)  # the option of `survey` that removes the note


class MoveExecutor:
    """Acts for one run of a rollout. `command` and `say` are as for `Rollout`, and `wait` is the model of each wait."""

    def __init__(self, platform: Platform, observer: Observer, command: str, say: Say, wait: Retry) -> None:
        self._platform = platform
        self._observer = observer
        self._command = command
        self._say = say
        self._wait = wait
        self._monotonic = wait.monotonic
        self._watch = self._new_watch()
        self._deployments = Counter[str]()  # how often each service was deployed
        self._failing_since: dict[str, float] = {}  # by member
        self.tell = changes(lambda text: say(f"  {text}"))  # prints a text unless it repeats the last one
        self.done: list[NextMove] = []  # the moves that have succeeded
        # The options of `survey` that set the note. At first they remove any that a killed run has left.
        self.note: tuple[str, ...] = NO_NOTE

    def _new_watch(self) -> ProgressWatch:
        return ProgressWatch(lambda line: self._say(f"  {line}"), self._monotonic)

    def begin_wait(self) -> Retry:
        """Begin a wait whose time starts again whenever a copy or a boot advances."""
        self._watch = self._new_watch()
        return replace(self._wait, has_advanced=self._watch.take_advance)

    def observe(self) -> Observed:
        """Observe the platform and the cluster, and show the progress of copies and boots."""
        observed = self._observer.observe(*self.note)
        self._watch.follow(observed.survey.progress)
        return observed

    def make(self, move: NextMove) -> str:
        """Make one move. Return what the rollout has to wait for, or "" after progress."""
        if isinstance(move, Failing):
            return self._handle_failure(move)
        self._failing_since.clear()
        match move:
            case Await(blocker):
                return blocker
            case Remember(intent, message):
                self._platform.remember(intent)
                self.tell(message)
                self.tell(move.caveat)
            case CopyAhead(name):
                with repeating(NOTE_SECONDS, lambda: self._observer.survey(*self.note)):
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
        if move in self.done:  # a repeated move is no progress, so the deadline keeps running
            return "the last action has not taken effect yet"
        self.done.append(move)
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
        with repeating(NOTE_SECONDS, lambda: self._watch.follow(self._observer.survey(*self.note).progress)):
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
            operation = self._observer.survey(*self.note).operation
            return f"{command} has to wait: {f'busy: {operation}' if operation else message}"
        if command == "drain" and refusal_code(result) == TOO_FEW_REPLICAS:
            self.tell(f"not drained, and these queues pause until it is back: {message}")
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
        with repeating(NOTE_SECONDS, lambda: self._observer.survey(*self.note)):
            result = self._platform.define(arguments, lambda progress: self._say(f"  {progress}"))
        if result.code in (ExitCode.TRY_AGAIN, ExitCode.UNREACHABLE):
            return f"provision has to wait: {last_words(result)}"
        if result.code != ExitCode.OK:
            raise OperationRefused(
                f"the definitions are not applied: {last_words(result)}\nFix it, then type: {self._command}"
            )
        if "text" in document(result):
            self.tell(last_words(result))
        self._observer.definitions = DefinitionsPlan()
        return ""

    def _handle_failure(self, failing: Failing) -> str:
        """Return a member's failure as a reason to wait, or end the rollout if it is certain or has lasted.

        In that case, roll the member back if that is safe, and raise NotRunning.
        """
        since = self._failing_since.setdefault(failing.name, self._monotonic())
        if not failing.is_certain and self._monotonic() - since < FAILING_SECONDS:
            reason, _, _ = failing.why.partition("\n")
            return f"{failing.name}: {reason}"
        lines = [f"{failing.name} failed: {failing.why}"]
        lines.append(self._roll_back(failing) if failing.reversible else f"{failing.name} is left as it is.")
        raise NotRunning("\n".join([*lines, f"No further member was changed. Fix it, then type: {self._command}"]))

    def _roll_back(self, failing: Failing) -> str:
        """Restart a failed member as it was before, and return a sentence on the outcome.

        It waits for the member to serve again, for as long as its boot advances.
        """
        name = failing.name
        reason, _, _ = failing.why.partition("\n")
        self._say(f"rolling {name} back: {reason}")
        self._platform.roll_back(name)

        def outcome() -> str:
            """Once the member is back, remove it from the intent and describe its state. Return "" until then."""
            with suppress(PlatformUnavailable):
                observed = self.observe()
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

        wait = self.begin_wait()
        if outcome_text := wait.until(outcome):
            return outcome_text
        return f"{name} was rolled back, but does not serve after {wait.seconds:g} s. See: {STATUS}"
