"""Hands definitions to the lease holder, which imports them; then converts the queues that have to be."""

import json
import uuid
from dataclasses import dataclass, replace

from rmqcluster.base.text import Say
from rmqcluster.broker.definitions import live
from rmqcluster.broker.definitions.comparison import Action, Cause
from rmqcluster.cluster.control.request import OperationRequest, check_free
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.errors import Busy, ExitCode, OperationRefused
from rmqcluster.operate.conversion.running import carry_out
from rmqcluster.operate.definitions.planning import Examined, conversion, on_a_broker
from rmqcluster.operate.operation_progress import OperationOutcome, ask
from rmqcluster.operate.session import Session


@dataclass(frozen=True, slots=True)
class Agreed:
    """What the operator has agreed to, besides the edits that an import applies."""

    converts: bool = False
    corrects: bool = False
    removes: bool = False


def apply(session: Session, examined: Examined, agreed: Agreed, say: Say) -> OperationOutcome:
    """Raises Busy or OperationRefused. Whatever interrupts it, running it again continues."""
    if not (agreed.converts or examined.of_edits.is_empty):
        raise OperationRefused("the definitions ask for a conversion, which was not in the plan. Nothing was changed")
    differences = examined.compared.differences
    keys = [one.key for one in differences if agreed.corrects and one.cause is Cause.DRIFT]
    leftovers = (one for one in differences if one.cause is Cause.LEFTOVER)
    keys += [one.key for one in leftovers if agreed.removes and one.action is Action.REMOVE]
    outcome = _import(session, examined, keys, say)
    is_converting = examined.has_unfinished or not (examined.of_all if agreed.corrects else examined.of_edits).is_empty
    if outcome.exit_code is not ExitCode.OK or not is_converting:
        return outcome
    # Planned again, since the import may have changed the policies that have to carry over. An old mismatch that
    # cannot be converted is no reason to refuse an edit.
    plan = conversion(session, examined.compared, edits_only=not agreed.corrects or bool(examined.of_all.refusals))
    if plan.refusals:
        raise OperationRefused("\n".join(["the rest was applied, but not the conversion:", *map(str, plan.refusals)]))
    converted = len(carry_out(session, plan, say).queues)
    try:
        _import(session, examined, [], lambda _: None)  # so that the record and the status show it at once
    except Busy:
        say("status shows the conversion after the monitor's next inspection")
    return replace(outcome, text=f"{converted} converted, {outcome.text}")


def _import(session: Session, examined: Examined, agreed: list[str], say: Say) -> OperationOutcome:
    view, source, name = session.store.snapshot(), examined.compared.source, f"request {uuid.uuid4().hex[:8]}"
    check_free(view)
    request = {"name": name, "agreed": agreed}
    content = json.dumps({**request, "definitions": source.definitions, "quorum_vhosts": source.quorum_vhosts})
    expression = live.handing_over(content)
    on_a_broker(session, view, expression)
    return ask(session, OperationRequest(OperationKind.APPLY, why=name), follow=True, say=say)
