"""Reads `status`, `health` and `top` of a stack, and gives a result even if no container answers.

Each reading runs the command in a container that it finds anew, so `--watch` survives the restart of any member. A
*gap* is a note that warnings could not be checked. Importing this module needs Docker's SDK.
"""

from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import TypeVar

from rmqcluster.base.commands import PLAIN, UP, Advice, Here
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.cli.terminal import fitted
from rmqcluster.cluster.core.workload.report import Unchecked, WarningKind
from rmqcluster.cluster.status.checks import CHECK_SWARM
from rmqcluster.cluster.status.model import Status, Verdict
from rmqcluster.cluster.status.text import status_text
from rmqcluster.cluster.status.top import top_json
from rmqcluster.cluster.status.warnings import gap_json, gap_line
from rmqcluster.deploy.swarm.deploy import changed_services, report
from rmqcluster.deploy.swarm.deploy.health import health_report, member_options, unreachable_report
from rmqcluster.deploy.swarm.facts import EngineUnavailable, Missing
from rmqcluster.errors import ConfigurationError, ExitCode
from rmqcluster.operate.targets.stack import StackTarget

T = TypeVar("T")
Reading = tuple[int, list[str]]  # the exit code, and the paragraphs to print
VERDICT_CODES = frozenset(verdict.exit_code for verdict in Verdict)
TOP_CODES = frozenset({ExitCode.OK, ExitCode.UNREACHABLE})


class NotUnderstood(EngineUnavailable):
    """The container's release does not know the command, or one of its options."""


def status(target: StackTarget, fail_on_warning: bool = False) -> Reading:
    """Return the exit code and text of `status`, followed by where each service runs, which only a manager knows.

    If no container answers, the verdict is UNKNOWN. If Docker reports the stack as `Missing`, no services are listed.
    """
    try:
        code, text = _status_text(target, fail_on_warning)
    except EngineUnavailable as error:
        unknown = _unknown(target, error)
        code = int(unknown.exit_code)
        text = status_text(unknown, datetime.now(UTC).timestamp())
        if isinstance(error, Missing):
            return code, [fitted(text)]
    return code, [fitted(text), "", services(target)]


def status_document(target: StackTarget, fail_on_warning: bool = False) -> tuple[int, object]:
    """Return the exit code and document of `status --json`. If no container answers, the verdict is UNKNOWN."""
    try:
        code, document = _ask_for_status(_ask_for_json, target, fail_on_warning)
    except EngineUnavailable as error:
        unknown = _unknown(target, error)
        return int(unknown.exit_code), unknown.as_json()
    manual_changes = changed_services.read(target.inside.engine, target.stack)
    return manual_changes.exit_code(code, fail_on_warning), manual_changes.within(document)


def _status_text(target: StackTarget, fail_on_warning: bool) -> tuple[int, str]:
    """Return the exit code and text of a member's `status`, with a warning about services that were changed by hand."""
    code, text = _ask_for_status(_ask, target, fail_on_warning)
    manual_changes = changed_services.read(target.inside.engine, target.stack)
    return manual_changes.exit_code(code, fail_on_warning), manual_changes.after(text)


def services(target: StackTarget) -> str:
    """Return Swarm's list of the stack's services and where they run, or the reason why it cannot be read."""
    try:
        return report.services_text(target.inside.engine, target.stack)
    except EngineUnavailable as error:
        return f"Swarm's view is unreachable: {error}"


def health(target: StackTarget) -> Reading:
    """Return the exit code and text of the health report, or of a report that the stack cannot be reached."""
    try:
        code, text = health_report(target.inside, may_have_tasks(target))
    except EngineUnavailable as error:
        code, text = unreachable_report(error)
    return code, [text]


def health_document(target: StackTarget) -> tuple[int, object]:
    """Return the exit code and document of `health --json`. If no container answers, the verdict is UNKNOWN."""
    try:
        return _ask_for_json(target, "health", *member_options(target.inside, may_have_tasks(target)))
    except EngineUnavailable as error:
        document: dict[str, object] = {
            "verdict": Verdict.UNKNOWN,
            "rabbitmq": {},
            "redis": "unknown",
            "postgres": "unknown",
            "warnings": None,
            "tasks": None,
            "proxies": None,
            "reasons": [str(error)],
            "clients": None,
        }
        return int(Verdict.UNKNOWN.exit_code), document


def top(target: StackTarget) -> Reading:
    """Return the exit code and text of `top`, or of a line that says why there are no figures."""
    try:
        code, text = _ask(target, "top", codes=TOP_CODES)
    except EngineUnavailable as error:
        code = int(ExitCode.UNREACHABLE)
        text = gap_line(_gap(error))
    return code, [text]


def top_document(target: StackTarget) -> tuple[int, object]:
    """Return the exit code and document of `top --json`. If no container answers, the document says why."""
    try:
        return _ask_for_json(target, "top", codes=TOP_CODES)
    except EngineUnavailable as error:
        return int(ExitCode.UNREACHABLE), top_json(None, 0.0, PLAIN) | {"unchecked": [gap_json(_gap(error))]}


def _ask_for_status(ask: Callable[..., tuple[int, T]], target: StackTarget, fail_on_warning: bool) -> tuple[int, T]:
    """Run `status` in a container through `ask`, and tell it what Swarm knows of the services.

    A stack that is too old for any other command still shows its status, without what its release cannot be told.
    """
    arguments = ["status", *["--fail-on-warning"] * fail_on_warning]
    if options := member_options(target.inside, may_have_tasks(target)):
        with suppress(NotUnderstood):
            return ask(target, *arguments, *options)
    return ask(target, *arguments)


def may_have_tasks(target: StackTarget) -> bool:
    """Tell whether the stack may run schedulers and workers. Without its directory, that cannot be ruled out."""
    return target.project.has_tasks or not target.has_directory


def _gap(error: EngineUnavailable) -> Unchecked:
    """Return the note that no kind of warning could be checked, with this error as the reason."""
    return Unchecked(tuple(WarningKind), str(error))


def _ask(target: StackTarget, *arguments: str, codes: frozenset[int] = VERDICT_CODES) -> tuple[int, str]:
    """Run a command of rmqcluster in a container, and return its exit code and output.

    Raises EngineUnavailable if it prints nothing or its exit code is not in `codes`, as when its container stops. For a
    usage error, that is the subclass NotUnderstood. Raises ConfigurationError if the command rejects its settings.
    """
    answer = target.inside.rmqcluster(*arguments)
    if answer.code == ExitCode.CONFIGURATION:
        raise ConfigurationError(f"in {target.name}: {answer.err.strip()}")
    if not answer.out.strip() or answer.code not in codes:
        reason = printable(answer.err.strip() or answer.out.strip() or "it gave no reason", 300)
        error_class = NotUnderstood if answer.code == ExitCode.USAGE else EngineUnavailable
        raise error_class(f"`{arguments[0]}` ended with exit code {answer.code} in its container: {reason}")
    return answer.code, answer.out.rstrip()


def _ask_for_json(target: StackTarget, *arguments: str, codes: frozenset[int] = VERDICT_CODES) -> tuple[int, object]:
    """Run a command with `--json` as `_ask` does, and return its exit code and its parsed output."""
    code, text = _ask(target, *arguments, "--json", codes=codes)
    try:
        return code, parse_json(text)
    except ValueError as error:
        raise EngineUnavailable(f"`{arguments[0]} --json` printed no JSON in its container: {error}") from error


def _unknown(target: StackTarget, error: EngineUnavailable) -> Status:
    """Return a status with the verdict UNKNOWN, for a stack of which no member could be read."""
    is_missing = isinstance(error, Missing)
    return Status(
        verdict=Verdict.UNKNOWN,
        headline=f"UNKNOWN  no member of {target.name} could be read.",
        reasons=(str(error),),
        next=(),
        do=(Advice(UP, written_for=Here.shell) if is_missing else CHECK_SWARM,),
        cluster_id=None,
        size=target.project.size,
        epoch=None,
        master=None,
        paused=None,
        members=(),
        redis_reachable=None,
        redis_last_contact_seconds=None,
        lacking=str(error),
    )
