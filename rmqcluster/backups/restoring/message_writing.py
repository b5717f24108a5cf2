"""Writes the batches of a backup into queues. This runs where the brokers can be reached."""

import io
from collections import deque
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from rmqcluster.backups.model.batches import POSITION, Batch, read_batches
from rmqcluster.backups.model.message_choice import parse_positions
from rmqcluster.backups.reading.connection import Answer, Brokers
from rmqcluster.errors import Busy, CommandFailed

if TYPE_CHECKING:
    from rmqcluster.access.operator_side import Operator

# The broker writes one batch at a time. The next is fetched and sent while it does.
BATCHES_UNDER_WAY = 2


def restore(brokers: Brokers, argument: Mapping[str, Any], operator: "Operator") -> Answer:
    """Take the "step" of a restore that the argument names, which is a key of _STEPS."""
    brokers.connect()
    return _STEPS[argument["step"]](brokers, argument, operator)


def _hold(brokers: Brokers, argument: Mapping[str, Any], _operator: "Operator") -> Answer:
    """Keep the "queues" from expiring for "grace_ms", or until they have a consumer."""
    return brokers.call({"verb": "hold", "queues": argument["queues"], "grace_ms": argument["grace_ms"]})


def _forget(brokers: Brokers, argument: Mapping[str, Any], _operator: "Operator") -> Answer:
    """Remove the positions of the "restore" with this id, which has ended."""
    return brokers.call({"verb": "forget", "restore": argument["restore"]})


def _write(brokers: Brokers, argument: Mapping[str, Any], operator: "Operator") -> Answer:
    """Write the operator's batches to the queues in "targets", which describes each by its number in the backup.

    Each read gives one batch, after the number of its queue's earlier messages. "restore" is the restore's id, and
    "written" the sum of the positions that the plan has found. The answer has the number of "messages" that were
    written, the "problems" of the queues that failed, by their number, and the "positions" at the end.
    """
    state = brokers.call({"verb": "begin"})
    positions = parse_positions(state).get(argument["restore"], {})
    # The sum may fall, since a deleted queue takes its position with it.
    if not state["is_locked"] or sum(position.messages for position in positions.values()) > argument["written"]:
        raise Busy("another restore is writing messages to this cluster. Wait for its end")
    writer = _BatchWriter(brokers, argument, operator)
    for part in map(io.BytesIO, iter(operator.read, b"")):
        (position,) = POSITION.unpack(part.read(POSITION.size))
        (batch,) = read_batches(part.read)
        writer.send(batch, position)
    writer.await_answers(0)
    return {"messages": writer.messages, "problems": writer.problems} | brokers.call({"verb": "positions"})


class _BatchWriter:
    """Sends batches ahead of the broker's answers. A queue that fails gets no more, and the others go on."""

    def __init__(self, brokers: Brokers, argument: Mapping[str, Any], operator: "Operator") -> None:
        self._brokers = brokers
        self._argument = argument
        self._operator = operator
        self._unanswered: deque[tuple[str, int]] = deque()  # each batch's queue, and its number of messages
        self.messages = 0
        self.problems: dict[str, str] = {}

    def send(self, batch: Batch, position: int) -> None:
        queue = str(batch.queue)
        if queue in self.problems:
            return
        target = self._argument["targets"][queue]
        is_last = position + batch.messages == target["total"]
        request = {
            "verb": "write",
            "restore": self._argument["restore"],
            "grace_ms": self._argument["grace_ms"],
            "position": position,
            "messages": batch.messages,
            "stored_offsets": target["stored_offsets"] if is_last else {},
        }
        self._brokers.send(target | request, batch.records)
        self._unanswered.append((queue, batch.messages))
        self.await_answers(BATCHES_UNDER_WAY - 1)

    def await_answers(self, left: int) -> None:
        """Wait until only `left` batches are unanswered. Raises CommandFailed if a member has no room for more."""
        while len(self._unanswered) > left:
            queue, messages = self._unanswered.popleft()
            try:
                answer, _ = self._brokers.receive()
            except CommandFailed as error:
                self.problems.setdefault(queue, str(error))
                continue
            if "shortage" in answer:
                raise CommandFailed(f"no more messages can be restored: {answer['shortage']}")
            self.messages += messages
            self._operator.progress(self.messages)


_STEPS: Mapping[str, Callable[[Brokers, Mapping[str, Any], "Operator"], Answer]] = {
    "hold": _hold,
    "write": _write,
    "forget": _forget,
}
