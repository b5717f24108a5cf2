"""The decisions and actions of the `provision` command. A rollout of the demo uses them too.

A definitions file is applied after `planning.py` has compared it with the running cluster. The command hands the
definitions to the lease holder, which imports them. It then converts the queues whose type or arguments have to change.
"""

import json
import uuid
from collections.abc import Sequence
from contextlib import closing
from dataclasses import asdict, dataclass, field, replace

from rmqcluster.access.session import Session
from rmqcluster.base.config import parse
from rmqcluster.base.config.applications import received
from rmqcluster.base.process.programs import Completed
from rmqcluster.base.text import Say
from rmqcluster.broker.admin.application_choice import as_request
from rmqcluster.broker.admin.discards import check_agreed
from rmqcluster.broker.definitions import live
from rmqcluster.cluster.control.request import OperationRequest, after_upkeep, check_free
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.deploy.rollout.applications import OPTION
from rmqcluster.errors import Busy, ExitCode, OperationRefused, RmqclusterError
from rmqcluster.operate.conversion.running import carry_out
from rmqcluster.operate.definitions import planning
from rmqcluster.operate.definitions.planning import Examined, agreed_keys, conversion, on_a_broker
from rmqcluster.operate.operation_progress import OperationOutcome, ask, escaping


@dataclass(frozen=True, slots=True)
class Agreed:
    """What the operator has agreed to, beyond importing the file's edits."""

    converts: bool = False  # queues may be converted
    corrects: bool = False  # drift is corrected
    removes: bool = False  # leftovers are removed
    may_discard: tuple[tuple[str, str], ...] = ()  # the vhost and name of each queue that may lose messages


def apply_definitions(session: Session, examined: Examined, agreed: Agreed, say: Say) -> OperationOutcome:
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


@dataclass(frozen=True, slots=True)
class ProvisionOptions:
    """The command's options of the same names."""

    edits_only: bool  # leave drift as it is
    remove_leftovers: bool
    no_conversion: bool  # refuse edits that would need a conversion
    no_discards: bool = field(default=False, kw_only=True)  # refuse changes that would discard waiting messages


class Provisioning:
    """One run of `provision`: its plan, and the means to apply it. Only `apply` changes anything.

    `may_correct` says that there is drift which the options allow it to correct. `is_idle` says that there is nothing
    to do and nothing to refuse.
    """

    def __init__(self, session: Session, examined: planning.Examined, options: ProvisionOptions) -> None:
        self._session = session
        self._examined = examined
        self._options = options
        plan = planning.summary(examined, remove_leftovers=options.remove_leftovers)
        self._discards, self._correction_discards = planning.discards(session, examined, plan)
        self.plan = replace(
            plan,
            discards=tuple(discard.as_json() for discard in self._discards),
            correction_discards=tuple(discard.as_json() for discard in self._correction_discards),
            may_fill_queues=planning.may_fill(session, examined, plan),
            warnings=(*plan.warnings, *planning.disconnections(session, examined, plan)),
        )
        self.may_correct = plan.can_correct and not options.edits_only
        self.is_idle = not (plan.refusals or plan.is_due or self.may_correct)
        self.plan_exit_code = ExitCode.DEGRADED if plan.refusals else ExitCode.OK

    @property
    def refusal(self) -> OperationRefused | None:
        """The error that lists the plan's refusals, or None if it has none."""
        reasons = self.plan.refusals
        return OperationRefused("\n".join(["refused, and nothing was changed:", *reasons])) if reasons else None

    def apply(self, say: Say, *, with_drift: bool) -> OperationOutcome:
        """Apply the plan, and correct the drift too if `with_drift` is set. Raises Busy or OperationRefused."""
        if refusal := self.refusal:
            raise refusal
        discards = self._correction_discards if with_drift else self._discards
        queues = () if self._options.no_discards else tuple(discard.queue for discard in discards)
        check_agreed(discards, queues)
        agreed = Agreed(not self._options.no_conversion, with_drift, self.plan.removes, queues)
        return apply_definitions(self._session, self._examined, agreed, escaping(say))


def provision_demo(content: bytes, quorum_vhosts: str, arguments: Sequence[str], say: Say) -> Completed:
    """Provision the demo in this process, and return the output and exit code that `provision --json` would give.

    A rollout calls this instead of starting that command, which would spend most of its time on imports. `arguments`
    are the command's options.
    """
    session = Session(demo=True)
    options = ProvisionOptions(
        edits_only="--edits-only" in arguments,
        remove_leftovers="--remove-leftovers" in arguments,
        no_conversion="--no-conversion" in arguments,
        no_discards="--no-discards" in arguments,
    )
    try:
        with closing(session.store):
            applications, content = received(content) if OPTION in arguments else (None, content)
            source = planning.source_in(content, session.settings.vhost, parse.vhosts(quorum_vhosts))
            provisioning = Provisioning(session, planning.examine(session, source, applications), options)
            if "--plan" in arguments or provisioning.is_idle:
                return Completed(
                    provisioning.plan_exit_code, json.dumps({"definitions": asdict(provisioning.plan)}).encode()
                )
            outcome = provisioning.apply(say, with_drift=provisioning.may_correct)
    except RmqclusterError as error:
        for line in str(error).splitlines():  # Print every line, because a rollout repeats only the last one.
            say(line)
        return Completed(error.exit_code, stderr=str(error).encode(errors="backslashreplace"))
    if outcome.interrupted:
        raise KeyboardInterrupt
    return Completed(outcome.exit_code, json.dumps(outcome.as_json()).encode())
