"""What a target can be asked, and the answers. They are worked out where the cluster's network is.

In a stack that is `python3 -m rmqcluster.targets.requests`, which other releases run by this name. Its first frame is
an `envelope`. A new kind of request or a new field needs no new VERSION: a release refuses what it does not know.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields
from typing import Any

from rmqcluster import __version__
from rmqcluster.base.commands import BUILD_UP, Here, Shell
from rmqcluster.base.text import printable
from rmqcluster.broker.admin import purge
from rmqcluster.deploy.swarm import contents
from rmqcluster.errors import BrokerUnavailable, ConfigurationError
from rmqcluster.operate import framing
from rmqcluster.operate.backup import brokers
from rmqcluster.operate.backup.brokers import BackupRequest
from rmqcluster.operate.broker_choice import administrator
from rmqcluster.operate.messages import requests as messages
from rmqcluster.operate.messages.files import LocalOperator
from rmqcluster.operate.messages.requests import MessageRequest, Operator
from rmqcluster.operate.migration import requests as migration
from rmqcluster.operate.migration.run import MigrationRequest
from rmqcluster.operate.session import Session

MODULE = "rmqcluster.targets.requests"
VERSION = 1  # of the envelope and the frames
NO_OPERATOR = LocalOperator(lambda _: None)  # for a request that has no file and reports no progress
Answer = dict[str, Any]


@dataclass(frozen=True, slots=True)
class PurgeRequest:
    """It is answered as by `purge.summary`."""

    only_plan: bool = False


@dataclass(frozen=True, slots=True)
class ContentsRequest:
    """The queues and the permissions, as tables under the key "text"."""


Request = BackupRequest | ContentsRequest | MessageRequest | MigrationRequest | PurgeRequest


def _backup(session: Session, request: BackupRequest, _operator: Operator) -> Answer:
    return {"answer": brokers.answer(session, request.verb, request.argument)}


def _contents(session: Session, _request: ContentsRequest, _operator: Operator) -> Answer:
    return {"text": contents.tables(administrator(session))}


def _migration(session: Session, request: MigrationRequest, operator: Operator) -> Answer:
    def say(line: str) -> None:
        operator.note(line)
        operator.progress(0)  # so that no step begins after the operator's command has ended

    return migration.answer(session, request, say)


def _purge(session: Session, request: PurgeRequest, operator: Operator) -> Answer:
    admin = administrator(session)
    if request.only_plan:
        return purge.summary(purge.plan(admin))
    entries = []
    try:
        for entry in purge.purge(admin):
            entries.append(entry)
            operator.progress(0)  # so that Ctrl-C spares the remaining queues in a stack too
    except BrokerUnavailable as error:
        raise BrokerUnavailable(f"nothing was purged, or not all: {error}. Run it again") from error
    return purge.summary(entries)


@dataclass(frozen=True, slots=True)
class _RequestKind:
    name: str  # in the envelope
    answer: Callable[[Session, Any, Operator], Answer]


_KINDS: Mapping[type[Request], _RequestKind] = {
    BackupRequest: _RequestKind("backup", _backup),
    ContentsRequest: _RequestKind("contents", _contents),
    MessageRequest: _RequestKind("messages", messages.answer),
    MigrationRequest: _RequestKind("migration", _migration),
    PurgeRequest: _RequestKind("purge", _purge),
}


def answer(session: Session, request: Request, operator: Operator) -> Answer:
    return _KINDS[type(request)].answer(session, request, operator)


def envelope(request: Request) -> dict[str, Any]:
    """With "command", the advice in the answer is written for the operator's shell."""
    return {
        "version": VERSION,
        "command": Here.shell.prefix,
        "kind": _KINDS[type(request)].name,
        "fields": framing.given_fields(request),
    }


def _opened(received: Mapping[str, Any]) -> Request:
    """Raises ConfigurationError for what only another release knows: a field that was ignored could be a limit."""
    request_type = next((known for known, kind in _KINDS.items() if kind.name == received.get("kind")), None)
    if received.get("version") != VERSION:
        unknown = f"version {received.get('version')} of the requests"
    elif request_type is None:
        unknown = f"the request {received.get('kind')}"
    elif names := received["fields"].keys() - {field.name for field in fields(request_type)}:
        unknown = f"{', '.join(sorted(names))} in the request {received['kind']}"
    else:
        return request_type(**received["fields"])
    raise ConfigurationError(
        f"the stack runs rmqcluster {__version__}, which does not know {printable(unknown)}. Type:  {BUILD_UP}"
    )


def _in_container(received: dict[str, Any], operator: Operator) -> Answer:
    Here.shell = Shell(program=received.get("command") or Here.shell.program)
    return answer(Session(), _opened(received), operator)


if __name__ == "__main__":
    framing.serve(_in_container)
