"""Turns single probes into the state of a link, and single wake-ups into a share of stalled time. Pure.

A *round* is a few probes that are sent at once. Rounds follow each other every second while anything looks wrong. They
are counted and not timed, so that a stall of the measuring process is not taken for a fault of its links.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from rmqcluster.cluster.core.links import FaultKind, Link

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


def judge(peer: str, port: int, rounds: Sequence[Round], *, had_fault: bool, brokers_talk: bool) -> Link:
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
