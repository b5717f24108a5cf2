"""Applies a definitions file to the running cluster, after `planning.py` has compared the two.

The command hands the definitions to the lease holder, which imports them. It then converts the queues whose type or
arguments have to change.
"""

import json
import uuid
from dataclasses import dataclass, replace

from rmqcluster.base.text import Say
from rmqcluster.broker.admin.application_choice import as_request
from rmqcluster.broker.definitions import live
from rmqcluster.cluster.control.request import OperationRequest, after_upkeep, check_free
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.errors import Busy, ExitCode, OperationRefused
from rmqcluster.operate.conversion.running import carry_out
from rmqcluster.operate.definitions.planning import Examined, agreed_keys, conversion, on_a_broker
from rmqcluster.operate.operation_progress import OperationOutcome, ask
from rmqcluster.operate.session import Session


@dataclass(frozen=True, slots=True)
class Agreed:
    """What the operator has agreed to, beyond importing the file's edits."""

    converts: bool = False  # queues may be converted
    corrects: bool = False  # drift is corrected
    removes: bool = False  # leftovers are removed
    may_discard: tuple[tuple[str, str], ...] = ()  # the vhost and name of each queue that may lose messages


def apply(session: Session, examined: Examined, agreed: Agreed, say: Say) -> OperationOutcome:
    """Import the examined definitions, and then convert queues if necessary.

    Raises Busy or OperationRefused. If anything interrupts it, running it again continues the work.
    """
    if not (agreed.converts or examined.of_edits.is_empty):
        raise OperationRefused("the definitions ask for a conversion, which was not in the plan. Nothing was changed")
    outcome = after_upkeep(session.store, lambda: _import(session, examined, agreed, say), say)
    agreed_plan = examined.of_all if agreed.corrects else examined.of_edits
    is_converting = examined.has_unfinished or not agreed_plan.is_empty
    if outcome.exit_code is not ExitCode.OK or not is_converting:
        return outcome
    # Plan again, because the import may have changed the policies that must carry over to the new queues. If
    # converting the drift is refused, convert only the edits: an old mismatch is no reason to refuse an edit.
    plan = conversion(session, examined.compared, edits_only=not agreed.corrects or bool(examined.of_all.refusals))
    if plan.refusals:
        raise OperationRefused("\n".join(["the rest was applied, but not the conversion:", *map(str, plan.refusals)]))
    converted_count = len(carry_out(session, plan, say).queues)
    try:
        # Import once more, so that the cluster's record and `status` show the conversion at once.
        _import(session, examined, Agreed(may_discard=agreed.may_discard), lambda _: None)
    except Busy:
        say("status shows the conversion after the monitor's next inspection")
    return replace(outcome, text=f"{converted_count} converted, {outcome.text}")


def _import(session: Session, examined: Examined, agreed: Agreed, say: Say) -> OperationOutcome:
    """Have the lease holder import the definitions, and wait for the outcome.

    The definitions hold secrets, so they are left in the brokers' memory, and the operation in Redis carries only the
    request's name.
    """
    view = session.store.snapshot()
    source = examined.compared.source
    name = f"request {uuid.uuid4().hex[:8]}"
    check_free(view)
    keys = agreed_keys(examined.compared, corrects=agreed.corrects, removes=agreed.removes)
    request = {"name": name, "agreed": keys, "may_discard": agreed.may_discard, **as_request(examined.applications)}
    content = json.dumps({**request, "definitions": source.definitions, "quorum_vhosts": source.quorum_vhosts})
    expression = live.handing_over(content)
    on_a_broker(session, view, expression)
    return ask(session, OperationRequest(OperationKind.APPLY, why=name), follow=True, say=say)
