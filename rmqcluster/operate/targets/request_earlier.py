"""Asks a container of a release up to 0.10, which has a module and a format of its own for each kind of request."""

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

MODULES: dict[type[Request], str] = {
    BackupRequest: "rmqcluster.operate.backup.brokers",
    ContentsRequest: "rmqcluster.swarm.contents",
    MessageRequest: "rmqcluster.operate.messages.piped",
    MigrationRequest: "rmqcluster.operate.migration.requests",
    PurgeRequest: "rmqcluster.swarm.purge",
}
_SIGNS_JOURNAL = "0.10."  # the only one of these releases that can name a migration's source


@dataclass(frozen=True, slots=True)
class ContainerRelease:
    version: str
    modules: frozenset[str]  # of those that answer requests

    @property
    def is_earlier(self) -> bool:
        """Up to 0.10: it knows neither `requests` nor the operator's shell."""
        return requests.MODULE not in self.modules


class _Container(Protocol):
    @property
    def release(self) -> ContainerRelease: ...

    def python(self, *arguments: str) -> Piped: ...


def ask(container: _Container, request: Request, operator: Operator) -> Answer:
    """Raises ConfigurationError for what that release cannot do."""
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
        return _purge_plan(container) if request.only_plan else _purge(container)
    return _framed(container, request, operator)


def _checked(reply: Answer) -> Answer:
    """These releases are not told the operator's shell."""
    return framing.checked({**reply, "error": from_member(reply["error"])} if "error" in reply else reply)


def _framed(container: _Container, request: Request, operator: Operator) -> Answer:
    program = container.python("-m", MODULES[type(request)])
    return _checked(framing.exchange(program, framing.given_fields(request), operator))


def _backup(container: _Container, request: BackupRequest) -> Answer:
    program = container.python("-m", MODULES[BackupRequest], request.verb)
    try:
        reply = parse_json(program.output(json.dumps(request.argument).encode()))
    except ValueError as error:
        raise BrokerUnavailable("the answer from the stack's container broke off. Try again") from error
    except CommandFailed as error:
        raise BrokerUnavailable(str(error)) from error  # CommandFailed is for what RabbitMQ refuses
    return _checked(reply)


def _migration(container: _Container, request: MigrationRequest, operator: Operator) -> Answer:
    """It sends each line as a write, and then reports progress."""
    if request.verb == "source" and not container.release.version.startswith(_SIGNS_JOURNAL):
        raise ConfigurationError("the stack's rmqcluster signs no journal: name the source with --from")
    line = io.BytesIO()

    def pass_on(_messages: int) -> None:
        operator.note(printable(line.getvalue().decode(errors="replace")))
        line.seek(line.truncate(0))

    reply = _framed(container, request, LocalOperator(pass_on, line))
    return {**reply, "text": from_member(reply["text"])}


def _purge_plan(container: _Container) -> Answer:
    """Only a backup's request lists the queues as data, and it does not count their messages."""
    if MODULES[BackupRequest] not in container.release.modules:
        raise ConfigurationError(f"the stack runs an rmqcluster that cannot plan a purge. Type:  {BUILD_UP}")
    rows = _backup(container, BackupRequest("read"))["answer"]["queues"]
    return purge.summary([purge.planned(row) for row in rows])


def _purge(container: _Container) -> Answer:
    """It prints only text, so the queues are unknown."""
    done = _script(container, PurgeRequest)
    return {"queues": None, "is_complete": done.code == ExitCode.OK, "text": done.out.rstrip()}


def _script(container: _Container, kind: type[Request]) -> Completed:
    """Raises BrokerUnavailable, unless it has succeeded or has printed what it left undone."""
    program = container.python("-m", MODULES[kind])
    done = programs.run(program.argv, SILENCE_SECONDS, env=program.environment)
    if done.code == ExitCode.OK or (done.code == ExitCode.DEGRADED and done.out):
        return done
    raise BrokerUnavailable(f"{program.name} failed (exit {done.code}): {printable(done.err.strip())}")
