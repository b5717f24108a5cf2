"""`Bus`: lets the running instances of applications find each other and exchange messages.

An *instance* is one process with a `Bus`, and its *peers* are the other instances. All share one fanout exchange, so
every instance receives every *letter*, which is a message on that exchange. `post.py` has the connection.
"""

import logging
import queue
import random
import socket
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from hashlib import sha256
from typing import Any, Self

from rmqcluster.base.text import printable
from rmqcluster.client.consumer import Consumer, Delivery
from rmqcluster.client.errors import NotHandedOver, Returned
from rmqcluster.client.handover import HandOver
from rmqcluster.client.letters import ANSWER, ASK, INVALIDATE, PUBLISH, FairQueue, Letter
from rmqcluster.client.post import Post
from rmqcluster.client.presence import NAME, Peer
from rmqcluster.client.servers import BusSettings, configured_bus
from rmqcluster.errors import ConfigurationError

log = logging.getLogger("rmqcluster.client")

WAITING_OF_EACH = 1000  # how many messages of one sender may wait here for their callbacks
PRESENCE = ""  # The sender under which `on_joined` and `on_left` are queued, so that messages cannot crowd them out.
ANSWER_SECONDS = 5.0
CLOSE_SECONDS = 5.0
HAND_OVER_SECONDS = 30.0


@dataclass(frozen=True, slots=True)
class Message:
    """A message that a peer has sent with `Bus.publish`, `Bus.send` or `Bus.ask`."""

    sender: Peer
    topic: str
    value: Any


@dataclass(slots=True)
class Answers:
    """The result of `Bus.ask`: `values` has each peer's answer, and `failures` says why the others gave none."""

    values: dict[Peer, Any] = field(default_factory=dict)
    failures: dict[Peer, str] = field(default_factory=dict)


@dataclass(slots=True)
class _Question:
    """A call of `Bus.ask` that is still collecting answers."""

    waiting: dict[str, Peer]  # the peers that have not answered yet, by instance id
    answers: Answers = field(default_factory=Answers)
    is_answered: threading.Event = field(default_factory=threading.Event)


class Bus:
    """Connects this instance of an application to the other running instances, its peers, until `close`.

    All methods may be called from any thread. The functions that are passed to `on`, `on_joined` and `on_left` run one
    at a time, on a thread of the bus. The attribute `me` is the `Peer` that describes this instance.
    """

    def __init__(
        self,
        name: str | None = None,
        settings: BusSettings | None = None,
        *,
        version: str = "",
        configuration: str = "",
        console: str = "",
        capabilities: tuple[str, ...] = (),
        info: Mapping[str, Any] | None = None,
    ) -> None:
        """Start connecting in the background.

        - `name` should stay the same across restarts. The default is the host name.
        - `settings` defaults to `configured_bus()`.
        - `configuration` is any text. This instance logs a warning about each peer that has passed a different one,
          unless one of the two is empty. Only a part of its hash is sent.
        - `version`, `console` (a URL), `capabilities` and `info` describe this instance to its peers; see `Peer`.

        Raises ConfigurationError if the name or a setting is invalid.
        """
        host = socket.gethostname()
        name = host if name is None else name
        if not NAME.fullmatch(name):
            raise ConfigurationError(
                f'"{printable(name, 80)}" cannot name an instance; give letters, digits, . _ and -'
            )
        settings = settings or configured_bus()
        digest = sha256(configuration.encode()).hexdigest()[:12] if configuration else ""
        description = (
            host,
            version,
            datetime.now(UTC).timestamp(),
            digest,
            console,
            tuple(capabilities),
            dict(info or {}),
        )
        self.me = Peer(
            uuid.uuid4().hex, name, "", *description, interval_seconds=settings.interval_seconds, is_self=True
        )
        self._functions: dict[str, Callable[[Message], object]] = {}  # by topic
        self._on_joined: Callable[[Peer], object] | None = None
        self._on_left: Callable[[Peer], object] | None = None
        self._watchers: dict[str, list[Callable[[], None]]] = {}
        self._questions: dict[str, _Question] = {}  # by the question's id
        self._calls: FairQueue[Callable[[], object]] = FairQueue(
            WAITING_OF_EACH
        )  # the callbacks that `_work` has yet to run
        self._hand_over = HandOver(settings.servers, name)
        self._post = Post(settings, self.me, self)
        threading.Thread(target=self._work, name=f"rmqcluster bus {name} functions", daemon=True).start()

    # ---- Presence ----

    def peers(self) -> list[Peer]:
        """Return all instances, including this one, sorted by name.

        A new instance appears within seconds, and a silent one disappears after three intervals.
        """
        self._post.connection.check_process()
        return sorted([self.me, *self._post.peers], key=lambda peer: (peer.name, peer.instance))

    @property
    def is_connected(self) -> bool:
        """Whether this instance can receive messages from the bus now."""
        return self._post.is_listening

    def wait(self, timeout: float) -> None:
        """Wait until the bus is connected. Raises TimeoutError, or `Refused` if the account may not use the bus."""
        self._post.connection.check_process()
        if not self._post.has_answer.wait(timeout):
            raise TimeoutError(f"no server of the bus answered within {timeout:g} s")
        if self._post.refusal is not None:
            raise self._post.refusal

    def on_joined(self, function: Callable[[Peer], object]) -> None:
        """Have `function` called with each peer that appears. It replaces any function that was set before."""
        self._on_joined = function

    def on_left(self, function: Callable[[Peer], object]) -> None:
        """Have `function` called with each peer that closes or falls silent. It replaces any that was set before."""
        self._on_left = function

    @property
    def ignored(self) -> Counter[str]:
        """The number of received messages that were dropped, by reason, such as that they were invalid or too many."""
        return self._post.ignored

    # ---- Messages ----

    def on(self, topic: str, function: Callable[[Message], object]) -> None:
        """Have `function` called with each message of this topic. It replaces any earlier function for the topic.

        If the message comes from a peer's `ask`, the function's return value is sent back as the answer.
        """
        self._functions[topic] = function

    def publish(self, topic: str, value: Any = None) -> int:
        """Send `value` to all other instances, and return how many of them are currently known.

        Delivery is not guaranteed. The value is sent as JSON, so a tuple arrives as a list. Raises TypeError or
        ValueError if JSON cannot represent it, a key is not text or the message exceeds 64 KiB, and `Full` if 10,000
        messages are already waiting for a server.
        """
        self._post.send(PUBLISH, {"topic": topic, "value": value})
        return len(self._post.peers)

    def send(self, peer: Peer, topic: str, value: Any = None) -> None:
        """Send `value` to one peer. Delivery is not guaranteed."""
        self._post.send(PUBLISH, {"topic": topic, "value": value, "to": peer.instance})

    def ask(self, topic: str, value: Any = None, timeout: float = ANSWER_SECONDS) -> Answers:
        """Send `value` to all other instances, and wait up to `timeout` seconds for their answers.

        Each peer answers with the result of the function that it has set for the topic with `on`. Only the answers of
        peers that are known when the call begins are collected. If none is known, nothing is sent.
        """
        self._post.connection.check_process()
        question_id = uuid.uuid4().hex
        question = _Question({peer.instance: peer for peer in self._post.peers})
        if not question.waiting:
            return question.answers
        self._questions[question_id] = question
        try:
            self._post.send(ASK, {"topic": topic, "value": value, "question": question_id})
            question.is_answered.wait(timeout)
        finally:
            del self._questions[question_id]
        timed_out = dict.fromkeys(list(question.waiting.values()), f"no answer within {timeout:g} s")
        return Answers(dict(question.answers.values), question.answers.failures | timed_out)

    def hand_over(self, delivery: Delivery, to: Peer | str, timeout: float = HAND_OVER_SECONDS) -> Peer:
        """Move a message to the inbox of a peer of the same account, acknowledge it here, and return that peer.

        `to` is a peer, or a capability that the peer must have. Raises `NotHandedOver` if no such peer has an inbox or
        the message was passed on too often, and the errors of a publish. You must then settle the message yourself.
        If the acknowledgement is lost with its connection, the peer has the message, and it is also delivered again.
        """
        self._post.connection.check_process()
        if isinstance(to, Peer) and to.account not in ("", self._hand_over.account):
            # Inboxes are found by name within our account, so another instance of that name would get it.
            raise NotHandedOver(f"instance {to.name} uses another account; choose a peer of {self._hand_over.account}")
        ends_at = time.monotonic() + timeout
        candidates = [to] if isinstance(to, Peer) else self._capable_peers(to)
        for peer in random.sample(candidates, len(candidates)):
            with suppress(Returned):  # This peer has no inbox, so try the next.
                self._hand_over.give(delivery, peer, max(0.0, ends_at - time.monotonic()))
                return peer
        description = f"instance {to.name}" if isinstance(to, Peer) else f'other instance with the capability "{to}"'
        raise NotHandedOver(f"no {description} reads an inbox")

    def _capable_peers(self, capability: str) -> list[Peer]:
        """Return the peers that have a capability and use our account. Only those can be handed a message."""
        same_account = [peer for peer in self._post.peers if peer.account == self._hand_over.account]
        return [peer for peer in same_account if capability in peer.capabilities]

    def inbox(self, *, window: int = 0) -> Consumer:
        """Return a consumer of the messages that peers hand over to this instance, even while it is down.

        Peers can hand messages over only after the first call has created the inbox. `window` is as in `Consumer`.
        """
        return self._hand_over.inbox(window)

    # ---- Invalidation of cached values ----

    def changed(self, name: str) -> None:
        """Notify the watchers of `name`, in all instances including this one, that their copy is out of date."""
        self._post.connection.check_process()
        self._tell_watchers(name)
        self._post.send(INVALIDATE, {"name": name})

    def watch(self, name: str, function: Callable[[], None]) -> None:
        """Call `function` as soon as the value `name` may have changed. It runs on any thread, and must not block."""
        self._watchers.setdefault(name, []).append(function)

    # ---- Closing ----

    def close(self, timeout: float = CLOSE_SECONDS) -> None:
        """Notify the peers that this instance is leaving, and disconnect."""
        if self._post.connection.is_inherited:
            return
        self._post.close(timeout)
        self._hand_over.close(timeout)
        self._calls.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _work(self) -> None:
        """Run the application's callbacks one at a time, until the bus is closed. This has a thread of its own."""
        while True:
            try:
                call = self._calls.get()
            except queue.Empty:
                return
            try:
                call()
            except Exception:
                log.exception("%s: a function of the bus failed", self.me.name)

    def _call(self, message: Message, question_id: str | None) -> None:
        """Call the function for a message's topic. For a question, also send back the result or the failure."""
        function = self._functions.get(message.topic)
        answer = {"to": message.sender.instance, "question": question_id}
        if question_id is None:
            if function is not None:
                function(message)
            return
        if function is None:
            self._post.send(ANSWER, answer | {"failure": "it has no function for this"})
            return
        try:
            self._post.send(ANSWER, answer | {"value": function(message)})
        except Exception as error:
            self._post.send(ANSWER, answer | {"failure": f"{type(error).__name__}: {error}"[:1000]})
            raise

    def _tell_watchers(self, name: str) -> None:
        """Call each function that watches the value `name`, and log any exception that it raises."""
        for function in self._watchers.get(name, ()):
            try:
                function()
            except Exception:
                log.exception("%s: a function that watches %s failed", self.me.name, printable(name, 80))

    # ---- Everything below runs on the connection's thread. ----

    def read(self, letter: Letter, sender: Peer) -> None:
        """Act on a peer's letter, unless it is addressed to another instance."""
        content = letter.content
        if content.get("to", self.me.instance) != self.me.instance:
            return
        if letter.kind == INVALIDATE:
            self._tell_watchers(str(content.get("name")))
        elif letter.kind == ANSWER:
            self._note_answer(sender, content)
        else:
            message = Message(sender, str(content.get("topic")), content.get("value"))
            question_id = str(content["question"]) if letter.kind == ASK and "question" in content else None
            if not self._calls.put(sender.instance, partial(self._call, message, question_id)):
                self._post.ignored["came too fast"] += 1

    def _note_answer(self, sender: Peer, content: dict[str, Any]) -> None:
        """Record a peer's answer, and wake the caller of `ask` if it was the last. Ignore one that is not expected."""
        question = self._questions.get(str(content.get("question")))
        peer = question.waiting.pop(sender.instance, None) if question is not None else None
        if question is None or peer is None:
            return
        if "failure" in content:
            question.answers.failures[peer] = printable(str(content["failure"]), 1000)
        else:
            question.answers.values[peer] = content.get("value")
        if not question.waiting:
            question.is_answered.set()

    def joined(self, peer: Peer) -> None:
        """Warn if a new peer has another `configuration`, and queue the call of the `on_joined` function."""
        if peer.configuration and self.me.configuration not in (peer.configuration, ""):
            log.warning("%s and its peer %s are configured differently", self.me.name, peer.name)
        if self._on_joined is not None:
            self._calls.put(PRESENCE, partial(self._on_joined, peer))

    def left(self, peer: Peer) -> None:
        """Queue the call of the `on_left` function for a peer that has closed or fallen silent."""
        if self._on_left is not None:
            self._calls.put(PRESENCE, partial(self._on_left, peer))

    def missed(self) -> None:
        """Notify all watchers, because a letter that was missed may have announced any change."""
        for name in list(self._watchers):
            self._tell_watchers(name)
