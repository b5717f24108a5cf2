"""What each act on the store asks before it writes, where the other tests of the contract do not need it."""

from rmqcluster.cluster.core.actions import (
    ClaimFounding,
    ClaimOperation,
    CommitFounding,
    OfferFounder,
    RestoreRecord,
    SetMaster,
    StartOperation,
    TakeLease,
)
from rmqcluster.cluster.core.operations import OperationKind
from tests.cluster.store.store_bench import POLICY, SHORTENED_SECONDS, Bench, Member, about


def test_nobody_keeps_the_lease_of_another_alive(bench: Bench, a: Member, b: Member):
    """A heartbeat of b leaves the time that a's lease still has."""
    a.write_heartbeat()
    assert a.store.apply(TakeLease(0))
    bench.shorten_lease()
    b.write_heartbeat(keep_lease=True)
    assert (b.store.snapshot().next_expiry_seconds or 99) <= SHORTENED_SECONDS


def test_a_lease_is_kept_only_while_its_holder_asks_for_it(bench: Bench, a: Member):
    """A holder whose loop is silent must lose it, although its heartbeats go on."""
    a.write_heartbeat()
    assert a.store.apply(TakeLease(0))
    bench.shorten_lease()
    a.write_heartbeat(keep_lease=False)
    assert (a.store.snapshot().next_expiry_seconds or 99) <= SHORTENED_SECONDS


def test_a_claim_is_kept_by_its_holder_who_asks_for_it(bench: Bench, a: Member, b: Member):
    """Neither another's beat nor one that does not ask extends it."""
    a.write_heartbeat()
    b.write_heartbeat()
    assert a.store.apply(ClaimFounding())
    bench.shorten("founding")
    a.write_heartbeat()
    b.write_heartbeat(keep_claim=True)
    assert (a.store.snapshot().next_expiry_seconds or 99) <= SHORTENED_SECONDS
    a.write_heartbeat(keep_claim=True)
    assert a.store.snapshot().next_expiry_seconds == about(POLICY.claim_seconds, bench)


def test_a_name_is_known_while_somebody_owns_it(bench: Bench, a: Member, b: Member):
    """Who has lost his announcement is forgotten only some beats later."""
    a.write_heartbeat(registered=True)
    b.write_heartbeat()
    bench.expire("announcement", a.node)
    bench.expire("heartbeat", a.node)
    bench.expire("members")
    b.write_heartbeat()
    assert a.node in bench.known()
    bench.expire("owner", a.node)
    b.write_heartbeat()
    assert a.node not in bench.known()


def test_what_is_committed_ends_every_founding(bench: Bench, a: Member, b: Member):
    """Beside a record that was restored a claim commits nothing and offers nobody as master."""
    a.write_heartbeat()
    b.write_heartbeat()
    assert a.store.apply(ClaimFounding())
    claim = a.store.snapshot().claim
    assert claim is not None
    bench.age_roll_call(30)
    bench.keep("founding", lambda: a.store.apply(RestoreRecord("c1", 1, None)))
    assert not a.store.apply(CommitFounding(claim.cluster_id))
    assert not a.store.apply(OfferFounder(a.node))


def test_a_restored_record_keeps_its_founder(bench: Bench, a: Member, b: Member):
    """As long as it is the record of the same cluster."""
    a.write_heartbeat()
    b.write_heartbeat()
    assert a.store.apply(ClaimFounding())
    claim = a.store.snapshot().claim
    assert claim is not None
    bench.age_roll_call(30)
    assert a.store.apply(CommitFounding(claim.cluster_id))
    for cluster_id, founder in ((claim.cluster_id, a.node), ("another", "")):
        assert a.store.apply(RestoreRecord(cluster_id, 9, claim.cluster_id))
        record = a.store.snapshot().record
        assert record is not None
        assert record.founder == founder


def test_only_a_registered_member_becomes_master(bench: Bench, a: Member, b: Member):
    """A heartbeat alone, of one that was taken out, is not enough."""
    a.write_heartbeat(registered=True)
    assert b.store.apply(TakeLease(0))
    epoch = b.store.snapshot().epoch
    bench.expire("members")
    assert not b.store.apply(SetMaster(a.node, None, epoch, "test"))
    a.write_heartbeat(registered=True)
    assert b.store.apply(SetMaster(a.node, None, epoch, "test"))


def test_an_operation_carries_the_epoch_of_the_lease_that_began_it(a: Member, b: Member):
    """And who claims it under an epoch must hold the lease of that one."""
    a.write_heartbeat()
    b.write_heartbeat()
    assert a.store.apply(TakeLease(6))
    epoch = a.store.snapshot().epoch
    assert b.store.apply(ClaimFounding())  # has the next one
    assert a.start(StartOperation(OperationKind.GROW, "", 60.0, "monitor", epoch=epoch))
    operation = b.store.read_operation()
    assert operation is not None
    assert operation.epoch == epoch == 7
    assert not b.store.apply(ClaimOperation(operation, epoch))
    assert a.store.apply(ClaimOperation(operation, epoch))
