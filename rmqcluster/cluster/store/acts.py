"""Maps each action to the function that carries it out. The simulation uses the same ones."""

from collections.abc import Callable
from typing import Any

from rmqcluster.cluster.core import actions as a
from rmqcluster.cluster.store import founding, membership, operation_record
from rmqcluster.cluster.store.actor import Actor
from rmqcluster.cluster.store.contents import Contents, NewerFormat

ACTS: dict[type[a.StoreAction], Callable[[Contents, Actor, Any], bool]] = {
    a.ClaimFounding: founding.claim_founding,
    a.AbandonClaim: founding.abandon_claim,
    a.CommitFounding: founding.commit_founding,
    a.RestoreRecord: founding.restore_record,
    a.OfferFounder: founding.offer_founder,
    a.TakeOwnership: membership.take_ownership,
    a.TakeLease: membership.take_lease,
    a.ReleaseLease: membership.release_lease,
    a.RemoveMember: membership.remove_member,
    a.SetMaster: membership.set_master,
    a.ForgetName: membership.forget_name,
    a.Leave: membership.leave,
    a.StartOver: membership.start_over,
    a.StartOperation: operation_record.start_operation,
    a.ClaimOperation: operation_record.claim_operation,
    a.ReadyOperation: operation_record.ready_operation,
    a.RenewOperation: operation_record.renew_operation,
    a.EndOperation: operation_record.end_operation,
}


def carry_out(s: Contents, me: Actor, action: a.StoreAction) -> bool:
    """False when its condition did not hold; `s` is not to be used then."""
    try:
        return ACTS[type(action)](s, me, action)
    except NewerFormat:
        return False
