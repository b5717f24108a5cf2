"""The connection to our modules in the brokers (`broker/erlang/backup/`), which save and restore messages."""

import atexit
import json
import os
import struct
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import Any

from rmqcluster.access.broker_choice import first_known, members_cookie, own_first
from rmqcluster.access.session import Session
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.broker.erlang import called
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.node.evaluation import PING, PING_SECONDS, IdleEvaluators
from rmqcluster.broker.node.relay import SILENCE_SECONDS, Packet, Relay
from rmqcluster.cluster.core.versions import MESSAGE_BACKUPS, NEWEST_NAME, series_name
from rmqcluster.errors import BrokerUnavailable, CommandFailed, OperationRefused

# A broker says at once that it is working on a step of a cut, so a frozen one is soon known.
FIRST_WORD_SECONDS = 10.0
START_SECONDS = 10.0  # more for the first broker, because the VM has to start
WORK_SECONDS = 60.0  # how long it may then be silent
EVALUATION_SECONDS = 60.0
_LENGTH = struct.Struct(">I")
_MODULES = Modules("rmqcluster_backup")
# The first packet comes before the modules are compiled, which takes seconds.
_WORKING = r"""Relay ! {packet, <<16:32, "{\"working\":true}">>}"""
_EXPRESSION = f"{_WORKING}, {_MODULES.run(called('rmqcluster_backup:serve', 'Relay'))}.".encode()
Answer = dict[str, Any]
TakePart = Callable[[Answer, memoryview], None]


def _no_part(_facts: Answer, _data: memoryview) -> None:
    raise CommandFailed("a broker has sent messages that nobody asked for")


def require_series(version: str) -> None:
    """Raise OperationRefused unless messages can be saved and restored on this version of RabbitMQ."""
    if not MESSAGE_BACKUPS.works_on(version):
        known = f"{series_name(MESSAGE_BACKUPS.since)} to {NEWEST_NAME}"
        raise OperationRefused(
            f"refused, nothing was changed: this rmqcluster saves and restores messages only on RabbitMQ {known}, "
            f"whose internals it knows, and this is {printable(version, 40)}"
        )


class Brokers:
    """A lasting connection to any number of brokers, through one Erlang VM. Close it after use.

    Once a broker is lost, the next `connect` starts over with a new VM, which has a new name and the current cookie.
    """

    def __init__(self, session: Session) -> None:
        self.node: str | None = None  # the broker that `send`, `receive` and `evaluate` talk to
        self.versions: dict[str, str] = {}  # of the connected brokers
        self._session = session
        self._relay: Relay | None = None
        self._addressed: set[str] = set()
        self._lost: dict[str, str] = {}  # why each broker was lost to this VM

    @property
    def candidates(self) -> list[str]:
        """The members to connect to, the best first."""
        return list(dict.fromkeys(filter(None, [self.node, *own_first(self._session)])))

    def close(self) -> None:
        if self._relay is not None:
            self._relay.close()
        self._relay = self.node = None
        self.versions = {}
        self._addressed = set()
        self._lost = {}

    def connect(self, node: str | None = None) -> None:
        """Talk to this member from now on or, with None, to any that answers. Raises BrokerUnavailable."""
        while self._relay is not None and self._next_packet(0):  # Only the end of a broker comes unasked.
            pass
        if self._lost:
            self.close()
        if node is not None:
            if problem := self.reach([node]).get(node):
                raise BrokerUnavailable(problem)
            self.node = node
        elif self.node is None:
            first_known(self._session, lambda known, _: self.connect(known))

    def reach(self, nodes: Iterable[str]) -> dict[str, str]:
        """Connect to these members too, all at once. Return the reason for each that cannot be reached."""
        if self._relay is None:
            self._relay = Relay(self._session.settings, os.environ, members_cookie(self._session))
        new = [node for node in nodes if node not in self.versions]
        for node in new:
            if node not in self._lost:
                self._send_packet(node, _EXPRESSION)
        answers = self._answers(new, FIRST_WORD_SECONDS + (0 if self.versions else START_SECONDS), _no_part)
        self.versions |= {node: answer["version"] for node, answer in answers.items() if "version" in answer}
        return {node: answer["problem"] for node, answer in answers.items() if "problem" in answer}

    def ask_all(self, requests: Mapping[str, Mapping[str, Any]], take_part: TakePart = _no_part) -> dict[str, Answer]:
        """Send each of these connected members its request, and return their answers. A lost one's has a "problem".

        `take_part` gets what they send before they answer.
        """
        for node, request in requests.items():
            if node not in self._lost:
                self._send(node, request)
        return self._answers(requests, FIRST_WORD_SECONDS, take_part)

    def ask(self, node: str, request: Mapping[str, Any], data: bytes = b"") -> tuple[Answer, memoryview]:
        """Send one connected member a request, and return its answer as `ask_all` does, with the data of that."""
        if node not in self._lost:
            self._send(node, request, data)
        received = [memoryview(b"")]
        return self._answers([node], FIRST_WORD_SECONDS, _no_part, received.append)[node], received[-1]

    def evaluate(self, expression: str, seconds: float = EVALUATION_SECONDS) -> Any:
        """Evaluate an expression of `json_answer` on any member, and return its value.

        Raises BrokerUnavailable, or CommandFailed if it fails or takes more than `seconds`.
        """
        self.connect()
        assert self.node is not None
        self._send(self.node, {"verb": "evaluate", "ms": round(1000 * seconds)}, expression.encode())
        return parse_json(bytes(self._receive(FIRST_WORD_SECONDS, seconds + FIRST_WORD_SECONDS)[1]))

    def answers(self) -> bool:
        """Tell whether the broker that it talks to answers promptly."""
        if self.node is None:
            return False
        self._send(self.node, {"verb": "evaluate", "ms": round(1000 * PING_SECONDS)}, PING.encode())
        try:
            return bool(self._receive(PING_SECONDS, PING_SECONDS))
        except (BrokerUnavailable, CommandFailed):
            return False

    def send(self, request: Mapping[str, Any], records: bytes | memoryview = b"") -> None:
        """Send a request that needs RabbitMQ's internals. Raises OperationRefused if those are unknown."""
        assert self.node is not None, "connect first"
        require_series(self.versions[self.node])
        self._send(self.node, request, records)

    def receive(self) -> tuple[Answer, memoryview]:
        """Return the next answer, and its records.

        Raises CommandFailed if the broker reports a problem, and BrokerUnavailable if it is lost.
        """
        return self._receive(SILENCE_SECONDS, SILENCE_SECONDS)

    def call(self, request: Mapping[str, Any], records: bytes | memoryview = b"") -> Answer:
        self.send(request, records)
        return self.receive()[0]

    def _receive(self, first_seconds: float, later_seconds: float) -> tuple[Answer, memoryview]:
        node = self.node
        assert node is not None, "connect first"
        seconds = first_seconds
        while node not in self._lost:
            if (packet := self._next_packet(seconds)) is None:
                self._lost.setdefault(node, f"{node} has been silent for {seconds:g} s")
            elif packet.node == node and not packet.is_last:
                answer, records = _parsed(packet.data)
                if "problem" in answer:
                    raise CommandFailed(answer["problem"])
                if "working" not in answer:
                    return answer, records
                seconds = later_seconds
        problem = self._lost[node]
        self.close()
        raise BrokerUnavailable(problem)

    def _answers(
        self,
        nodes: Collection[str],
        first_seconds: float,
        take_part: TakePart,
        take_data: Callable[[memoryview], object] = len,
    ) -> dict[str, Answer]:
        """Wait for an answer from each node, or for its loss. `take_data` gets what comes with an answer."""
        answers: dict[str, Answer] = {}
        # Only the time spent waiting counts as silence, and not that which `take_part` takes.
        patience = dict.fromkeys(nodes, first_seconds)
        with self._closing_on_error():
            while patience := {node: seconds for node, seconds in patience.items() if node not in self._lost}:
                began_at = time.monotonic()
                packet = self._next_packet(min(patience.values()))
                waited = time.monotonic() - began_at
                patience = {node: seconds - waited for node, seconds in patience.items()}
                if packet is None:
                    silent = min(patience, key=patience.__getitem__)
                    self._lost.setdefault(silent, f"{silent} does not answer")
                elif packet.node in patience and not packet.is_last:
                    answer, data = _parsed(packet.data)
                    patience[packet.node] = WORK_SECONDS
                    if "part" in answer:
                        take_part(answer, data)
                        if answer["awaits"]:
                            self._send(packet.node, {"verb": "next"})
                    elif "working" not in answer:
                        answers[packet.node] = answer
                        take_data(data)
                        del patience[packet.node]
        return {node: answers[node] if node in answers else {"problem": self._lost[node]} for node in nodes}

    def _send(self, node: str, request: Mapping[str, Any], records: bytes | memoryview = b"") -> None:
        text = json.dumps(request).encode()
        self._send_packet(node, _LENGTH.pack(len(text)), text, records)

    def _send_packet(self, node: str, *parts: bytes | memoryview) -> None:
        assert self._relay is not None, "connect first"
        try:
            self._addressed.add(node)
            self._relay.send(node, *parts)
        except BrokerUnavailable as error:
            self._lose_all(str(error))

    def _next_packet(self, seconds: float) -> Packet | None:
        assert self._relay is not None, "connect first"
        try:
            packet = self._relay.receive(seconds)
        except BrokerUnavailable as error:
            self._lose_all(str(error))
            return None
        if packet is not None and packet.is_last:
            self._lost.setdefault(packet.node, printable(str(packet.data, "utf-8", "replace"), 400))
        return packet

    @contextmanager
    def _closing_on_error(self) -> Iterator[None]:
        """Close the connection if the block is left early, since the brokers are then in the middle of a request."""
        with ExitStack() as stack:
            stack.callback(self.close)
            yield
            stack.pop_all()

    def _lose_all(self, reason: str) -> None:
        self._lost = dict.fromkeys(self._addressed, reason) | self._lost


_IDLE = IdleEvaluators[Brokers]()
atexit.register(_IDLE.close)


@contextmanager
def for_request(session: Session, *, leaves_state: bool = False) -> Iterator[Brokers]:
    """Yield a connection, and keep it for the command's next request, since starting its VM takes 0.4 s.

    It is closed instead after an error, or if the request `leaves_state` in the brokers' processes, such as a lock.
    """
    brokers = _IDLE.take(session.settings) or Brokers(session)
    with ExitStack() as stack:
        stack.callback(brokers.close)
        yield brokers
        if not leaves_state:
            stack.pop_all()
            _IDLE.keep(session.settings, brokers)


def _parsed(packet: memoryview) -> tuple[Answer, memoryview]:
    end = _LENGTH.size + _LENGTH.unpack_from(packet)[0]
    answer: Answer = parse_json(bytes(packet[_LENGTH.size : end]))
    if "problem" in answer:
        answer["problem"] = printable(str(answer["problem"]), 300)
    return answer, packet[end:]
