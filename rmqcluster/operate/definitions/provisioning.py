"""What `provision` decides and does, for that command and for a rollout of the demo."""

import json
from collections.abc import Sequence
from contextlib import closing
from dataclasses import asdict, dataclass

from rmqcluster.base.config import parse
from rmqcluster.base.process.programs import Completed
from rmqcluster.base.text import Say
from rmqcluster.errors import ExitCode, OperationRefused, RmqclusterError
from rmqcluster.operate.definitions import applying, planning
from rmqcluster.operate.operation_progress import OperationOutcome, escaping
from rmqcluster.operate.session import Session


@dataclass(frozen=True, slots=True)
class ProvisionOptions:
    edits_only: bool
    remove_leftovers: bool
    no_conversion: bool


class Provisioning:
    """Only `apply` changes anything."""

    def __init__(self, session: Session, examined: planning.Examined, options: ProvisionOptions) -> None:
        self._session, self._examined, self._options = session, examined, options
        self.plan = plan = planning.summary(examined, remove_leftovers=options.remove_leftovers)
        self.may_correct = plan.can_correct and not options.edits_only
        self.is_idle = not (plan.refusals or plan.is_due or self.may_correct)
        self.plan_exit_code = ExitCode.DEGRADED if plan.refusals else ExitCode.OK

    @property
    def refusal(self) -> OperationRefused | None:
        reasons = self.plan.refusals
        return OperationRefused("\n".join(["refused, and nothing was changed:", *reasons])) if reasons else None

    def apply(self, say: Say, *, with_drift: bool) -> OperationOutcome:
        """Raises Busy or OperationRefused."""
        if refusal := self.refusal:
            raise refusal
        agreed = applying.Agreed(not self._options.no_conversion, with_drift, self.plan.removes)
        return applying.apply(self._session, self._examined, agreed, escaping(say))


def provision_demo(content: bytes, quorum_vhosts: str, arguments: Sequence[str], say: Say) -> Completed:
    """Answers a rollout as `provision --json` does. A new process would spend most of its time on imports."""
    session = Session(demo=True)
    options = ProvisionOptions(
        edits_only="--edits-only" in arguments,
        remove_leftovers="--remove-leftovers" in arguments,
        no_conversion="--no-conversion" in arguments,
    )
    try:
        with closing(session.store):
            source = planning.source_in(content, session.settings.vhost, parse.vhosts(quorum_vhosts))
            work = Provisioning(session, planning.examine(session, source), options)
            if "--plan" in arguments or work.is_idle:
                return Completed(work.plan_exit_code, json.dumps({"definitions": asdict(work.plan)}).encode())
            outcome = work.apply(say, with_drift=work.may_correct)
    except RmqclusterError as error:
        for line in str(error).splitlines():  # a rollout repeats only the last one
            say(line)
        return Completed(error.exit_code, stderr=str(error).encode(errors="backslashreplace"))
    if outcome.interrupted:
        raise KeyboardInterrupt
    return Completed(outcome.exit_code, json.dumps(outcome.as_json()).encode())
