"""Handles the requests that save and restore messages. This runs where the brokers can be reached.

The work is done inside the brokers, by the modules in `broker/erlang/backup/`. The batches (`batches.py`) pass through
the `Operator` to and from the backup's file, which may be on another host.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from rmqcluster.base.retry import Retry
from rmqcluster.errors import BrokerUnavailable, CommandFailed
from rmqcluster.operate.backup import message_writing
from rmqcluster.operate.backup.batches import Batch
from rmqcluster.operate.backup.connection import Answer, Brokers
from rmqcluster.operate.session import Session

if TYPE_CHECKING:
    from rmqcluster.operate.messages.requests import Operator

RETRY_SECONDS = 45.0  # how long a queue may make no progress; an election takes far less
PAUSE_SECONDS = 1.0
# How often the quorum queues are read again for dead letters, which may have moved to a queue that was read before.
CATCH_UPS = 2


@dataclass(frozen=True, slots=True)
class BackupMessagesRequest:
    """A request to survey the queues, to save their messages, or to restore messages."""

    verb: str  # a key of _VERBS
    argument: Any = field(default=None, repr=False)


@dataclass(slots=True)
class _Reading:
    """How far one queue has been read."""

    number: int  # its position in the backup's index
    vhost: str
    name: str
    type: str
    leader: str | None  # None if it has to be found
    after: int = 0  # the place in its log up to which it is read
    cut: int | None = None  # the place up to which it is to be read; None until the broker has fixed that
    messages: int = 0
    bytes: int = 0
    passes_dead_letters: bool = False
    unlisted: int = 0  # how many more messages the queue counts than the broker's code has found in it
    problem: str = ""  # why the last try has failed

    @property
    def failure(self) -> str:
        return self.problem or (f"it counts {self.unlisted:,} more messages than it lists" if self.unlisted else "")


class _Saver:
    """Reads queues, each from its leader, and writes their batches to the operator's file."""

    def __init__(self, brokers: Brokers, operator: "Operator") -> None:
        self._brokers = brokers
        self._operator = operator
        self._messages = 0
        self._lost: dict[str | None, str] = {}  # why each member could not be reached in this round

    def save(self, readings: Sequence[_Reading]) -> None:
        """Read the quorum queues, then the dead letters that they got meanwhile, and last the streams."""
        quorum_queues = [reading for reading in readings if reading.type == "quorum"]
        self._read_all(quorum_queues)
        vhosts = {reading.vhost for reading in quorum_queues if reading.passes_dead_letters}
        for _ in range(CATCH_UPS):
            targets = [reading for reading in quorum_queues if reading.vhost in vhosts and not reading.problem]
            for reading in targets:
                reading.after = reading.cut or 0
                reading.cut = None
            self._read_all(targets, only_dead_letters=True)
        self._read_all([reading for reading in readings if reading.type != "quorum"])

    def _read_all(self, readings: Sequence[_Reading], *, only_dead_letters: bool = False) -> None:
        """Read these queues. Those that fail are tried again together, until none of them advances any more."""
        unread = list(readings)
        messages_before = self._messages

        def read_unread() -> list[_Reading]:
            nonlocal messages_before
            messages_before = self._messages
            self._lost.clear()
            for reading in sorted(unread, key=lambda reading: reading.leader or ""):
                self._try(reading, only_dead_letters=only_dead_letters)
            unread[:] = [reading for reading in unread if reading.problem]
            return unread

        # The first round may itself take long, and the time for more begins only after it.
        if read_unread():
            retry = Retry(RETRY_SECONDS, PAUSE_SECONDS, has_advanced=lambda: self._messages > messages_before)
            retry.until_gone(read_unread)

    def _try(self, reading: _Reading, *, only_dead_letters: bool) -> None:
        """Read the rest of a queue, or set its `problem`."""
        for _ in range(2):  # The first broker may only name the leader.
            answer = self._read(reading, only_dead_letters=only_dead_letters)
            if "leader" not in answer:
                break
            reading.leader = answer["leader"]
        reading.problem = "its leader keeps changing" if "leader" in answer else answer.get("problem", "")
        reading.leader = None if reading.problem else reading.leader
        reading.unlisted = max(reading.unlisted, answer.get("unlisted", 0))
        reading.cut = answer.get("cut", reading.cut)
        reading.passes_dead_letters |= answer.get("dead_letters", False)
        self._operator.progress(self._messages)

    def _read(self, reading: _Reading, *, only_dead_letters: bool) -> Answer:
        """Ask one broker for the rest of a queue, write its batches, and return its last answer or a "problem"."""
        request: dict[str, Any] = {"verb": "read", "vhost": reading.vhost, "name": reading.name}
        request |= {"after": reading.after, "cut": reading.cut, "only_dead_letters": only_dead_letters}
        if reading.leader in self._lost:  # Each try could take long.
            return {"problem": self._lost[reading.leader]}
        while True:
            try:
                if request["verb"] == "read":
                    self._brokers.connect(reading.leader)
                    self._brokers.send(request)
                answer, records = self._brokers.receive()
                if "batch" not in answer:
                    return answer
                request = {"verb": "next"}
                self._brokers.send(request)  # The broker reads the next batch while this one is written.
            except BrokerUnavailable as error:
                self._lost[reading.leader] = str(error)
                return {"problem": str(error)}
            except CommandFailed as error:
                return {"problem": str(error)}
            self._write(reading, answer, records)

    def _write(self, reading: _Reading, answer: Answer, records: memoryview) -> None:
        if answer["messages"]:
            self._operator.write(Batch(reading.number, answer["messages"], records).head() + records)
        reading.after = answer["after"]
        reading.cut = answer["cut"]
        reading.messages += answer["messages"]
        reading.bytes += len(records)
        self._messages += answer["messages"]
        self._operator.progress(self._messages)


def _survey(brokers: Brokers, _argument: None, _operator: "Operator") -> Answer:
    """Return the queues with their counts, the members' disks, and the positions of unfinished restores."""
    brokers.connect()
    return brokers.call({"verb": "survey"})


def _save(brokers: Brokers, queues: Sequence[Sequence[Any]], operator: "Operator") -> Answer:
    """Save the queues, each given as its number, vhost, name, type and leader. Return what was saved of each."""
    readings = [_Reading(*queue) for queue in queues]
    _Saver(brokers, operator).save(readings)
    return {"saved": [[reading.number, reading.messages, reading.bytes, reading.failure] for reading in readings]}


_VERBS: Mapping[str, Callable[[Brokers, Any, "Operator"], Answer]] = {
    "survey": _survey,
    "save": _save,
    "restore": message_writing.restore,
}


def answer(session: Session, request: BackupMessagesRequest, operator: "Operator") -> Answer:
    """Handle the request, and return its answer."""
    with closing(Brokers(session)) as brokers:
        return _VERBS[request.verb](brokers, request.argument, operator)
