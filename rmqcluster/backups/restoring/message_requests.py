"""Handles the requests that save and restore messages. This runs where the brokers can be reached.

The work is done inside the brokers, by the modules in `broker/erlang/backup/`. The batches (`batches.py`) pass through
the `Operator` to and from the backup's file, which may be on another host.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from rmqcluster.access.session import Session
from rmqcluster.backups.model.batches import Omission
from rmqcluster.backups.model.blob import Blob
from rmqcluster.backups.model.contents import QueueName
from rmqcluster.backups.reading.connection import Answer, Brokers, for_request
from rmqcluster.backups.reading.cut import cut
from rmqcluster.backups.restoring import message_writing

if TYPE_CHECKING:
    from rmqcluster.access.operator_side import Operator


@dataclass(frozen=True, slots=True)
class BackupMessagesRequest:
    """A request to survey the queues, to save their messages, or to restore messages."""

    verb: str  # a key of _VERBS
    argument: Any = field(default=None, repr=False)


def _survey(brokers: Brokers, _argument: None, _operator: "Operator") -> Answer:
    """Return the queues with their counts, the members' disks, and the positions of unfinished restores."""
    brokers.connect()
    return brokers.call({"verb": "survey"})


def _save(brokers: Brokers, argument: Mapping[str, Any], operator: "Operator") -> Answer:
    """Take a cut, write its blobs one after the other, and return its queues. A blob's number is its position there.

    "known" has the vhost, name and omission of each queue that was surveyed. Any other is read if its vhost is
    among "open_vhosts", or if that is None.
    """
    omissions = {(vhost, name): omission and Omission(omission) for vhost, name, omission in argument["known"]}
    position = 0

    def omit(key: QueueName) -> Omission | None:
        is_open = argument["open_vhosts"] is None or key[0] in argument["open_vhosts"]
        return omissions.get(key, None if is_open else Omission.NOT_CHOSEN)

    def store(data: bytes) -> Blob:
        nonlocal position
        operator.write(data)
        position += len(data)
        return Blob(position - len(data), len(data))

    return {"queues": [queue.as_json() for queue in cut(brokers, {}, store, omit, operator.progress)]}


_VERBS: Mapping[str, Callable[[Brokers, Any, "Operator"], Answer]] = {
    "survey": _survey,
    "save": _save,
    "restore": message_writing.restore,
}


def answer(session: Session, request: BackupMessagesRequest, operator: "Operator") -> Answer:
    """Handle the request, and return its answer."""
    with for_request(session, leaves_state=request.verb != "survey") as brokers:
        return _VERBS[request.verb](brokers, request.argument, operator)
