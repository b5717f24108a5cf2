"""The requests that a command can send to its target, and the functions that handle them.

A request is the part of a command that needs the cluster's network. For the demo and for plain hosts, it is handled in
the command's own process. For a stack, a member's container runs `python3 -m rmqcluster.targets.requests`. That is
this module's former name (see `_moved.py`). Other releases call it by that name, so the name has to keep working.

The first frame (see `framing.py`) that the container reads is the request's `envelope`. A new kind of request or a new
field needs no new VERSION, because a release refuses whatever it does not know.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any

from rmqcluster import __version__
from rmqcluster.base.commands import BUILD_UP, Here, Shell
from rmqcluster.base.config.container_setup import is_in_image
from rmqcluster.base.hosting import Hosting
from rmqcluster.base.text import printable
from rmqcluster.broker.admin import purge
from rmqcluster.deploy.swarm import contents
from rmqcluster.errors import BrokerUnavailable, ConfigurationError
from rmqcluster.operate import framing
from rmqcluster.operate.backup import brokers, message_requests
from rmqcluster.operate.backup.brokers import BackupRequest
from rmqcluster.operate.backup.message_requests import BackupMessagesRequest
from rmqcluster.operate.broker_choice import administrator
from rmqcluster.operate.messages import requests as messages
from rmqcluster.operate.messages.files import LocalOperator
from rmqcluster.operate.messages.requests import MessageRequest, Operator
from rmqcluster.operate.migration import requests as migration
from rmqcluster.operate.migration.run import MigrationRequest
from rmqcluster.operate.session import Session

MODULE = "rmqcluster.targets.requests"
VERSION = 1  # the version of the format of the envelope and the frames
NO_OPERATOR = LocalOperator(lambda _: None)  # for a request that has no file and reports no progress
Answer = dict[str, Any]


@dataclass(frozen=True, slots=True)
class PurgeRequest:
    """A request to purge the queues, or only to plan that. The answer is that of `purge.summary`."""

    only_plan: bool = False
    queues: Sequence[str] = ()  # their names; none for all
    vhost: str | None = None  # None for every virtual host


@dataclass(frozen=True, slots=True)
class ContentsRequest:
    """A request to list the queues and the permissions. The answer has them as tables, under the key "text"."""


Request = BackupRequest | BackupMessagesRequest | ContentsRequest | MessageRequest | MigrationRequest | PurgeRequest


def _backup(session: Session, request: BackupRequest, _operator: Operator) -> Answer:
    return {"answer": brokers.answer(session, request.verb, request.argument)}


def _contents(session: Session, _request: ContentsRequest, _operator: Operator) -> Answer:
    return {"text": contents.tables(administrator(session))}


def _migration(session: Session, request: MigrationRequest, operator: Operator) -> Answer:
    def say(line: str) -> None:
        operator.note(line)
        operator.progress(0)  # This raises if the operator's command has ended, so that no further step begins.

    return migration.answer(session, request, say)


def _purge(session: Session, request: PurgeRequest, operator: Operator) -> Answer:
    admin = administrator(session)
    if request.only_plan:
        return purge.summary(purge.plan(admin, request.queues, request.vhost))
    entries = []
    try:
        for entry in purge.purge(admin, request.queues, request.vhost):
            entries.append(entry)
            operator.progress(0)  # In a stack, this raises after a Ctrl-C, which spares the remaining queues.
    except BrokerUnavailable as error:
        raise BrokerUnavailable(f"nothing was purged, or not all: {error}. Run it again") from error
    return purge.summary(entries)


@dataclass(frozen=True, slots=True)
class _RequestKind:
    name: str  # what the envelope calls this kind
    answer: Callable[[Session, Any, Operator], Answer]


_KINDS: Mapping[type[Request], _RequestKind] = {
    BackupRequest: _RequestKind("backup", _backup),
    BackupMessagesRequest: _RequestKind("backup messages", message_requests.answer),
    ContentsRequest: _RequestKind("contents", _contents),
    MessageRequest: _RequestKind("messages", messages.answer),
    MigrationRequest: _RequestKind("migration", _migration),
    PurgeRequest: _RequestKind("purge", _purge),
}


def answer(session: Session, request: Request, operator: Operator) -> Answer:
    """Handle the request in this process, and return the answer."""
    return _KINDS[type(request)].answer(session, request, operator)


def envelope(request: Request) -> dict[str, Any]:
    """Return the JSON object that carries the request to a container.

    Its field "command" says how the operator calls rmqcluster, so that the advice in the answer can be pasted into the
    operator's shell.
    """
    return {
        "version": VERSION,
        "command": Here.shell.prefix,
        "kind": _KINDS[type(request)].name,
        "fields": framing.given_fields(request),
    }


def _from_envelope(received: Mapping[str, Any]) -> Request:
    """Return the request that an envelope carries.

    Raises ConfigurationError for a version, kind or field that this release does not know. Ignoring a field would be
    unsafe, because it could be a limit.
    """
    request_type = next((candidate for candidate, kind in _KINDS.items() if kind.name == received.get("kind")), None)
    if received.get("version") != VERSION:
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


def _in_container(received: dict[str, Any], operator: Operator) -> Answer:
    """Handle the request in the envelope that this container has received."""
    hosting = Hosting.SWARM if is_in_image() else Hosting.SSH
    Here.shell = Shell(program=received.get("command") or Here.shell.program, hosting=hosting)
    return answer(Session(), _from_envelope(received), operator)


if __name__ == "__main__":
    framing.serve(_in_container)
