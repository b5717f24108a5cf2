"""Asks the brokers whom they see, and keeps their latest answers for the loop.

This member's broker is asked regularly. Peers are asked only while the loop wants that, which is mostly when Redis does
not have their announcements. There are two threads, so that waiting for a lost peer does not delay the questions to our
own broker.

A broker's view counts for two heartbeats, and at least for ANSWER_SECONDS_MIN. After that, the broker's state is
unknown. While one broker is frozen, the healthy ones are slow to list their peers, so answers do not age during such a
wait.
"""

import threading
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace

from rmqcluster.cluster.core.evidence import ANSWER_SECONDS_MIN, WAITING_SECONDS_MAX, answer_seconds
from rmqcluster.cluster.core.model import DiskReport, Policy, Silence, View
from rmqcluster.cluster.core.records import BrokerFacts
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.supervisor.agent.ports import BrokerApi, Clock

UNSETTLED_SECONDS = 0.3  # between requests while something is changing
CALM_SECONDS = 2.5  # between requests at rest, when a line in the broker's log signals any change of its peers
CALM_AFTER_SECONDS = 10.0  # how long nothing must change before that slower pace begins
PEERS_SECONDS = 2.0  # after this long, a round of requests to peers begins no further one
BY_COMMAND_SECONDS = 3.0  # between questions to a peer without an address, since each starts an Erlang VM
READ_AGAIN_SECONDS = 5.0  # before the stamp is read again after a failure, since each try starts an Erlang VM
LOST_SECONDS = 1.0  # between rounds of requests to the members that the operator has given up
GAP_SECONDS = 10.0  # a longer gap between rounds means that this process was paused, so a silence is timed again
SLOW_SECONDS = 2.0  # a request that takes longer has waited for a peer


@dataclass(frozen=True, slots=True)
class ProbeAnswers:
    """The latest answers of the brokers and of the peers' supervisors. Times are monotonic seconds."""

    facts: BrokerFacts | None = None  # of this member's broker
    at: float = 0.0  # when `facts` were requested
    trouble: str = ""  # why the last request to this member's broker failed
    peers: Mapping[str, tuple[View, float]] = field(default_factory=dict)  # with the time of the request
    # These never expire: generations only rise, so an old answer stays true.
    disks: Mapping[str, DiskReport] = field(default_factory=dict)
    silence: Silence | None = None  # whether, and since when, the members that were given up are silent
    provisioned: BrokerFacts | None = None  # the facts that include the broker's stamp
    provisioned_since: float = 0.0  # `provisioned` was read after this time

    def peer_views(self, announced: Collection[str] = (), not_before: float = 0.0) -> dict[str, View]:
        """Return each peer's view. A peer in `announced` is left out if its answer is from before `not_before`.

        Such a peer's announcement is usually newer, and the old answer could name a broker that has died since.
        """
        return {
            node: view
            for node, (view, asked_at) in self.peers.items()
            if node not in announced or asked_at >= not_before
        }


class Prober:
    """Collects the answers that the loop needs.

    The loop says what it needs through the `want_` methods and `watch_lost`, and reads `answers`. One thread calls
    `step`, and another `step_peers`.
    """

    def __init__(self, api: BrokerApi, policy: Policy, clock: Clock) -> None:
        self._api = api
        self._policy = policy
        self._clock = clock
        self._lock = threading.Lock()
        self._answers = ProbeAnswers()
        self._wanted_peers: Mapping[str, str] = {}
        self._wanted_disks: Mapping[str, str] = {}
        self._lost: Mapping[str, tuple[str, ...]] = {}
        self._last_asked_at: dict[str, float] = {}  # by address, or by node name for a peer without one
        self._provisioned_since: float | None = None
        self._provisioning_read_at = float("-inf")
        self._waiting = (0.0, float("-inf"))  # the start and end of the period in which answers do not age
        self._due_at = self._calm_at = 0.0
        self.unread = ""  # why the broker's stamp could not be read; nothing is provisioned meanwhile
        self.active = False  # set by the loop while the broker is up and can be asked
        self.settled = False  # set by the loop while nothing is changing
        self.on_answer: Callable[[], None] = lambda: None
        self.wake: Callable[[], None] = lambda: None

    def want_peers(self, addresses: Mapping[str, str]) -> None:
        """Set the peers whose brokers are asked directly, as a mapping from node name to "host:port".

        A peer whose address is "" is asked by a command.
        """
        self._wanted_peers = addresses

    def want_disks(self, addresses: Mapping[str, str]) -> None:
        """Set the peers whose supervisors are asked about their disks, as a mapping from node name to "host:port".

        They are asked even while this member's broker is down.
        """
        is_new_request = bool(addresses) and not self._wanted_disks
        self._wanted_disks = addresses
        if is_new_request:
            self.wake()

    def watch_lost(self, addresses: Mapping[str, tuple[str, ...]]) -> None:
        """Set the given-up members that are asked for a sign of life, with their addresses.

        After any change, their silence is counted from zero.
        """
        if addresses != self._lost:
            with self._lock:
                self._lost = addresses
                self._answers = replace(self._answers, silence=None)
            self.wake()

    def want_provisioned(self, since: float | None) -> None:
        """Ask for one reading of the broker's stamp that is newer than `since`. None means that none is needed."""
        if since != self._provisioned_since:
            self._provisioned_since = since
            self.unread = ""
            with self._lock:
                self._answers = replace(self._answers, provisioned=None)
            self.wake()

    def ask_lost(self) -> Silence | None:
        """Ask the given-up members for a sign of life now, and return their answers or the length of their silence.

        Returns None if there is nobody to ask, if this machine cannot ask, or if the list of members changed meanwhile.
        """
        lost = self._lost
        asked_at = self._clock.monotonic()
        try:
            answers = self._api.signs_of_life(lost) if lost else None
        except BrokerUnavailable:
            answers = None
        with self._lock:
            previous = self._answers.silence
            silence = None
            if answers is not None and lost is self._lost:
                silence_continues = (
                    previous is not None and not (answers or previous.answers) and asked_at - previous.at <= GAP_SECONDS
                )
                since = previous.since if previous is not None and silence_continues else asked_at
                silence = Silence(frozenset(lost), since, asked_at, answers)
            self._answers = replace(self._answers, silence=silence)
        return silence

    def answers(self, not_before: float) -> ProbeAnswers:
        """Return the latest answers, without the views that have expired.

        Our own broker's facts are also dropped if they were requested before `not_before`.
        """
        with self._lock:
            answers = self._answers
            (waiting_since, waiting_until) = self._waiting
        now = self._clock.monotonic()
        # While a request waits for a frozen peer, the answers' clock stands still, for at most WAITING_SECONDS_MAX.
        is_waiting = now < waiting_until and not answers.trouble
        effective_now = max(waiting_since, now - WAITING_SECONDS_MAX) if is_waiting else now
        oldest_valid_at = effective_now - answer_seconds(self._policy)
        if answers.at < max(not_before, oldest_valid_at):
            answers = replace(answers, facts=None)
        current_peers = {
            node: (view, asked_at) for node, (view, asked_at) in answers.peers.items() if asked_at >= oldest_valid_at
        }
        return replace(answers, peers=current_peers)

    def step(self) -> float:
        """Ask this member's broker once, and wake the loop if there is news. Return the seconds until the next step."""
        if not self.active:
            with self._lock:
                # An earlier failure says nothing about the next boot.
                self._answers = replace(self._answers, trouble="")
            return self._policy.heartbeat_seconds
        asked_at = self._clock.monotonic()
        (waiting_since, waiting_until) = self._waiting
        waiting_since = waiting_since if asked_at < waiting_until and not self._answers.trouble else asked_at
        self._waiting = (waiting_since, float("inf"))
        try:
            facts = self._api.facts()
            trouble = ""
        except BrokerUnavailable as error:
            facts = None
            trouble = str(error)
        now = self._clock.monotonic()
        with self._lock:
            # After a slow answer, extend the waiting period: the peers' brokers have waited too, and need time
            # for their next answers.
            if facts and now - asked_at > SLOW_SECONDS:
                waiting_until = now + ANSWER_SECONDS_MIN
            self._waiting = (waiting_since, waiting_until)
            previous = self._answers
            self._answers = replace(
                previous, facts=facts or previous.facts, at=asked_at if facts else previous.at, trouble=trouble
            )
        is_news = (
            not self.settled
            or (facts, trouble) != (previous.facts, previous.trouble)
            or now - previous.at > ANSWER_SECONDS_MIN
        )
        if is_news:  # at rest, the same answer again is not worth a tick
            self.on_answer()
        # Stay alert after an early wake-up too: the broker may log a peer's change before its list shows it.
        if is_news or trouble or asked_at < self._due_at:
            self._calm_at = now + CALM_AFTER_SECONDS
        # A broker with a connection limit is never asked at the slow pace: it logs nothing when it fills up.
        may_fill_up = facts is not None and facts.is_full is not None
        pause = max(self._pause(), CALM_SECONDS) if now >= self._calm_at and not may_fill_up else self._pause()
        self._due_at = now + pause
        return pause

    def step_peers(self) -> float:
        """Make one round of the slow requests: to peers, and for the stamp. Return the seconds until the next round."""
        if self._lost:  # this member is recovering alone, so it has no other peers
            self.ask_lost()
            self.on_answer()
            return LOST_SECONDS
        if not (self.active or self._wanted_peers or self._wanted_disks):
            return self._policy.heartbeat_seconds
        seconds_since_read = self._clock.monotonic() - self._provisioning_read_at
        may_read_stamp = seconds_since_read >= (READ_AGAIN_SECONDS if self.unread else 0.0)
        if self.active and self._provisioned_since is not None and self._answers.provisioned is None and may_read_stamp:
            self._ask_provisioned(self._provisioned_since)
        if self._wanted_peers or self._wanted_disks:
            self._ask_peers()
            self.on_answer()
        return self._pause()

    def _ask_provisioned(self, since: float) -> None:
        """Read what the broker was provisioned with. That takes a slow command, so the peers' thread does it."""
        trouble = ""
        self._provisioning_read_at = self._clock.monotonic()
        try:
            facts = self._api.provisioned()
        except BrokerUnavailable as error:
            facts = None
            trouble = f"what was provisioned cannot be read: {error}"
        with self._lock:
            if since == self._provisioned_since:
                self.unread = trouble
                self._answers = replace(self._answers, provisioned=facts, provisioned_since=since)
        self.on_answer()

    def _pause(self) -> float:
        """Return the usual pause between requests, which is short while something is changing or failing."""
        at_rest = self.settled and not self._answers.trouble
        return self._policy.heartbeat_seconds if at_rest else UNSETTLED_SECONDS

    def _ask_peers(self) -> None:
        """Ask the wanted peers, beginning with those that were asked longest ago.

        No request begins after PEERS_SECONDS. The peers that were left out come first in the next round, so a silent
        peer cannot starve the others.
        """
        began_at = self._clock.monotonic()
        requests = [(node, address, self._ask_view) for node, address in self._wanted_peers.items()]
        requests += [(node, address, self._ask_disk) for node, address in self._wanted_disks.items()]
        last_asked_at = {
            address or node: self._last_asked_at.get(address or node, float("-inf")) for node, address, _ in requests
        }

        def longest_ago_first(request: tuple[str, str, object]) -> tuple[float, str]:
            node, address, _ = request
            return last_asked_at[address or node], address

        for node, address, ask in sorted(requests, key=longest_ago_first):
            asked_at = self._clock.monotonic()
            if asked_at - began_at > PEERS_SECONDS:
                return
            if not address and asked_at - last_asked_at[node] < BY_COMMAND_SECONDS:
                continue
            self._last_asked_at[address or node] = asked_at
            # A peer that does not answer stays unknown. The rule that waits for it names it in the status.
            with suppress(BrokerUnavailable):
                ask(node, address)

    def _ask_view(self, node: str, address: str) -> None:
        asked_at = self._clock.monotonic()
        view = self._api.peer_view(node, address)
        with self._lock:
            self._answers = replace(self._answers, peers={**self._answers.peers, node: (view, asked_at)})

    def _ask_disk(self, node: str, address: str) -> None:
        disk = self._api.peer_disk(address)
        with self._lock:
            self._answers = replace(self._answers, disks={**self._answers.disks, node: disk})
