"""The running instances of applications know each other: one exchange, on which everybody hears everybody."""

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

WAITING_OF_EACH = 1000  # messages of one sender that wait to be handled here
PRESENCE = ""  # news of peers have room of their own
ANSWER_SECONDS = 5.0
CLOSE_SECONDS = 5.0
HAND_OVER_SECONDS = 30.0


@dataclass(frozen=True, slots=True)
class Message:
    """What an instance published, sent or asked."""

    sender: Peer
    topic: str
    value: Any


@dataclass(slots=True)
class Answers:
    """What each peer answered, or why it did not."""

    values: dict[Peer, Any] = field(default_factory=dict)
    failures: dict[Peer, str] = field(default_factory=dict)


@dataclass(slots=True)
class _Question:
    waiting: dict[str, Peer]  # those that have not answered yet, by instance
    answers: Answers = field(default_factory=Answers)
    is_answered: threading.Event = field(default_factory=threading.Event)


class Bus:
    """Connects this instance of an application to its peers, until `close`. Thread-safe.

    Choose a `name` that stays the same across restarts; the default is the host name. Callbacks run one at a time, on a
    thread of the bus. If you pass a `configuration` (any text), this instance warns of peers that passed a different
    one. Only a part of its hash is sent.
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
        host = socket.gethostname()
        name = host if name is None else name
        if not NAME.fullmatch(name):
            raise ConfigurationError(
                f'"{printable(name, 80)}" cannot name an instance; give letters, digits, . _ and -'
            )
        settings = settings or configured_bus()
        digest = sha256(configuration.encode()).hexdigest()[:12] if configuration else ""
        about = (
            host,
            version,
            datetime.now(UTC).timestamp(),
            digest,
            console,
            tuple(capabilities),
            dict(info or {}),
        )
        self.me = Peer(uuid.uuid4().hex, name, "", *about, interval_seconds=settings.interval_seconds, is_self=True)
        self._functions: dict[str, Callable[[Message], object]] = {}
        self._on_joined: Callable[[Peer], object] | None = None
        self._on_left: Callable[[Peer], object] | None = None
        self._watchers: dict[str, list[Callable[[], None]]] = {}
        self._questions: dict[str, _Question] = {}
        self._calls: FairQueue[Callable[[], object]] = FairQueue(WAITING_OF_EACH)
        self._hand_over = HandOver(settings.servers, name)
        self._post = Post(settings, self.me, self)
        threading.Thread(target=self._work, name=f"rmqcluster bus {name} functions", daemon=True).start()

    # Who is there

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
        self._on_joined = function

    def on_left(self, function: Callable[[Peer], object]) -> None:
        self._on_left = function

    @property
    def ignored(self) -> Counter[str]:
        """How many messages were not understood, or came faster than they could be handled, by reason."""
        return self._post.ignored

    # What is said

    def on(self, topic: str, function: Callable[[Message], object]) -> None:
        """Call `function` with each message of this topic. Its return value is the answer to a peer's `ask`."""
        self._functions[topic] = function

    def publish(self, topic: str, value: Any = None) -> int:
        """Send to all other instances. Returns how many are known; delivery is not guaranteed."""
        self._post.send(PUBLISH, {"topic": topic, "value": value})
        return len(self._post.peers)

    def send(self, peer: Peer, topic: str, value: Any = None) -> None:
        """Send to one peer; delivery is not guaranteed."""
        self._post.send(PUBLISH, {"topic": topic, "value": value, "to": peer.instance})

    def ask(self, topic: str, value: Any = None, timeout: float = ANSWER_SECONDS) -> Answers:
        """Ask all other instances, and wait up to `timeout` seconds for their answers."""
        self._post.connection.check_process()
        name, question = uuid.uuid4().hex, _Question({peer.instance: peer for peer in self._post.peers})
        if not question.waiting:
            return question.answers
        self._questions[name] = question
        try:
            self._post.send(ASK, {"topic": topic, "value": value, "question": name})
            question.is_answered.wait(timeout)
        finally:
            del self._questions[name]
        late = dict.fromkeys(list(question.waiting.values()), f"no answer within {timeout:g} s")
        return Answers(dict(question.answers.values), question.answers.failures | late)

    def hand_over(self, delivery: Delivery, to: Peer | str, timeout: float = HAND_OVER_SECONDS) -> Peer:
        """Move a message to the inbox of a peer of the same account, acknowledge it here, and return that peer.

        `to` is a peer, or a capability that the peer must have. Raises `NotHandedOver` if no such peer has an inbox or
        the message was passed on too often, and the errors of a publish. You must then settle the message yourself.
        """
        self._post.connection.check_process()
        if isinstance(to, Peer) and to.account not in ("", self._hand_over.account):
            # Inboxes are found by name within our account, so a namesake would get the message.
            raise NotHandedOver(f"instance {to.name} uses another account; choose a peer of {self._hand_over.account}")
        ends_at = time.monotonic() + timeout
        able = [to] if isinstance(to, Peer) else self._able(to)
        for peer in random.sample(able, len(able)):
            with suppress(Returned):  # it reads no inbox
                self._hand_over.give(delivery, peer, max(0.0, ends_at - time.monotonic()))
                return peer
        wanted = f"instance {to.name}" if isinstance(to, Peer) else f'other instance with the capability "{to}"'
        raise NotHandedOver(f"no {wanted} reads an inbox")

    def _able(self, capability: str) -> list[Peer]:
        """Only those of the same account can be given anything."""
        mine = [peer for peer in self._post.peers if peer.account == self._hand_over.account]
        return [peer for peer in mine if capability in peer.capabilities]

    def inbox(self) -> Consumer:
        """Return a consumer of the messages that peers hand over to this instance, even while it is down.

        Peers can hand messages over only after the first call has created the inbox.
        """
        return self._hand_over.inbox()

    # What everybody keeps a copy of

    def changed(self, name: str) -> None:
        """Notify the watchers of `name`, in all instances including this one, that their copy is out of date."""
        self._post.connection.check_process()
        self._tell_watchers(name)
        self._post.send(INVALIDATE, {"name": name})

    def watch(self, name: str, function: Callable[[], None]) -> None:
        """Call `function` as soon as the value `name` may have changed. It runs on any thread, and must not block."""
        self._watchers.setdefault(name, []).append(function)

    # The end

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
        while True:
            try:
                call = self._calls.get()
            except queue.Empty:
                return
            try:
                call()
            except Exception:
                log.exception("%s: a function of the bus failed", self.me.name)

    def _call(self, message: Message, question: str | None) -> None:
        function, answer = self._functions.get(message.topic), {"to": message.sender.instance, "question": question}
        if question is None:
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
        for function in self._watchers.get(name, ()):
            try:
                function()
            except Exception:
                log.exception("%s: a function that watches %s failed", self.me.name, printable(name, 80))

    # ---- all below runs on the connection's thread ----

    def read(self, letter: Letter, sender: Peer) -> None:
        content = letter.content
        if content.get("to", self.me.instance) != self.me.instance:
            return
        if letter.kind == INVALIDATE:
            self._tell_watchers(str(content.get("name")))
        elif letter.kind == ANSWER:
            self._note_answer(sender, content)
        else:
            message = Message(sender, str(content.get("topic")), content.get("value"))
            question = str(content["question"]) if letter.kind == ASK and "question" in content else None
            if not self._calls.put(sender.instance, partial(self._call, message, question)):
                self._post.ignored["came too fast"] += 1

    def _note_answer(self, sender: Peer, content: dict[str, Any]) -> None:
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
        if peer.configuration and self.me.configuration not in (peer.configuration, ""):
            log.warning("%s and its peer %s are configured differently", self.me.name, peer.name)
        if self._on_joined is not None:
            self._calls.put(PRESENCE, partial(self._on_joined, peer))

    def left(self, peer: Peer) -> None:
        if self._on_left is not None:
            self._calls.put(PRESENCE, partial(self._on_left, peer))

    def missed(self) -> None:
        for name in list(self._watchers):
            self._tell_watchers(name)
