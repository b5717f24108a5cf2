"""`status`, `health` and `top` of a stack, also while no container answers. Importing it needs Docker's SDK.

Each reading finds a container again, so a watcher outlives the restart of any member.
"""

from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import TypeVar

from rmqcluster.base.commands import BUILD_UP, PLAIN, UP, Advice, Here, from_member
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.cli.terminal import fitted, say
from rmqcluster.cluster.core.workload.report import Unchecked, WarningKind
from rmqcluster.cluster.status.checks import CHECK_SWARM
from rmqcluster.cluster.status.model import Status, Verdict
from rmqcluster.cluster.status.text import status_text
from rmqcluster.cluster.status.top import top_json
from rmqcluster.cluster.status.warnings import gap_json, gap_line, warnings_json
from rmqcluster.deploy.swarm.deploy import changed_services, report
from rmqcluster.deploy.swarm.deploy.health import health_report, service_options, unreachable_report
from rmqcluster.deploy.swarm.facts import EngineUnavailable, Missing
from rmqcluster.errors import BrokerUnavailable, ConfigurationError, ExitCode
from rmqcluster.operate.targets.stack import StackTarget

T = TypeVar("T")
Reading = tuple[int, list[str]]  # the exit code, and the paragraphs to print
VERDICT_CODES = frozenset(verdict.exit_code for verdict in Verdict)
TOP_CODES = frozenset({ExitCode.OK, ExitCode.UNREACHABLE})


class NotUnderstood(EngineUnavailable):
    """The container's release does not know the command, or one of its options."""


def status(target: StackTarget, fail_on_warning: bool = False) -> Reading:
    """Followed by where each service runs, which only a manager knows."""
    try:
        code, text = _status_text(target, fail_on_warning)
    except EngineUnavailable as error:
        unknown = _unknown(target, error)
        code, text = int(unknown.exit_code), status_text(unknown, datetime.now(UTC).timestamp())
        if isinstance(error, Missing):
            return code, [fitted(text)]
    return code, [fitted(_for_this_shell(target, text)), "", services(target)]


def say_released_status(target: StackTarget, fail_on_warning: bool = False) -> int:
    """For `swarm status`. Raises EngineUnavailable where `status` has the verdict UNKNOWN."""
    say(f"{services(target)}\n")
    code, text = _status_text(target, fail_on_warning)
    say(fitted(_for_this_shell(target, text)))
    return code


def status_document(target: StackTarget, fail_on_warning: bool = False) -> tuple[int, object]:
    try:
        code, document = _ask_for_status(_ask_for_json, _json_with_gap, target, fail_on_warning)
    except EngineUnavailable as error:
        unknown = _unknown(target, error)
        return int(unknown.exit_code), unknown.as_json()
    if isinstance(document, dict) and isinstance(document.get("do"), list):
        document["do"] = [_for_this_shell(target, str(advice)) for advice in document["do"]]
    changed = changed_services.read(target.inside.engine, target.stack)
    return changed.exit_code(code, fail_on_warning), changed.within(document)


def _status_text(target: StackTarget, fail_on_warning: bool) -> tuple[int, str]:
    code, text = _ask_for_status(_ask, _text_with_gap, target, fail_on_warning)
    changed = changed_services.read(target.inside.engine, target.stack)
    return changed.exit_code(code, fail_on_warning), changed.after(text)


def services(target: StackTarget) -> str:
    try:
        return report.services_text(target.inside.engine, target.stack)
    except EngineUnavailable as error:
        return f"Swarm's view is unreachable: {error}"


def health(target: StackTarget) -> Reading:
    try:
        code, text = health_report(target.inside, _may_have_tasks(target))
    except EngineUnavailable as error:
        code, text = unreachable_report(error)
    return code, [text]


def health_document(target: StackTarget) -> tuple[int, object]:
    try:
        for options in options_for_member(target)[:1]:
            with suppress(NotUnderstood):
                return _ask_for_json(target, "health", *options)
        return _ask_for_json(target, "health")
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
        }
        return int(Verdict.UNKNOWN.exit_code), document


def top(target: StackTarget) -> Reading:
    try:
        code, text = _ask(target, "top", codes=TOP_CODES)
    except EngineUnavailable as error:
        code, text = int(ExitCode.UNREACHABLE), gap_line(_gap(error))
    return code, [text]


def top_document(target: StackTarget) -> tuple[int, object]:
    try:
        return _ask_for_json(target, "top", codes=TOP_CODES)
    except EngineUnavailable as error:
        return int(ExitCode.UNREACHABLE), top_json(None, 0.0, PLAIN) | {"unchecked": [gap_json(_gap(error))]}


def _ask_for_status(
    ask: Callable[..., tuple[int, T]],
    with_gap: Callable[[T, Unchecked], T],
    target: StackTarget,
    fail_on_warning: bool,
) -> tuple[int, T]:
    for options in options_for_member(target):
        with suppress(NotUnderstood):  # before 0.13, only the lines of the services show it
            return ask(target, "status", *options, *["--fail-on-warning"] * fail_on_warning, "--stack")
    if not fail_on_warning:
        return ask(target, "status", "--stack")
    try:
        return ask(target, "status", "--fail-on-warning", "--stack")
    except NotUnderstood as error:
        code, answer = ask(target, "status", "--stack")
        return max(code, int(ExitCode.DEGRADED)), with_gap(answer, _gap(error))


def options_for_member(target: StackTarget) -> list[list[str]]:
    return service_options(target.inside, _may_have_tasks(target))


def _may_have_tasks(target: StackTarget) -> bool:
    return target.project.has_tasks or not target.has_directory


def _text_with_gap(text: str, gap: Unchecked) -> str:
    return f"{text}\n\n{gap_line(gap)}"


def _json_with_gap(document: object, gap: Unchecked) -> object:
    fields = warnings_json(None, PLAIN) | {"unchecked": [gap_json(gap)]}
    return document | fields if isinstance(document, dict) else document


def _gap(error: EngineUnavailable) -> Unchecked:
    earlier = f"the stack runs an earlier release of rmqcluster. To update it: {BUILD_UP}"
    return Unchecked(tuple(WarningKind), earlier if isinstance(error, NotUnderstood) else str(error))


def _ask(target: StackTarget, *arguments: str, codes: frozenset[int] = VERDICT_CODES) -> tuple[int, str]:
    """Raises EngineUnavailable if the command gives no verdict, as when its container stops, and ConfigurationError."""
    answer = target.inside.rmqcluster(*arguments)
    if answer.code == ExitCode.CONFIGURATION:
        raise ConfigurationError(f"in {target.name}: {answer.err.strip()}")
    if not answer.out.strip() or answer.code not in codes:
        why = printable(answer.err.strip() or answer.out.strip() or "it gave no reason", 300)
        failure = NotUnderstood if answer.code == ExitCode.USAGE else EngineUnavailable
        raise failure(f"`{arguments[0]}` ended with exit code {answer.code} in its container: {why}")
    return answer.code, answer.out.rstrip()


def _for_this_shell(target: StackTarget, text: str) -> str:
    """An earlier release writes its advice without the option that chooses the stack."""
    rewritten = from_member(text)
    if rewritten == text:
        return text
    try:
        return rewritten if target.member().release.is_earlier else text
    except (BrokerUnavailable, EngineUnavailable):  # its container has just stopped
        return text


def _ask_for_json(target: StackTarget, *arguments: str, codes: frozenset[int] = VERDICT_CODES) -> tuple[int, object]:
    code, text = _ask(target, *arguments, "--json", codes=codes)
    try:
        return code, parse_json(text)
    except ValueError as error:
        raise EngineUnavailable(f"`{arguments[0]} --json` printed no JSON in its container: {error}") from error


def _unknown(target: StackTarget, error: EngineUnavailable) -> Status:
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
