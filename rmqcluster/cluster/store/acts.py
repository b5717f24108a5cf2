"""Maps each kind of store action to the function that carries it out. The simulation uses the same functions."""

from collections.abc import Callable
from typing import Any

from rmqcluster.cluster.core import actions
from rmqcluster.cluster.store import founding, membership, operation_record
from rmqcluster.cluster.store.actor import Actor
from rmqcluster.cluster.store.contents import Contents, NewerFormat

ACTS: dict[type[actions.StoreAction], Callable[[Contents, Actor, Any], bool]] = {
    actions.ClaimFounding: founding.claim_founding,
    actions.AbandonClaim: founding.abandon_claim,
    actions.CommitFounding: founding.commit_founding,
    actions.RestoreRecord: founding.restore_record,
    actions.OfferFounder: founding.offer_founder,
    actions.TakeOwnership: membership.take_ownership,
    actions.TakeLease: membership.take_lease,
    actions.ReleaseLease: membership.release_lease,
    actions.RemoveMember: membership.remove_member,
    actions.SetMaster: membership.set_master,
    actions.ForgetName: membership.forget_name,
    actions.Leave: membership.leave,
    actions.StartOver: membership.start_over,
    actions.StartOperation: operation_record.start_operation,
    actions.ClaimOperation: operation_record.claim_operation,
    actions.ReadyOperation: operation_record.ready_operation,
    actions.ClaimGrowth: operation_record.claim_growth,
    actions.ReleaseGrowth: operation_record.release_growth,
    actions.RenewOperation: operation_record.renew_operation,
    actions.EndOperation: operation_record.end_operation,
}


def carry_out(s: Contents, me: Actor, action: actions.StoreAction) -> bool:
    """Apply `action` to the reading `s` on behalf of `me`, and return whether it was accepted.

    Returns False if its condition does not hold, or if it would overwrite a value in a later release's format. `s` may
    then be partly changed, and must be discarded.
    """
    try:
        return ACTS[type(action)](s, me, action)
    except NewerFormat:
        return False
