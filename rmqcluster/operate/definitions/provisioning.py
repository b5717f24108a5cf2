"""The decisions and actions of the `provision` command. A rollout of the demo uses them too."""

import json
from collections.abc import Sequence
from contextlib import closing
from dataclasses import asdict, dataclass, field, replace

from rmqcluster.base.config import parse
from rmqcluster.base.config.applications import received
from rmqcluster.base.process.programs import Completed
from rmqcluster.base.text import Say
from rmqcluster.broker.admin.discards import check_agreed
from rmqcluster.deploy.rollout.applications import OPTION
from rmqcluster.errors import ExitCode, OperationRefused, RmqclusterError
from rmqcluster.operate.definitions import applying, planning
from rmqcluster.operate.operation_progress import OperationOutcome, escaping
from rmqcluster.operate.session import Session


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
        agreed = applying.Agreed(not self._options.no_conversion, with_drift, self.plan.removes, queues)
        return applying.apply(self._session, self._examined, agreed, escaping(say))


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
