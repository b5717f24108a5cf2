"""Queries brokers over their own ports, off the loop: mine regularly, peers only while they are needed.

Peers are asked directly when Redis does not hold what they list. A broker that does not answer is unknown; its
last answer counts for two heartbeats, and for at least some seconds while Redis has nothing newer.
My broker and the peers have a thread each: waiting for a lost peer must not make my own broker unknown.
A healthy broker is slow to list its peers while one of them is frozen, so answers do not age during that wait.
"""

import threading
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace

from rmqcluster.cluster.core.model import DiskReport, Policy, Silence, View
from rmqcluster.cluster.core.records import BrokerFacts
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.supervisor.agent.ports import BrokerApi, Clock

UNSETTLED_SECONDS = 0.3
CALM_SECONDS = 2.5  # between requests while nothing changes; the broker's log announces a peer that comes or goes
CALM_AFTER_SECONDS = 10.0
PEERS_SECONDS = 2.0
BY_COMMAND_SECONDS = 3.0  # between two questions to a peer without an address: each starts a virtual machine
READ_AGAIN_SECONDS = 5.0  # after a command that failed: each one starts a virtual machine
LOST_SECONDS = 1.0  # between two rounds of requests to members that are taken for lost
GAP_SECONDS = 10.0  # longest gap within one silence; a process that was paused starts again
ANSWER_SECONDS_MIN = 8.0  # how long an answer counts at least
SLOW_SECONDS = 2.0  # a request that takes longer has waited for a peer
WAITING_SECONDS_MAX = 25.0  # how much longer an answer may count because of such requests


@dataclass(frozen=True, slots=True)
class ProbeAnswers:
    """The brokers' last answers; `at` is monotonic seconds of the request."""

    facts: BrokerFacts | None = None
    at: float = 0.0
    trouble: str = ""
    peers: Mapping[str, tuple[View, float]] = field(default_factory=dict)  # with the time of the request
    disks: Mapping[str, DiskReport] = field(default_factory=dict)  # counters only rise: an old answer stays true
    silence: Silence | None = None  # of the members taken for lost
    provisioned: BrokerFacts | None = None  # as a command read it
    provisioned_since: float = 0.0  # the moment after which that was

    def peer_views(self, announced: Collection[str] = (), not_before: float = 0.0) -> dict[str, View]:
        """Whom the peers list; for a peer that also announces itself, only answers since `not_before`.

        Its announcements are usually newer by then; an older answer could name a broker that has died since.
        """
        return {node: view for node, (view, at) in self.peers.items() if node not in announced or at >= not_before}


class Prober:
    def __init__(self, api: BrokerApi, policy: Policy, clock: Clock) -> None:
        self._api, self._policy, self._clock = api, policy, clock
        self._lock = threading.Lock()
        self._answers = ProbeAnswers()
        self._wanted: Mapping[str, str] = {}
        self._wanted_disks: Mapping[str, str] = {}
        self._lost: Mapping[str, tuple[str, ...]] = {}
        self._asked: dict[str, float] = {}
        self._provisioned_since: float | None = None
        self._read_at = float("-inf")
        self._waiting = (0.0, float("-inf"))  # from when until when answers do not age
        self._due_at = self._calm_at = 0.0
        self.unread = ""  # why the provisioning state could not be read; meanwhile nothing is provisioned
        self.active = False  # the broker is up and can be asked
        self.settled = False
        self.on_answer: Callable[[], None] = lambda: None
        self.wake: Callable[[], None] = lambda: None

    def want_peers(self, addresses: Mapping[str, str]) -> None:
        """Which peers to ask directly (node name -> host:port); empty while Redis knows it, or it is not needed.

        A peer whose address is "" is asked by a command.
        """
        self._wanted = addresses

    def want_disks(self, addresses: Mapping[str, str]) -> None:
        """Whose supervisor to ask about its disk (node name -> host:port), also while my broker is down."""
        begins = bool(addresses) and not self._wanted_disks
        self._wanted_disks = addresses
        if begins:
            self.wake()

    def watch_lost(self, addresses: Mapping[str, tuple[str, ...]]) -> None:
        """Set whom to ask for a sign of life, and where; a change starts a new silence."""
        if addresses != self._lost:
            with self._lock:
                self._lost, self._answers = addresses, replace(self._answers, silence=None)
            self.wake()

    def want_provisioned(self, since: float | None) -> None:
        """Read once, by a command after that moment, what my broker was provisioned with; None: not needed."""
        if since != self._provisioned_since:
            self._provisioned_since, self.unread = since, ""
            with self._lock:
                self._answers = replace(self._answers, provisioned=None)
            self.wake()

    def ask_lost(self) -> Silence | None:
        """One round of requests to them, now. None when there is none to ask, or this machine cannot ask."""
        lost, asked_at = self._lost, self._clock.monotonic()
        try:
            answers = self._api.signs_of_life(lost) if lost else None
        except BrokerUnavailable:
            answers = None
        with self._lock:
            before, silence = self._answers.silence, None
            if answers is not None and lost is self._lost:
                goes_on = before is not None and not (answers or before.answers) and asked_at - before.at <= GAP_SECONDS
                since = before.since if before is not None and goes_on else asked_at
                silence = Silence(frozenset(lost), since, asked_at, answers)
            self._answers = replace(self._answers, silence=silence)
        return silence

    def answers(self, not_before: float) -> ProbeAnswers:
        """The newest answers; the facts are None when they are older than `not_before` or than an answer counts."""
        with self._lock:
            answers, (since, until) = self._answers, self._waiting
        now = self._clock.monotonic()
        aged_until = max(since, now - WAITING_SECONDS_MAX) if now < until and not answers.trouble else now
        limit = aged_until - max(2 * self._policy.heartbeat_seconds, ANSWER_SECONDS_MIN)
        if answers.at < max(not_before, limit):
            answers = replace(answers, facts=None)
        heard = {node: (view, at) for node, (view, at) in answers.peers.items() if at >= limit}
        return replace(answers, peers=heard)

    def step(self) -> float:
        """Ask my own broker. Returns the seconds until the next request is due."""
        if not self.active:
            with self._lock:
                self._answers = replace(self._answers, trouble="")  # it says nothing about the next boot
            return self._policy.heartbeat_seconds
        asked_at, (since, until) = self._clock.monotonic(), self._waiting
        since = since if asked_at < until and not self._answers.trouble else asked_at
        self._waiting = (since, float("inf"))
        try:
            facts, trouble = self._api.facts(), ""
        except BrokerUnavailable as error:
            facts, trouble = None, str(error)
        now = self._clock.monotonic()
        with self._lock:
            # The peers' brokers have waited too, and need time for their next answers.
            self._waiting = (since, now + ANSWER_SECONDS_MIN if facts and now - asked_at > SLOW_SECONDS else until)
            old = self._answers
            self._answers = replace(old, facts=facts or old.facts, at=asked_at if facts else old.at, trouble=trouble)
        is_news = not self.settled or (facts, trouble) != (old.facts, old.trouble) or now - old.at > ANSWER_SECONDS_MIN
        if is_news:  # at rest, the same answer again is not worth a tick
            self.on_answer()
        if is_news or trouble or asked_at < self._due_at:  # woken early: the list may change only after the log line
            self._calm_at = now + CALM_AFTER_SECONDS
        may_fill_up = facts is not None and facts.is_full is not None  # no line of the log announces that
        pause = max(self._pause(), CALM_SECONDS) if now >= self._calm_at and not may_fill_up else self._pause()
        self._due_at = now + pause
        return pause

    def step_peers(self) -> float:
        """One round of requests to the wanted peers. Returns the seconds until the next one is due."""
        if self._lost:  # no other peers exist then
            self.ask_lost()
            self.on_answer()
            return LOST_SECONDS
        if not (self.active or self._wanted or self._wanted_disks):
            return self._policy.heartbeat_seconds
        due = self._clock.monotonic() - self._read_at >= (READ_AGAIN_SECONDS if self.unread else 0.0)
        if self.active and self._provisioned_since is not None and self._answers.provisioned is None and due:
            self._ask_provisioned(self._provisioned_since)
        if self._wanted or self._wanted_disks:
            self._ask_peers()
            self.on_answer()
        return self._pause()

    def _ask_provisioned(self, since: float) -> None:
        """In this thread, since a command is slow."""
        trouble, self._read_at = "", self._clock.monotonic()
        try:
            found = self._api.provisioned()
        except BrokerUnavailable as error:
            found, trouble = None, f"what was provisioned cannot be read: {error}"
        with self._lock:
            if since == self._provisioned_since:
                self.unread = trouble
                self._answers = replace(self._answers, provisioned=found, provisioned_since=since)
        self.on_answer()

    def _pause(self) -> float:
        at_rest = self.settled and not self._answers.trouble
        return self._policy.heartbeat_seconds if at_rest else UNSETTLED_SECONDS

    def _ask_peers(self) -> None:
        """Ask the peers that are due, for at most two seconds or one request: a silent peer delays only itself."""
        began = self._clock.monotonic()
        wanted = [(node, address, self._ask_view) for node, address in self._wanted.items()]
        wanted += [(node, address, self._ask_disk) for node, address in self._wanted_disks.items()]
        last = {address or node: self._asked.get(address or node, float("-inf")) for node, address, _ in wanted}
        for node, address, ask in sorted(wanted, key=lambda one: (last[one[1] or one[0]], one[1])):
            asked_at = self._clock.monotonic()
            if asked_at - began > PEERS_SECONDS:
                return
            if not address and asked_at - last[node] < BY_COMMAND_SECONDS:
                continue
            self._asked[address or node] = asked_at
            with suppress(BrokerUnavailable):  # no answer is unknown; the rule that waits names the missing ones
                ask(node, address)

    def _ask_view(self, node: str, address: str) -> None:
        asked_at, view = self._clock.monotonic(), self._api.peer_view(node, address)
        with self._lock:
            self._answers = replace(self._answers, peers={**self._answers.peers, node: (view, asked_at)})

    def _ask_disk(self, node: str, address: str) -> None:
        disk = self._api.peer_disk(address)
        with self._lock:
            self._answers = replace(self._answers, disks={**self._answers.disks, node: disk})
