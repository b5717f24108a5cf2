"""Evaluates Erlang expressions in a broker through a `Relay`, and keeps that for the command's next expression.

Starting a relay's VM takes 0.4 s with TLS, and an expression often a hundredth of that.
"""

import atexit
import base64
import struct
import threading
from collections.abc import Callable, Hashable
from typing import Any, Generic, Protocol, TypeVar

from rmqcluster.base.strict_json import parse_json
from rmqcluster.broker.erlang import called, function
from rmqcluster.broker.node.ctl import too_large
from rmqcluster.broker.node.relay import Relay
from rmqcluster.broker.node.view_socket import CLEAN_UP_SECONDS, EVALUATE_TEXT, VALUE_BYTES_MAX
from rmqcluster.errors import BrokerUnavailable, CommandFailed

# A kept VM takes about 50 MiB, perhaps from a member's container.
IDLE_SECONDS = 3.0
IDLE_MAX = 3
PING_SECONDS = 0.5
_SERVE = f"{called(function('node/serve_expressions'), 'Relay', EVALUATE_TEXT)}.".encode()
PING = 'base64:encode("true").'
_TIMEOUT = struct.Struct(">I")


class Evaluator:
    """The link to one broker, for one expression at a time. Close it after use."""

    def __init__(self, relay: Relay, node: str) -> None:
        self._relay = relay
        self._node = node
        self._is_served = False
        self.close = relay.close

    def value_of(self, expression: str, seconds: float) -> Any:
        """Return the value of an expression of `json_answer`.

        Raises CommandFailed, whose message may be long and hold secrets. The link is then of no further use.
        """
        timeout = _TIMEOUT.pack(round(1000 * (seconds + CLEAN_UP_SECONDS)))
        try:
            if not self._is_served:
                self._relay.send(self._node, _SERVE)
                self._is_served = True
            self._relay.send(self._node, timeout, expression.encode())
            packet = self._relay.receive(seconds)
        except BrokerUnavailable as error:
            raise CommandFailed(f"{self._node} failed: {error}") from error
        if packet is None:
            raise CommandFailed(f"{self._node} did not end within {seconds:.0f} s", timed_out=True)
        if len(packet.data) > VALUE_BYTES_MAX:
            raise too_large(self._node, len(packet.data), VALUE_BYTES_MAX)
        answer = bytes(packet.data)
        if packet.is_last or not answer.startswith(b"+"):
            raise CommandFailed(f"{self._node} failed: {answer.removeprefix(b'-').decode(errors='replace')}")
        try:
            return parse_json(base64.b64decode(answer[1:], validate=True))
        except ValueError as error:
            raise CommandFailed(f"{self._node} gave no usable answer: {error}") from error

    def answers(self) -> bool:
        """Tell whether the broker answers promptly."""
        try:
            return self.value_of(PING, PING_SECONDS) is True
        except CommandFailed:
            return False


class _Evaluating(Protocol):
    @property
    def close(self) -> Callable[[], object]: ...

    def answers(self) -> bool: ...


E = TypeVar("E", bound=_Evaluating)


class IdleEvaluators(Generic[E]):
    """Evaluators between two expressions. Each is closed after IDLE_SECONDS. Any thread may use this."""

    def __init__(self) -> None:
        self._idle: dict[E, tuple[Hashable, threading.Timer]] = {}

    def keep(self, key: Hashable, evaluator: E) -> None:
        """Keep it under `key`, or close it if IDLE_MAX others are kept."""
        timer = threading.Timer(IDLE_SECONDS, self._close, [evaluator])
        timer.daemon = True
        self._idle[evaluator] = key, timer
        timer.start()
        if len(self._idle) > IDLE_MAX:
            self._close(evaluator)

    def take(self, key: Hashable) -> E | None:
        """Return one that was kept under `key`, and whose broker has just answered.

        Without that check, an expression would wait out its timeout for a host that has died in the meantime, and
        nobody would know whether it has run.
        """
        for evaluator, (its_key, _) in self._idle.copy().items():
            if its_key == key and self._remove(evaluator):
                if evaluator.answers():
                    return evaluator
                evaluator.close()
        return None

    def close(self) -> None:
        for evaluator in self._idle.copy():
            self._close(evaluator)

    def _close(self, evaluator: E) -> None:
        if self._remove(evaluator):
            evaluator.close()

    def _remove(self, evaluator: E) -> bool:
        """Stop keeping it. Return False if another thread was first."""
        if (entry := self._idle.pop(evaluator, None)) is not None:
            entry[1].cancel()
        return entry is not None


IDLE = IdleEvaluators[Evaluator]()
atexit.register(IDLE.close)
