"""Measures this member's links, and exchanges link reports with the other supervisors.

Each supervisor passes on the reports that it has, so two members learn of each other through a third while their own
link is down. Every probe and request runs on a thread of its own, so that a bad link delays no other.

Probes are new TCP connections to the brokers' port. They need no further open port, whereas an existing connection
would hide losses, and an idle one carries no large packet.
"""

import math
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Protocol

from rmqcluster.cluster.core import evidence, limping
from rmqcluster.cluster.core.links import (
    RECENT_ROUNDS,
    REDIS,
    ROUNDS_KEPT,
    STALLING_PERCENT,
    STEADY_PERCENT,
    Link,
    LinkReport,
    LinkView,
    Needs,
    Round,
    judge_rounds,
)
from rmqcluster.cluster.core.model import BrokerPhase, Observation
from rmqcluster.cluster.rules.set_aside import own_report
from rmqcluster.supervisor.agent.ports import Clock
from rmqcluster.supervisor.agent.stall_watch import StallWatch

# The pause between rounds, and the small probes in each: at rest, and while anything looks wrong.
CALM_SECONDS = 4.0
CALM_PROBES = 4
ALERT_SECONDS = 1.0
ALERT_PROBES = 16
NEEDS_SECONDS = 5.0  # between two readings of what the queues need
NEEDS_KEPT_SECONDS = 45.0  # how long such a reading counts
PROBED_SECONDS = 30.0  # how long a round trip is reported if no further probe can be sent
ISOLATED_FAILURES = 10  # so many failed requests to each peer, with no answer from any, mean that nobody is there

AgedReports = Sequence[tuple[LinkReport, float]]  # each with its age in seconds


class Network(Protocol):
    """The slow calls of a `LinkWatch`. Each returns None if it has no result."""

    def probe(self, host: str, port: int, count: int, *, large_port: int, must_listen: bool) -> Round | None:
        """Send one round of probes. With `must_listen`, a refusal counts as no answer."""
        ...

    def fetch(self, host: str, port: int) -> AgedReports | None:
        """Ask a supervisor for the reports that it has."""
        ...

    def own_port(self) -> int | None:
        """Find the port on which this member's broker accepts other brokers."""
        ...

    def needs(self) -> Needs | None:
        """Ask this member's broker which members the queues need."""
        ...


@dataclass(slots=True)
class _Peer:
    """What is known of another member, or of Redis. `port` is that of its supervisor, or of Redis."""

    host: str
    port: int
    rounds: tuple[Round, ...] = ()
    link: Link | None = None
    probed_at: float = -math.inf
    report: LinkReport | None = None
    made_after: float = -math.inf
    failures: int = 0  # the requests to it that have failed since any peer last answered


def _aged(link: Link, age_seconds: float) -> Link:
    """Return the link, without its round trips if they are too old to show that it works."""
    return link if age_seconds <= PROBED_SECONDS else replace(link, small_seconds=None, large_seconds=None)


class LinkWatch:
    """The loop calls `follow` and `view`, a thread of its own calls `step`, and the HTTP server calls `reports`."""

    def __init__(
        self,
        network: Network,
        clock: Clock,
        spawn: Callable[[Callable[[], None]], None],
        stalls: StallWatch,
        redis: tuple[str, int] | None,
        *,
        brokers_use_tls: bool = False,
    ) -> None:
        """`spawn` calls its argument on another thread. `redis` is None if Redis has no single address."""
        self._brokers_use_tls = brokers_use_tls
        self._network = network
        self._clock = clock
        self._spawn = spawn
        self._stalls = stalls
        self.redis = redis
        self._lock = threading.Lock()
        self._observation: Observation | None = None
        self._own: LinkReport | None = None
        self._accepts_logins = False
        self._yields_since: float | None = None
        self._peers: Mapping[str, _Peer] = {}
        self._under_way: set[tuple[str, str]] = set()
        self._port = 0
        self._port_of_boot: float | None = None
        self._needs: tuple[Needs | None, float] = (None, -math.inf)  # with the time of that reading
        self._round_at = -math.inf
        self._newcomer_at = 0.0
        self.on_news: Callable[[], None] = lambda: None

    def follow(self, o: Observation, *, accepts_logins: bool = False) -> None:
        """Update this member's report, and the list of its peers. This never blocks."""
        own = own_report(o, self._own.is_paused if self._own is not None else None)
        with self._lock:
            self._observation = o
            self._own = own
            self._accepts_logins = accepts_logins
            begins_to_yield = own.yields and self._yields_since is None
            self._yields_since = (self._yields_since or self._clock.monotonic()) if own.yields else None
            self._peers = {node: self._peer_at(node, *address) for node, address in self._addresses(o).items()}
        if begins_to_yield:  # A member that stalls may not be awake at the next round.
            self._fetch_all()

    def _addresses(self, o: Observation) -> dict[str, tuple[str, int]]:
        """Return whom to probe. As long as Redis is readable, the heartbeats prove its link."""
        recorded = dict(o.disk.marker.supervisors if o.disk.marker is not None else ())
        announced = {node: peer.http for node, peer in evidence.others(o).items() if peer.http}
        addresses = {
            node: (node.partition("@")[2], int(address.rpartition(":")[2]))
            for node, address in (recorded | announced).items()
            if node != o.me
        }
        return addresses | ({REDIS: self.redis} if self.redis is not None and o.store is None else {})

    def _peer_at(self, node: str, host: str, port: int) -> _Peer:
        known = self._peers.get(node)
        return known if known is not None and (known.host, known.port) == (host, port) else _Peer(host, port)

    def view(self) -> LinkView:
        """Return the latest reports."""
        with self._lock:
            if self._own is None or self._observation is None:
                return LinkView()
            now = self._clock.monotonic()
            own = self._completed(self._own, self._observation, now)
            reports = {node: peer.report for node, peer in self._peers.items() if peer.report is not None}
            made_after = {node: self._peers[node].made_after for node in reports}
            failures = [peer.failures for node, peer in self._peers.items() if node != REDIS]
            is_isolated = min(failures, default=0) >= ISOLATED_FAILURES
            return LinkView(
                reports | {own.node: own},
                made_after | {own.node: now},
                self._yields_since,
                is_isolated,
                self._stalls.stalled_at,
                self._newcomer_at,
            )

    def _completed(self, own: LinkReport, o: Observation, now: float) -> LinkReport:
        """Add the measurements to this member's report, and take out what a stuck loop no longer knows."""
        needs, read_at = self._needs
        if now - read_at > NEEDS_KEPT_SECONDS:
            needs = None if o.broker.phase is BrokerPhase.READY else Needs()
        if now - o.now > limping.HEARD_SECONDS:
            own = replace(own, sees=None, has_redis=False, drain_of="")
        links = tuple(_aged(peer.link, now - peer.probed_at) for peer in self._peers.values() if peer.link is not None)
        return replace(
            own,
            port=self._port,
            links=links,
            stalled_percent=self._stalls.percent,
            needs=needs,
            accepts_logins=self._accepts_logins,
        )

    def reports(self) -> AgedReports:
        """Return the latest reports with their ages, for another supervisor."""
        view = self.view()
        now = self._clock.monotonic()
        return [(report, now - view.made_after[node]) for node, report in view.reports.items()]

    def step(self) -> None:
        """Begin a round of probes and requests, if one is due. Call this about every `ALERT_SECONDS`."""
        o = self._observation
        now = self._clock.monotonic()
        if o is None:
            return
        is_alert = self._is_alert(o)
        if not is_alert and now - self._round_at < CALM_SECONDS - ALERT_SECONDS / 2:
            return
        self._round_at = now
        self._fetch_all()
        if self._stalls.percent < STALLING_PERCENT:  # A starved member has no time to spare.
            count = ALERT_PROBES if is_alert else CALM_PROBES
            for node, peer in self._peers.items():
                self._begin("probe", node, partial(self._probe, o, node, peer, count))
        if o.broker.phase is BrokerPhase.READY and self._port_of_boot != o.broker.since:
            self._begin("port", o.me, partial(self._find_port, o.broker.since))
        wants_needs = limping.is_any_suspected(o) and limping.aside(o) is None and o.broker.phase is BrokerPhase.READY
        if wants_needs and now - self._needs[1] >= NEEDS_SECONDS:
            self._begin("needs", o.me, self._read_needs)

    def _is_alert(self, o: Observation) -> bool:
        """Tell whether a probe has failed lately, or any member reports trouble."""
        recent = (probes for peer in self._peers.values() for probes in peer.rounds[-RECENT_ROUNDS:])
        return any(probes.symptom for probes in recent) or any(
            report.yields or report.stalled_percent >= STEADY_PERCENT or not all(link.is_sound for link in report.links)
            for report in o.links.reports.values()
        )

    def _begin(self, kind: str, node: str, call: Callable[[], None]) -> None:
        """Make a call on another thread, unless the last one of this kind for this node is still under way."""
        key = (kind, node)

        def run() -> None:
            self._under_way.add(key)
            try:
                call()
            finally:
                self._under_way.discard(key)

        if key not in self._under_way:
            self._spawn(run)

    def _probe(self, o: Observation, node: str, peer: _Peer, count: int) -> None:
        """Probe the port of the peer's broker, since that is the link on which clients depend.

        The supervisor's port stands in while that one is unknown, and for the large probe while the broker is not
        accepting connections. With TLS it also does so until there is a doubt, because Erlang 29 logs each large probe
        as a failed handshake.
        """
        port = peer.report.port if peer.report is not None and peer.report.port else peer.port
        report = limping.heard(o).get(node)
        listens = report is not None and report.sees is not None
        is_missed = o.view is not None and node not in o.view.running
        is_doubted = is_missed or any(earlier.lost_large for earlier in peer.rounds)
        large_port = port if listens and (is_doubted or not self._brokers_use_tls) else peer.port
        probes = self._network.probe(peer.host, port, count, large_port=large_port, must_listen=listens)
        if probes is None:
            return
        if limping.is_accepted(o, node):
            probes = replace(probes, accepts_loss=True)
        with self._lock:
            had_fault = peer.link is not None and bool(peer.link.fault)
            brokers_talk = o.view is not None and node in o.view.running
            peer.probed_at = self._clock.monotonic()
            peer.rounds = (*peer.rounds, probes)[-ROUNDS_KEPT:]
            peer.link = judge_rounds(node, port, peer.rounds, had_fault=had_fault, brokers_talk=brokers_talk)

    def _fetch_all(self) -> None:
        for node, peer in self._peers.items():
            if node != REDIS:
                self._begin("fetch", node, partial(self._fetch, peer))

    def _fetch(self, source: _Peer) -> None:
        """Ask one supervisor for its reports, and keep those that are newer than ours."""
        asked_at = self._clock.monotonic()
        answer = self._network.fetch(source.host, source.port)
        with self._lock:
            if answer is None:
                source.failures += 1
                return
            for peer in self._peers.values():
                peer.failures = 0
            for report, age_seconds in answer:
                self._keep(report, asked_at - age_seconds)
        if self._yields_since is not None or self._stalls.percent >= STALLING_PERCENT:
            self.on_news()

    def _keep(self, report: LinkReport, made_after: float) -> None:
        peer = self._peers.get(report.node)
        if peer is None or made_after <= peer.made_after:
            return
        if peer.report is None or peer.report.instance != report.instance:
            # The probes that failed while it was away say nothing about the link.
            peer.rounds = ()
            peer.link = None
            self._newcomer_at = self._clock.monotonic()
        peer.report = report
        peer.made_after = made_after

    def _find_port(self, booted_at: float) -> None:
        if port := self._network.own_port():
            self._port = port
            self._port_of_boot = booted_at

    def _read_needs(self) -> None:
        asked_at = self._clock.monotonic()
        if (needs := self._network.needs()) is not None:
            self._needs = (needs, asked_at)
