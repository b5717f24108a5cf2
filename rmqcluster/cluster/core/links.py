"""The records that describe the network between the members and a member that limps, and how links are judged.

A member *limps* if a lasting fault of its links or its host keeps clients waiting, although nothing has died. Each
supervisor measures its own links, and the supervisors exchange a `LinkReport` without Redis. `limping.py` draws the
conclusions, which are announced as `LinkFindings`.

A *round* is a few probes that are sent at once. Rounds follow each other every second while anything looks wrong. They
are counted and not timed, so that a stall of the measuring process is not taken for a fault of its links.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum, auto

REDIS = "Redis"  # stands for Redis where a peer's node name is expected
LINKS_PATH = "/links"  # where a supervisor serves the reports that it has

ROUNDS_KEPT = 14
FAULT_ROUNDS = 11  # so many bad rounds among those are a fault; a cut of 8 s spoils nine at most
ENDING_ROUNDS = 3  # so many good rounds in a row end a fault
RECENT_ROUNDS = 8
SUSPECT_ROUNDS = 3  # so many bad rounds among the recent ones make a link unsound
# A loss of 5 % each way, which TCP hides, fails 10 % of the round trips. One of 20 % fails 36 %.
LOSSY_SHARE = 0.25
# On a link that is this slow, a missing answer may only be late, as it is behind a full queue.
CONGESTED_SECONDS = 0.4

STALL_WINDOW_SECONDS = 24.0
STALLING_PERCENT = 60  # more than one stall can make up, however long it is
STEADY_PERCENT = 20  # a host that stalls for less of the time is sound


class FaultKind(StrEnum):
    """What is wrong with a link or a host. The values are announced, and a later release may add some."""

    NO_NAME = auto()
    NO_ANSWER = auto()
    LARGE_PACKETS_LOST = auto()
    LOSSY = auto()
    STALLING = auto()


@dataclass(frozen=True, slots=True)
class Link:
    """What one member has measured on its way to a peer, or to Redis."""

    peer: str
    port: int
    fault: str = ""  # a `FaultKind`, once it has lasted
    is_sound: bool = True  # False already while a fault is only suspected
    loss_percent: int = 0  # of the round trips of small packets
    small_seconds: float | None = None  # the round trip of a small packet; None if none has come back lately
    large_seconds: float | None = None
    has_connected: bool = False  # the peer's broker or supervisor has lately accepted a probe's connection


@dataclass(frozen=True, slots=True)
class Needs:
    """Which members the queues need, as far as one broker knows without asking another."""

    # Members without which a replicated queue has no majority, each with the label of one such queue.
    voters: tuple[tuple[str, str], ...] = ()
    only_copy: str = ""  # the label of a durable queue that is in use, and that only this broker has
    clients: int = 0  # this broker's connections
    # Other members with the only copy of a durable queue that is used through this broker, each with the label of one
    # such queue.
    used_copies: tuple[tuple[str, str], ...] = ()
    has_unnamed_links: bool = False  # it is known to run federation links in a cluster that has no name


@dataclass(frozen=True, slots=True)
class LinkReport:
    """What one supervisor tells the others directly. It has all that is needed to set a member aside without Redis."""

    node: str
    instance: str
    host: str
    port: int = 0  # on which its broker accepts other brokers; 0 if unknown
    links: tuple[Link, ...] = ()
    stalled_percent: int = 0  # how much of the recent time it could not run
    is_up: bool = False  # its broker has booted on a working disk, and is neither drained nor stopping
    sees: frozenset[str] | None = None  # the members that its broker sees running
    has_redis: bool = False
    is_paused: bool | None = None  # according to its last reading of Redis
    may_set_aside: bool = False  # its settings allow that
    drain_of: str = ""  # the member whose drain is requested in Redis, for one that cannot read it there
    is_draining: bool = False  # it has begun an ordinary drain
    needs: Needs | None = None  # read only while a fault is suspected
    yields: bool = False  # it is set aside, or is about to be
    is_aside: bool = False
    accepts_logins: bool = False  # its last login check has succeeded on every listener that could be tested
    accepted_links: tuple[tuple[str, str], ...] = ()  # the pairs of members whose losses its settings accept

    @property
    def reaches(self) -> tuple[str, ...]:
        """The peers that have lately acknowledged a large packet, over a sound link."""
        peers = (link.peer for link in self.links if link.is_sound and link.large_seconds is not None)
        return tuple(sorted(peer for peer in peers if peer != REDIS))


@dataclass(frozen=True, slots=True)
class LinkView:
    """The latest reports that one supervisor has, by node name. Its own is among them."""

    reports: Mapping[str, LinkReport] = field(default_factory=dict)
    made_after: Mapping[str, float] = field(default_factory=dict)  # each report was made at this time or later
    yields_since: float | None = None  # since when its own report has said `yields`
    is_isolated: bool = False  # no other supervisor has answered, many times in a row
    stalled_at: float = 0.0  # when its own last stall ended
    newcomer_at: float = 0.0  # when it last heard a run of another supervisor for the first time


@dataclass(frozen=True, slots=True)
class Aside:
    """The last time that this member was set aside."""

    since: float
    count: int = 1  # how often that has happened in quick succession
    ended_at: float | None = None


@dataclass(frozen=True, slots=True)
class LinkFault:
    """A lasting fault of the link between two members, of one member's link to Redis, or of one member's host."""

    nodes: tuple[str, ...]
    hosts: tuple[str, ...]
    kind: str  # a `FaultKind`
    port: int = 0
    percent: int = 0  # of the round trips that are lost, or of the time that is stalled

    def __str__(self) -> str:
        places = zip(self.nodes, self.hosts, strict=False)
        ends = " and ".join(host if node == REDIS else f"{host} ({node})" for node, host in places)
        if self.kind == FaultKind.STALLING:
            return f"STALLS on {ends}: it stands still, or gets no processor, {self.percent} % of the time"
        symptoms: dict[str, str] = {
            FaultKind.NO_NAME: "a host name does not resolve",
            FaultKind.NO_ANSWER: f"no answer on port {self.port}",
            FaultKind.LARGE_PACKETS_LOST: "large packets are lost, and small ones pass",
            FaultKind.LOSSY: f"lossy, {self.percent} % of the round trips fail",
        }
        return f"BAD LINK between {ends}: {symptoms.get(self.kind, self.kind)}"


@dataclass(frozen=True, slots=True)
class LinkFindings:
    """What one supervisor concludes from all reports, for the status."""

    faults: tuple[LinkFault, ...] = ()
    limping: str | None = None  # the member without which the others would serve well
    aside: str | None = None  # the member that is set aside
    obstacle: str = ""  # why no member is set aside
    is_cut_off: bool = False  # this member reaches neither Redis nor any other member
    drainable: tuple[str, ...] = ()  # the members that `drain` would set aside in spite of the obstacle

    def has_fault(self, node: str) -> bool:
        """Tell whether this member stalls, or is at one end of a bad link to another node."""
        return any(node in fault.nodes and REDIS not in fault.nodes for fault in self.faults)

    def has_fault_without(self, node: str | None) -> bool:
        """Tell whether a fault of a host, or of a link between nodes, would be left without this member."""
        return any(node not in fault.nodes and REDIS not in fault.nodes for fault in self.faults)


def merged(announced: Iterable[LinkFindings | None]) -> LinkFindings:
    """Combine the findings of several members. Where they differ, one that knows who limps is believed first."""
    ranked = sorted(filter(None, announced), key=lambda findings: (findings.limping is None, not findings.obstacle))
    if not ranked:
        return LinkFindings()
    by_nodes = {fault.nodes: fault for findings in reversed(ranked) for fault in findings.faults}
    aside = next((findings.aside for findings in ranked if findings.aside), None)
    return replace(ranked[0], faults=in_order(by_nodes.values()), aside=aside, is_cut_off=False)


def in_order(faults: Iterable[LinkFault]) -> tuple[LinkFault, ...]:
    """Sort faults by their nodes, with those of the links to Redis last."""
    return tuple(sorted(faults, key=lambda fault: (REDIS in fault.nodes, fault.nodes)))


@dataclass(frozen=True, slots=True)
class Round:
    """The result of one round of probes. Nothing was `sent` if the peer's name did not resolve."""

    sent: int = 0
    answered: int = 0
    small_seconds: float | None = None  # the median round trip
    large_seconds: float | None = None
    lost_large: bool = False  # a connection was opened, but a large packet on it was not acknowledged
    accepts_loss: bool = False  # the operator has accepted that this link is lossy

    @property
    def symptom(self) -> FaultKind | None:
        """The fault that this round points to, or None if it is good."""
        if not self.sent:
            return FaultKind.NO_NAME
        if self.small_seconds is None:
            return FaultKind.NO_ANSWER
        if self.small_seconds > CONGESTED_SECONDS:
            return None
        if self.sent - self.answered >= LOSSY_SHARE * self.sent and not self.accepts_loss:
            return FaultKind.LOSSY
        return FaultKind.LARGE_PACKETS_LOST if self.lost_large else None


def judge_rounds(peer: str, port: int, rounds: Sequence[Round], *, had_fault: bool, brokers_talk: bool) -> Link:
    """Return the state of a link from its last rounds, oldest first.

    `brokers_talk` says that this member's broker sees the peer's. Unanswered probes are then no fault: the link is only
    very slow, or closed to new connections.
    """
    symptoms = [probes.symptom for probes in rounds]
    counts = Counter(filter(None, symptoms))
    fault = ""
    if any(symptoms[-ENDING_ROUNDS:]) and (had_fault or counts.total() >= FAULT_ROUNDS):
        fault = counts.most_common(1)[0][0].value
    is_sound = not fault and sum(map(bool, symptoms[-RECENT_ROUNDS:])) < SUSPECT_ROUNDS
    if brokers_talk and fault in (FaultKind.NO_NAME, FaultKind.NO_ANSWER):
        fault = ""
    sent = sum(probes.sent for probes in rounds)
    lost = sent - sum(probes.answered for probes in rounds)
    newest_first = rounds[::-1][:ENDING_ROUNDS]
    return Link(
        peer,
        port,
        fault,
        is_sound,
        loss_percent=round(100 * lost / sent) if sent else 100,
        small_seconds=_first_known(probes.small_seconds for probes in newest_first),
        large_seconds=_first_known(probes.large_seconds for probes in newest_first),
        has_connected=any(probes.lost_large or probes.large_seconds is not None for probes in rounds),
    )


def _first_known(times: Iterable[float | None]) -> float | None:
    return next((seconds for seconds in times if seconds is not None), None)


def stalled_percent(periods: Sequence[tuple[float, bool]]) -> int:
    """Return how much of the recent time was stalled. Each period has its seconds and whether it was, oldest first.

    A period counts for at most half of the window, so a single pause that is over is never a fault.
    """
    window_left = STALL_WINDOW_SECONDS
    stalled_seconds = 0.0
    for seconds, was_stalled in reversed(periods):
        counted_seconds = min(seconds, STALL_WINDOW_SECONDS / 2, window_left)
        window_left -= counted_seconds
        stalled_seconds += counted_seconds if was_stalled else 0.0
    return round(100 * stalled_seconds / STALL_WINDOW_SECONDS)
