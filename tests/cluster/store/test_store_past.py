"""A Redis that went back to an older copy is noticed by whoever knows more, and what it says of rights is dropped."""

import pytest

from rmqcluster.cluster.core.actions import ClaimOperation, EndOperation, StartOperation, StartOver, TakeLease
from rmqcluster.cluster.core.model import DiskKind
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.records import Heartbeat
from tests.cluster.store.store_bench import Bench, Member, about, announcement

FORGET = StartOperation(OperationKind.FORGET, "rabbit@c", 300.0, "operator", id="f1")


def start_over(member: Member, written_at: float, epoch: int = 0) -> bool:
    """By the word of `member`, who knew of that write of rabbit@a."""
    return member.store.apply(StartOver("rabbit@a", written_at, epoch, "why"))


def end(member: Member) -> bool:
    found = member.store.read_operation()
    return found is not None and member.store.apply(EndOperation(found, "done", "it is gone"))


@pytest.fixture
def went_back(bench: Bench, a: Member, b: Member) -> float:
    """Two members and a lease; `forget` was asked for, and ended by a; then the copy from before is in place again.

    Returns the time of a's last write; of b's none is missing.
    """
    for one in (a, b):
        one.write_heartbeat(DiskKind.DATA, registered=True)
    assert a.store.apply(TakeLease(0))
    assert a.start(FORGET)
    copy = bench.copy()
    assert end(a)
    known = a.store.snapshot().written[a.node]
    bench.restore(copy)
    return known


def test_every_write_that_counts_is_noted(a: Member, b: Member) -> None:
    """A beat, an epoch, an operation begun and ended: each is missed in a copy from before, by whoever knew of it."""
    times = [0.0]
    for write in (a.write_heartbeat, lambda: a.store.apply(TakeLease(0)), lambda: claimed(a), lambda: end(a)):
        write()
        b.write_heartbeat()
        times.append(b.store.snapshot().written[a.node])

    assert times == sorted(set(times))


def claimed(member: Member) -> bool:
    found = member.store.read_operation() if member.start(FORGET) else None
    return found is not None and member.store.apply(ClaimOperation(found))


def test_an_older_copy_takes_no_beat_of_whose_write_is_missing(went_back: float, a: Member, b: Member) -> None:
    """Else that heartbeat would hide that Redis went back. Who misses nothing goes on, and hides nothing either."""
    b.write_heartbeat(DiskKind.DATA, registered=True)
    a.store.write_heartbeat(Heartbeat(announcement(a.node, a.instance), False, False, False, written_at=went_back))
    assert b.store.snapshot().written[a.node] < went_back


def test_who_is_not_in_the_copy_may_beat(bench: Bench, went_back: float, a: Member) -> None:
    """Nobody reads of a node that was not known then: refused, it could never register again."""
    bench.expire("known")
    bench.expire("members")
    said = announcement(a.node, a.instance, DiskKind.DATA)
    a.store.write_heartbeat(Heartbeat(said, True, False, False, written_at=went_back))
    assert a.store.snapshot().members == {a.node}


def test_starting_over_drops_what_gives_rights(went_back: float, a: Member, b: Member) -> None:
    """Members, lease and operation of the copy are void; master label and epoch stay, and it is done once."""
    assert start_over(a, went_back, epoch=7)

    view = a.store.snapshot()
    assert (view.members, view.heartbeats, view.announcements) == (frozenset(), {}, {})
    assert (view.lease, view.operation, view.claim) == (None, None, None)
    assert (view.epoch, view.went_back_epoch) == (7, 7)
    assert not start_over(a, went_back)
    assert not start_over(b, went_back)


def test_nothing_begins_before_the_epoch_has_risen(went_back: float, a: Member) -> None:
    """An operation waits for a new lease, which needs a majority; continuing alone needs none."""
    assert start_over(a, went_back)
    a.write_heartbeat(DiskKind.DATA, registered=True)
    assert not a.start(FORGET)

    assert a.store.apply(TakeLease(0))
    assert a.start(FORGET)


@pytest.mark.parametrize("kind", [OperationKind.RECOVER, OperationKind.ACCEPT])
def test_going_on_alone_waits_for_nobody(went_back: float, a: Member, kind: OperationKind) -> None:
    """These are for a majority that is lost, so they cannot wait for one."""
    assert start_over(a, went_back)
    assert a.start(StartOperation(kind, "rabbit@a", 300.0, "operator"))


def test_an_emptied_store_is_no_older_copy(bench: Bench, went_back: float, a: Member) -> None:
    """A flush has its own way back: nothing of the past is in it."""
    bench.flush()
    assert not start_over(a, went_back)
    a.write_heartbeat(DiskKind.DATA, registered=True)
    assert a.store.snapshot().members == {a.node}


def test_a_present_store_is_not_started_over(a: Member) -> None:
    """Only a write that Redis does not know any more proves that it went back."""
    a.write_heartbeat(DiskKind.DATA, registered=True)
    assert not start_over(a, a.store.snapshot().written[a.node])
    assert a.store.snapshot().members == {a.node}


def test_the_age_of_an_operation_is_by_the_clock_of_the_store(bench: Bench, a: Member) -> None:
    """It grows from the request on, whoever begins it, so nobody compares the clocks of members."""
    assert a.start(FORGET)
    assert a.store.snapshot().operation_age_seconds == about(0, bench)
