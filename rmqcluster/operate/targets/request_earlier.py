"""Sends requests to a container that runs rmqcluster 0.10 or earlier.

Those releases lack the common entry point in `requests.py`. They have a separate module and format for each kind of
request. This file translates, so that callers get answers of the same form as from a current release.
"""

import io
import json
from dataclasses import dataclass
from typing import Protocol

from rmqcluster.base.commands import BUILD_UP, from_member
from rmqcluster.base.process import programs
from rmqcluster.base.process.programs import Completed
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.broker.admin import purge
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError, ExitCode
from rmqcluster.operate import framing
from rmqcluster.operate.backup.brokers import BackupRequest
from rmqcluster.operate.backup.streams import SILENCE_SECONDS, Piped
from rmqcluster.operate.messages.files import LocalOperator
from rmqcluster.operate.messages.requests import MessageRequest, Operator
from rmqcluster.operate.migration.run import MigrationRequest
from rmqcluster.operate.targets import requests
from rmqcluster.operate.targets.requests import Answer, ContentsRequest, PurgeRequest, Request

# The module that handles each kind of request in those releases.
MODULES: dict[type[Request], str] = {
    BackupRequest: "rmqcluster.operate.backup.brokers",
    ContentsRequest: "rmqcluster.swarm.contents",
    MessageRequest: "rmqcluster.operate.messages.piped",
    MigrationRequest: "rmqcluster.operate.migration.requests",
    PurgeRequest: "rmqcluster.swarm.purge",
}
# Among those releases, only this series signs a migration's journal, so only it can name the source.
_SIGNS_JOURNAL = "0.10."


@dataclass(frozen=True, slots=True)
class ContainerRelease:
    """The release of rmqcluster that a container runs."""

    version: str
    modules: frozenset[str]  # the modules for handling requests that exist in it

    @property
    def is_earlier(self) -> bool:
        """Whether this is 0.10 or earlier, which has no `requests` module and ignores the operator's shell."""
        return requests.MODULE not in self.modules


class _Container(Protocol):
    """The part of `request_container.MemberContainer` that this module uses."""

    @property
    def release(self) -> ContainerRelease: ...

    def python(self, *arguments: str) -> Piped: ...


def ask(container: _Container, request: Request, operator: Operator) -> Answer:
    """Send the request in the container's own format, and return the answer in the current one.

    Raises ConfigurationError if the container's release cannot handle the request.
    """
    if MODULES.get(type(request)) not in container.release.modules:
        missing = "backups" if isinstance(request, BackupRequest) else "this command"
        raise ConfigurationError(f"the stack runs an rmqcluster without {missing}. Type:  {BUILD_UP}")
    if isinstance(request, BackupRequest):
        return _backup(container, request)
    if isinstance(request, ContentsRequest):
        return {"text": _script(container, ContentsRequest).out.strip("\n")}
    if isinstance(request, MigrationRequest):
        return _migration(container, request, operator)
    if isinstance(request, PurgeRequest):
        if request.queues or request.vhost is not None:
            raise ConfigurationError(f"the stack runs an rmqcluster that can only purge every queue. Type:  {BUILD_UP}")
        return _purge_plan(container) if request.only_plan else _purge(container)
    return _framed(container, request, operator)


def _checked(reply: Answer) -> Answer:
    """Return the reply, or raise the error that it reports.

    These releases do not know how the operator calls rmqcluster, so the commands in an error's text are completed here.
    """
    return framing.checked({**reply, "error": from_member(reply["error"])} if "error" in reply else reply)


def _framed(container: _Container, request: Request, operator: Operator) -> Answer:
    """Send a request to a module that exchanges frames (`framing.py`), and return its answer."""
    program = container.python("-m", MODULES[type(request)])
    return _checked(framing.exchange(program, framing.given_fields(request), operator))


def _backup(container: _Container, request: BackupRequest) -> Answer:
    """Send a backup request: its verb on the command line, and its argument as JSON on standard input."""
    program = container.python("-m", MODULES[BackupRequest], request.verb)
    try:
        reply = parse_json(program.output(json.dumps(request.argument).encode()))
    except ValueError as error:
        raise BrokerUnavailable("the answer from the stack's container broke off. Try again") from error
    except CommandFailed as error:
        raise BrokerUnavailable(str(error)) from error  # Callers would take CommandFailed for a refusal by RabbitMQ.
    return _checked(reply)


def _migration(container: _Container, request: MigrationRequest, operator: Operator) -> Answer:
    """Send a migration request, and pass the lines that it prints on to the operator.

    These releases send each line as if it were data for the operator's file, and end it with a progress report.
    """
    if request.verb == "source" and not container.release.version.startswith(_SIGNS_JOURNAL):
        raise ConfigurationError("the stack's rmqcluster signs no journal: name the source with --from")
    line = io.BytesIO()

    def pass_on(_messages: int) -> None:
        operator.note(printable(line.getvalue().decode(errors="replace")))
        line.seek(line.truncate(0))

    reply = _framed(container, request, LocalOperator(pass_on, line))
    return {**reply, "text": from_member(reply["text"])}


def _purge_plan(container: _Container) -> Answer:
    """Return the plan of a purge, built from the list of queues that a backup would read.

    In these releases only that request lists the queues as data, and it does not count their messages.
    """
    if MODULES[BackupRequest] not in container.release.modules:
        raise ConfigurationError(f"the stack runs an rmqcluster that cannot plan a purge. Type:  {BUILD_UP}")
    rows = _backup(container, BackupRequest("read"))["answer"]["queues"]
    return purge.summary([purge.planned(row) for row in rows])


def _purge(container: _Container) -> Answer:
    """Purge the queues. These releases print only text, so "queues" is None in the answer."""
    completed = _script(container, PurgeRequest)
    return {"queues": None, "is_complete": completed.code == ExitCode.OK, "text": completed.out.rstrip()}


def _script(container: _Container, kind: type[Request]) -> Completed:
    """Run the module for this kind of request as a script without input, and return its exit code and output.

    Raises BrokerUnavailable unless the script has succeeded, or has printed what it left undone.
    """
    program = container.python("-m", MODULES[kind])
    completed = programs.run(program.argv, SILENCE_SECONDS, env=program.environment)
    if completed.code == ExitCode.OK or (completed.code == ExitCode.DEGRADED and completed.out):
        return completed
    raise BrokerUnavailable(f"{program.name} failed (exit {completed.code}): {printable(completed.err.strip())}")
