"""The requests that a command can send, their handlers, and the program that serves them on another host.

A request is the part of a command that needs the cluster's network, or the files of one of its hosts. For the demo and
for plain hosts, it is handled in the command's own process. `deploy/remote.py` says how it gets anywhere else. Other
releases run this module by its name, so the name has to stay.
"""

import atexit
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, fields
from functools import partial
from typing import Any

from rmqcluster import __version__
from rmqcluster.access.broker_choice import administrator, evaluator, members_cookie
from rmqcluster.access.operator_side import Operator
from rmqcluster.access.session import Session
from rmqcluster.backups.reading import brokers
from rmqcluster.backups.reading.brokers import BackupRequest
from rmqcluster.backups.replay import requests as replay_requests
from rmqcluster.backups.replay.requests import ReplayLogRequest
from rmqcluster.backups.restoring import message_requests
from rmqcluster.backups.restoring.message_requests import BackupMessagesRequest
from rmqcluster.backups.restoring.rehearsing import RehearsalRequest
from rmqcluster.base.commands import BUILD_UP, Here, Shell
from rmqcluster.base.config.container_setup import is_in_image
from rmqcluster.base.hosting import Hosting
from rmqcluster.base.process.streams import Piped
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import Say, printable
from rmqcluster.broker.admin import purge
from rmqcluster.broker.admin.discards import QueueCounter
from rmqcluster.broker.definitions import live
from rmqcluster.broker.http import ManagementClient
from rmqcluster.broker.node.evaluation import IdleEvaluators
from rmqcluster.cluster.core.hosts import are_on_several_hosts
from rmqcluster.deploy import remote
from rmqcluster.deploy.relocation import handover
from rmqcluster.deploy.relocation.transfer import MoveRequest
from rmqcluster.deploy.swarm import draining_tasks
from rmqcluster.deploy.swarm.draining_tasks import DrainingTasksRequest
from rmqcluster.errors import BrokerUnavailable, ConfigurationError, RmqclusterError
from rmqcluster.operate import command_reports, contents, framing, purge_point
from rmqcluster.operate.command_reports import CommandReport
from rmqcluster.operate.messages import consumed
from rmqcluster.operate.messages import requests as messages
from rmqcluster.operate.messages.consumed import ConsumedRequest
from rmqcluster.operate.messages.files import LocalOperator
from rmqcluster.operate.messages.requests import MessageRequest
from rmqcluster.operate.migration import requests as migration
from rmqcluster.operate.migration.run import MigrationRequest
from rmqcluster.operate.purge_point import PurgePointRequest

NO_OPERATOR = LocalOperator(lambda _: None)  # for a request that has no file and reports no progress
Answer = dict[str, Any]
_IDLE = IdleEvaluators[framing.Conversation]()
atexit.register(_IDLE.close)


@dataclass(frozen=True, slots=True)
class PurgeRequest:
    """A request to purge the queues, or only to plan that. The answer is that of `purge.summary`."""

    only_plan: bool = False
    queues: Sequence[str] = ()  # their names; none for all
    vhost: str | None = None  # None for every virtual host


@dataclass(frozen=True, slots=True)
class ContentsRequest:
    """A request to list the queues and the permissions. The answer has them as tables, under the key "text"."""


Request = (
    BackupRequest
    | BackupMessagesRequest
    | CommandReport
    | ConsumedRequest
    | ContentsRequest
    | MessageRequest
    | MigrationRequest
    | PurgePointRequest
    | PurgeRequest
    | RehearsalRequest
    | ReplayLogRequest
)


def _backup(session: Session, request: BackupRequest, _operator: Operator) -> Answer:
    return {"answer": brokers.answer(session, request.verb, request.argument)}


def _contents(session: Session, _request: ContentsRequest, _operator: Operator) -> Answer:
    return {"text": contents.tables(administrator(session))}


def _draining_tasks(_session: Session, _request: DrainingTasksRequest, _operator: Operator) -> Answer:
    return {"tasks": draining_tasks.find()}


def _migration(session: Session, request: MigrationRequest, operator: Operator) -> Answer:
    def say(line: str) -> None:
        operator.note(line)
        operator.progress(0)  # This raises if the operator's command has ended, so that no further step begins.

    return migration.answer(session, request, say)


def _move(_session: Session, request: MoveRequest, operator: Operator) -> Answer:
    return handover.answer(request, operator.note)


def _purge(session: Session, request: PurgeRequest, operator: Operator) -> Answer:
    admin = administrator(session)

    def plan() -> list[purge.Entry]:
        return purge.counted(purge.plan(admin, request.queues, request.vhost), _counter(session, admin), operator.note)

    if request.only_plan:
        return purge.summary(plan())
    entries = []
    try:
        for entry in purge.purge(admin, plan()):
            entries.append(entry)
            operator.progress(0)  # In a stack, this raises after a Ctrl-C, which spares the remaining queues.
    except BrokerUnavailable as error:
        raise BrokerUnavailable(f"nothing was purged, or not all: {error}. Run it again") from error
    return purge.summary(entries)


def _counter(session: Session, admin: ManagementClient) -> QueueCounter:
    """Return a counter that asks through the broker of `admin`, which has just answered."""

    def evaluate(expression: str) -> Any:
        node = next(node for node, address in session.brokers.items() if address == admin.address)
        return evaluator(session, members_cookie(session), repeatable=True)(node, expression, live.SECONDS)

    return QueueCounter(evaluate)


def _purge_point(session: Session, request: PurgePointRequest, operator: Operator) -> Answer:
    admin = administrator(session)
    entries = purge.plan(admin, request.queues, request.vhost)
    is_spread = partial(_is_spread, session)
    return purge_point.protect(
        admin, entries, operator.progress, only_plan=request.only_plan, is_spread=is_spread, say=operator.note
    )


def _is_spread(session: Session) -> bool:
    """Tell whether the members are known to be on several hosts. A purge does not need Redis."""
    try:
        return are_on_several_hosts(said.host for said in session.store.snapshot().announcements.values())
    except RmqclusterError:
        return False


def _rehearsal(session: Session, request: RehearsalRequest, operator: Operator) -> Answer:
    from rmqcluster.backups.restoring import (
        rehearsal_request,  # It loads all of the restore, which no other request needs.
    )

    return rehearsal_request.answer(session, request, operator)


@dataclass(frozen=True, slots=True)
class _RequestKind:
    name: str  # what the envelope calls this kind
    answer: Callable[[Session, Any, Operator], Answer]


_KINDS: Mapping[type, _RequestKind] = {
    BackupRequest: _RequestKind("backup", _backup),
    BackupMessagesRequest: _RequestKind("messages of a backup", message_requests.answer),
    CommandReport: _RequestKind("command report", command_reports.record),
    ConsumedRequest: _RequestKind("consumed messages", consumed.answer),
    ContentsRequest: _RequestKind("contents", _contents),
    DrainingTasksRequest: _RequestKind(DrainingTasksRequest.KIND, _draining_tasks),
    MessageRequest: _RequestKind("messages", messages.answer),
    MigrationRequest: _RequestKind("migration", _migration),
    MoveRequest: _RequestKind(MoveRequest.KIND, _move),
    PurgePointRequest: _RequestKind("point before a purge", _purge_point),
    PurgeRequest: _RequestKind("purge", _purge),
    RehearsalRequest: _RequestKind("rehearsal", _rehearsal),
    ReplayLogRequest: _RequestKind("replay log", replay_requests.answer),
}


def answer(session: Session, request: Request, operator: Operator) -> Answer:
    """Handle the request in this process, and return the answer."""
    return _KINDS[type(request)].answer(session, request, operator)


def send(program: Piped, request: Request, operator: Operator | None) -> Answer:
    """Have `program`, which runs this module elsewhere, handle the request. Return its answer, or raise its error.

    After an answer, the program is kept for a while, since starting it takes a second, and a restore has many requests.
    """
    conversation = _IDLE.take(tuple(program.argv)) or framing.Conversation(program)
    with ExitStack() as on_error:
        on_error.callback(conversation.close)
        reply = framing.checked(conversation.ask(envelope(request), operator or NO_OPERATOR))
        on_error.pop_all()
    _IDLE.keep(tuple(program.argv), conversation)
    return reply


def send_once(program: Piped, request: Request, operator: Operator) -> Answer:
    """Do what `send` does, but let the program end before this returns."""
    return framing.checked(framing.exchange(program, envelope(request), operator))


def envelope(request: Request) -> dict[str, Any]:
    """Return the JSON object that carries the request to another host."""
    return remote.envelope(_KINDS[type(request)].name, request)


def _from_envelope(received: Mapping[str, Any]) -> Any:
    """Return the request that an envelope carries.

    Raises ConfigurationError for a version, kind or field that this release does not know. Ignoring a field would be
    unsafe, because it could be a limit.
    """
    request_type = next((candidate for candidate, kind in _KINDS.items() if kind.name == received.get("kind")), None)
    if received.get("version") != remote.VERSION:
        unknown = f"version {received.get('version')} of the requests"
    elif request_type is None:
        unknown = f"the request {received.get('kind')}"
    elif unknown_fields := received["fields"].keys() - {field.name for field in fields(request_type)}:
        unknown = f"{', '.join(sorted(unknown_fields))} in the request {received['kind']}"
    else:
        return request_type(**received["fields"])
    raise ConfigurationError(
        f"the stack runs rmqcluster {__version__}, which does not know {printable(unknown)}. Type:  {BUILD_UP}"
    )


def _answer_envelope(received: dict[str, Any], operator: Operator) -> Answer:
    """Handle the request in the envelope that this program has received."""
    hosting = Hosting.SWARM if is_in_image() else Hosting.SSH
    Here.shell = Shell(program=received.get("command") or Here.shell.program, hosting=hosting)
    return answer(Session(), _from_envelope(received), operator)


def _answer_job(say: Say) -> Answer:
    return _answer_envelope(parse_json(sys.argv[1]), LocalOperator(lambda _: None, say=say))


if __name__ == "__main__":
    if sys.argv[1:]:
        sys.exit(remote.serve_job(_answer_job))
    framing.serve(_answer_envelope)
