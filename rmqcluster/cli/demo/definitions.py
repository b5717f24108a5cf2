"""What a rollout asks of `provision`, within this process: a new one would spend most of its time on imports."""

import json
from collections.abc import Sequence
from contextlib import closing
from dataclasses import asdict

from rmqcluster.cli.maintain.operation_commands import escaping
from rmqcluster.cli.session import Session
from rmqcluster.config import parse
from rmqcluster.errors import ExitCode, OperationRefused, RmqclusterError
from rmqcluster.operate.definitions import applying, planning
from rmqcluster.process.programs import Completed
from rmqcluster.text import Say


def provision(content: bytes, quorum_vhosts: str, arguments: Sequence[str], say: Say) -> Completed:
    """Answers as the command does to `--plan --json`, and to `--edits-only --no-conversion --yes --json`."""
    session = Session(demo=True)
    try:
        with closing(session.store):
            source = planning.source_in(content, session.settings.vhost, parse.vhosts(quorum_vhosts))
            return _answer(session, planning.examine(session, source), arguments, say)
    except RmqclusterError as error:
        for line in str(error).splitlines():  # a rollout repeats only the last one
            say(line)
        return Completed(error.exit_code, stderr=str(error).encode(errors="backslashreplace"))


def _answer(session: Session, examined: planning.Examined, arguments: Sequence[str], say: Say) -> Completed:
    plan = planning.summary(examined, remove_leftovers="--remove-leftovers" in arguments)
    if "--plan" in arguments or not (plan.is_due or plan.refusals):
        exit_code = ExitCode.DEGRADED if plan.refusals else ExitCode.OK
        return Completed(exit_code, json.dumps({"definitions": asdict(plan)}).encode())
    if plan.refusals:
        raise OperationRefused("\n".join(["refused, and nothing was changed:", *plan.refusals]))
    outcome = applying.apply(session, examined, applying.Agreed(removes=plan.removes), escaping(say))
    if outcome.interrupted:
        raise KeyboardInterrupt
    return Completed(outcome.exit_code, json.dumps(outcome.as_json()).encode())
