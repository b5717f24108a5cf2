"""The heartbeat and the snapshot, on every back."""

import pytest

from rmqcluster.cluster.core.actions import StartOperation, TakeLease, TakeOwnership
from rmqcluster.cluster.core.model import DiskKind, NameOwner, StoreView, View
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.records import Heartbeat
from tests.cluster.store.store_bench import POLICY, Bench, Member, about, announcement
from tests.support.memory_store import MemoryState, MemoryStore


def test_an_empty_store_reads_as_empty(a: Member):
    """Nothing under the prefix is an empty view without warnings."""
    assert a.store.snapshot() == StoreView()


def test_an_announcement_comes_back_whole(a: Member, b: Member):
    """Every field of an announcement survives the way through the store."""
    said = announcement(
        a.node,
        a.instance,
        DiskKind.DATA,
        cluster_id="c1",
        host="h",
        version="3.10.8",
        mutual=True,
        view=View(frozenset({a.node, b.node}), frozenset({a.node}), ("disk rabbit@a",)),
        listed=frozenset({a.node, b.node}),
        epoch_high=7,
        management="a:15672",
        http="a:15680",
        state="member",
        held="why",
        wanted="stamp",
        drained=True,
        notes=("q1 misses a replica",),
        findings=("rabbit@b came up on another host",),
        whole=frozenset({a.instance, b.instance}),
        beat_sequence=3,
        generation=12,
        generations=((b.node, 9),),
    )
    a.store.write_heartbeat(Heartbeat(said, registered=True, keep_lease=False, keep_claim=False))
    assert b.store.snapshot().announcements == {a.node: said}


def test_a_registered_beat_writes_heartbeat_and_membership(bench: Bench, a: Member, b: Member):
    """A registered member is in `members` and its heartbeat lives for the TTL."""
    a.write_heartbeat(registered=True)
    view = b.store.snapshot()
    assert view.members == {a.node}
    assert view.heartbeats[a.node] == about(POLICY.ttl_seconds, bench)


def test_the_generation_of_a_disk_outlives_its_member(bench: Bench, a: Member, b: Member):
    """The highest one that a registered member announced stays, whatever comes later, and whoever leaves."""
    for generation, registered in ((12, True), (40, False), (7, True)):
        said = announcement(a.node, a.instance, DiskKind.DATA, generation=generation)
        a.store.write_heartbeat(Heartbeat(said, registered=registered, keep_lease=False, keep_claim=False))
    assert b.store.snapshot().generations == {a.node: 12}
    bench.expire("announcement", a.node)
    bench.expire("heartbeat", a.node)
    assert b.store.snapshot().generations == {a.node: 12}


def test_an_unregistered_beat_only_announces(a: Member):
    """An unregistered write gives no heartbeat and no membership."""
    a.write_heartbeat()
    view = a.store.snapshot()
    assert (view.members, view.heartbeats, set(view.announcements)) == (frozenset(), {}, {a.node})


def test_a_beat_takes_a_free_name(a: Member):
    """The first heartbeat owns the name, with its sequence."""
    a.write_heartbeat()
    a.write_heartbeat()
    assert a.store.snapshot().owner == NameOwner(a.instance, 2)


def test_a_twin_writes_nothing(bench: Bench, a: Member):
    """A heartbeat under a name that another instance owns changes nothing, and does not fail."""
    a.write_heartbeat(registered=True)
    before = a.store.snapshot()
    twin = Member(bench, "a", "twin")
    twin.write_heartbeat(DiskKind.DATA, registered=True)
    after = twin.store.snapshot()
    assert (after.owner, after.announcements) == (before.owner, before.announcements)


def test_a_twin_does_not_revive_a_lost_heartbeat(bench: Bench, a: Member):
    """While the owner's heartbeat is missing, a twin's heartbeat does not stand in for it."""
    a.write_heartbeat(registered=True)
    bench.expire("heartbeat", a.node)
    Member(bench, "a", "twin").write_heartbeat(registered=True)
    assert a.store.snapshot().heartbeats == {}


def test_ownership_moves_only_from_the_one_that_was_read(bench: Bench, a: Member):
    """TakeOwnership compares the owner with the instance that was read."""
    a.write_heartbeat()
    twin = Member(bench, "a", "twin")
    assert not twin.store.apply(TakeOwnership(None))
    assert not twin.store.apply(TakeOwnership("somebody"))
    assert twin.store.apply(TakeOwnership(a.instance))
    assert twin.store.snapshot().owner == NameOwner("twin", 0)


def test_absent_ownership_is_taken_as_absent(bench: Bench, a: Member):
    """TakeOwnership of nobody's name works only while nobody has it."""
    assert not a.store.apply(TakeOwnership("gone"))
    assert a.store.apply(TakeOwnership(None))
    assert not Member(bench, "a", "twin").store.apply(TakeOwnership(None))


def test_a_kept_lease_lives_on_for_its_holder_alone(bench: Bench, a: Member, b: Member):
    """keep_lease extends my lease and never makes one."""
    b.write_heartbeat(keep_lease=True)
    assert b.store.snapshot().lease is None
    assert a.store.apply(TakeLease(0))
    b.write_heartbeat(keep_lease=True)
    lease = a.store.snapshot().lease
    assert lease is not None
    assert lease.node == a.node
    assert a.store.read_lease() == b.store.read_lease() == lease


def test_the_next_expiry_is_the_soonest_end(bench: Bench, a: Member):
    """next_expiry_seconds speaks of heartbeats, claim, lease and operation; announcements do not count."""
    a.write_heartbeat()
    assert a.store.snapshot().next_expiry_seconds is None
    a.start(StartOperation(OperationKind.GROW, "", 60.0, "ann"))
    assert a.store.snapshot().next_expiry_seconds == about(60, bench)
    a.store.apply(TakeLease(0))
    assert a.store.snapshot().next_expiry_seconds == about(POLICY.ttl_seconds, bench)


def test_the_roll_call_lasts_while_somebody_is_announced(bench: Bench, a: Member, b: Member):
    """The roll call's age counts from the first announcement, not from later ones."""
    a.write_heartbeat()
    bench.age_roll_call(30)
    b.write_heartbeat()
    assert b.store.snapshot().roll_call_seconds == about(30, bench)


def test_a_new_roll_call_begins_when_nobody_was_left(bench: Bench, a: Member, b: Member):
    """After all announcements are gone the next beat begins a new roll call."""
    a.write_heartbeat()
    bench.age_roll_call(30)
    bench.expire("announcement", a.node)
    b.write_heartbeat()
    assert b.store.snapshot().roll_call_seconds == about(0, bench)


def test_a_roll_call_of_the_future_begins_again(bench: Bench, a: Member):
    """A Redis whose clock went back does not hold a founding up until that time has come."""
    a.write_heartbeat()
    bench.age_roll_call(-1000)
    a.write_heartbeat()
    assert 0 <= a.store.snapshot().roll_call_seconds == about(0, bench)
    assert bench.roll_call_age() == about(0, bench)


def test_a_flush_begins_a_new_roll_call(bench: Bench, a: Member):
    """A flushed store is empty, and the next beat begins the roll call again."""
    a.write_heartbeat(registered=True)
    bench.age_roll_call(30)
    bench.flush()
    assert a.store.snapshot() == StoreView()
    a.write_heartbeat(registered=True)
    view = a.store.snapshot()
    assert view.members == {a.node}
    assert view.roll_call_seconds == about(0, bench)


def test_members_without_heartbeat_stay_members(bench: Bench, a: Member, b: Member):
    """A reading prunes nothing: a lost heartbeat leaves the membership."""
    a.write_heartbeat(registered=True)
    bench.expire("heartbeat", a.node)
    b.write_heartbeat()
    view = b.store.snapshot()
    assert (view.members, view.heartbeats) == ({a.node}, {})


@pytest.mark.parametrize(
    ("adopting", "listed", "kept"),
    [(True, "", "bc"), (True, "ab", "b"), (False, "ab", "")],
    ids=["its broker lists none yet", "adoption is pending", "adopted"],
)
def test_in_memory_names_of_a_script_stay_while_their_members_may_be_unconverted(adopting, listed, kept):
    def nodes(letters):
        return frozenset(f"rabbit@{letter}" for letter in letters)

    state = MemoryState(lambda: 100.0, 0)
    for node in nodes("bc"):
        state.add(state.keys.members, node)
    said = announcement("rabbit@a", "a1", DiskKind.DATA, adopting=adopting, listed=nodes(listed))
    MemoryStore(state, said.node, said.instance, POLICY).write_heartbeat(Heartbeat(said, False, False, False))

    assert state.members == nodes(kept)
