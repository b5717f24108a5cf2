"""The time line: what the history says about when somebody was away, and what the cluster did."""

from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.timeline import CLUSTER, Mark, Span, timeline
from tests.support.builders.remark_builder import older_event

A, B = "rabbit@a", "rabbit@b"
NOW = 1_769_829_241.0  # 2026-01-31 03:14:01Z
LOST = older_event(A, "RemoveMember", f"LOST {B}: no heartbeat", at=NOW - 100)


def spans(row: str, *events: Event, running: bool | None = True) -> list[tuple[Mark, float, float | None]]:
    """In seconds before now."""
    found = timeline(events, {A: True, B: running}, NOW)[row]
    return [(one.mark, NOW - one.begin, None if one.end is None else NOW - one.end) for one in found]


def test_a_member_is_away_from_its_loss_to_its_next_boot() -> None:
    """Told by itself when its broker dies, or by the lease holder; the first one counts."""
    crash, boot = (
        older_event(B, "crash", "the broker exited", at=NOW - 102),
        older_event(B, "boot", "again", at=NOW - 40),
    )

    assert spans(B, crash, LOST, boot) == [(Mark.AWAY, 102.0, 40.0)]
    assert spans(A, crash, LOST, boot) == []
    assert spans(B, LOST, running=False) == [(Mark.AWAY, 100.0, None)]


def test_who_runs_now_is_not_away() -> None:
    """A loss may be told after the member is back; a member may be lost before anybody has told it."""
    assert spans(B, older_event(B, "boot", "again", at=NOW - 101), LOST) == [(Mark.AWAY, 100.0, 100.0)]
    assert spans(B, running=False) == [(Mark.AWAY, 0.0, None)]
    assert spans(B, running=None) == []


def test_operations_last_from_their_record_to_their_end() -> None:
    """One that has not ended lasts until now; what belongs to no operation ends none."""
    begins = [older_event(A, "operation", "rebalance", operation=name, at=NOW - 60) for name in ("one", "two")]
    ends = [
        older_event(A, "failed", "look", at=NOW - 55),
        older_event(A, "done", "3 moved", operation="one", at=NOW - 50),
    ]

    assert spans(CLUSTER, *begins, *ends) == [(Mark.OPERATION, 60.0, 50.0), (Mark.OPERATION, 60.0, None)]


def test_elections_are_moments() -> None:
    """A new master, and a new lease holder, with who told it."""
    moved = older_event(A, "SetMaster", f"master {A} (was {B})", at=NOW - 7)

    assert timeline([moved], {}, NOW)[CLUSTER] == [Span(Mark.ELECTION, NOW - 7, NOW - 7, f"master {A} (was {B}) ({A})")]


def test_a_pause_ends_when_it_is_ended_or_by_itself() -> None:
    """Its words say until when it was to last."""
    past = older_event("operator", "pause", "until 2026-01-31 03:13:01Z by operator", at=NOW - 90)
    future = older_event("operator", "pause", "until 2026-01-31 03:15:01Z by operator", at=NOW - 30)
    resume = older_event("operator", "resume", "was paused", at=NOW - 10)

    assert spans(CLUSTER, past) == [(Mark.PAUSE, 90.0, 60.0)]
    assert spans(CLUSTER, future) == [(Mark.PAUSE, 30.0, None)]
    assert spans(CLUSTER, future, resume) == [(Mark.PAUSE, 30.0, 10.0)]
    assert spans(CLUSTER, past, future) == [(Mark.PAUSE, 90.0, 60.0), (Mark.PAUSE, 30.0, None)]
