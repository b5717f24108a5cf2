"""The `provision` command, which compares the definitions file with the cluster, and applies it.

It can also correct drift, and remove leftovers.
"""

import sys
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path

import click

from rmqcluster.base.commands import Command
from rmqcluster.base.config import files, parse
from rmqcluster.base.config.applications import received
from rmqcluster.base.text import Say
from rmqcluster.broker.definitions import reading
from rmqcluster.broker.definitions.applied import DefinitionsSource
from rmqcluster.broker.definitions.disconnections import closes_connections
from rmqcluster.cli.maintain.operation_commands import Mode, operation_options, outcome_printout, request_operation
from rmqcluster.cli.runner import OptionalChange, Printout, Proposal, Question, carry_out, render
from rmqcluster.cli.session import Session
from rmqcluster.cli.terminal import warn
from rmqcluster.cluster.control.plans import Plan
from rmqcluster.cluster.control.request import OperationRequest
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.remarks import NoteKind
from rmqcluster.deploy.demo import state
from rmqcluster.deploy.demo.layout import default_directory
from rmqcluster.deploy.rollout.model import DefinitionsPlan
from rmqcluster.deploy.rollout.text import definitions_text
from rmqcluster.errors import ExitCode, OperationRefused, RmqclusterError, WrongArgument
from rmqcluster.operate.definitions import planning
from rmqcluster.operate.definitions.provisioning import Provisioning, ProvisionOptions
from rmqcluster.operate.status_sources import read_status

NO_LEFTOVERS = "there are no leftovers of an earlier configuration"
CORRECT_DRIFT = "Correct the drift?"
DISCARD = "This discards messages. Continue?"


@dataclass(frozen=True, slots=True)
class Asked(ProvisionOptions):
    """All options of `provision` that concern the definitions: how to apply them, and where they come from."""

    file: str | None
    quorum_vhosts: str | None
    with_applications: bool = False


@click.command()
@click.option(
    "--file",
    type=click.Path(allow_dash=True),
    metavar="PATH",
    help="Read the definitions from this file instead of RMQCLUSTER_DEFINITIONS. Give - for standard input.",
)
@click.option(
    "--quorum-vhosts", metavar="NAMES|all|none", help="Use this value instead of the setting RMQCLUSTER_QUORUM_VHOSTS."
)
@click.option(
    "--edits-only",
    is_flag=True,
    help="Apply only the edits of the file, and do not undo changes that were made in the brokers (drift).",
)
@click.option(
    "--remove-leftovers", is_flag=True, help="Also remove objects of every kind that are no longer in the definitions."
)
@click.option("--no-conversion", is_flag=True, help="Refuse an edit that needs a queue to be converted.")
@click.option("--no-discards", is_flag=True, help="Refuse a change of policies that would discard waiting messages.")
@click.option("--prune", is_flag=True, help="Only remove leftover accounts, permissions, and empty, unused queues.")
@click.option(
    "--with-applications",
    is_flag=True,
    hidden=True,
    help="With --file=-, read the applications' accounts from the first line of the input. `up` passes it.",
)
@operation_options()
def provision(session: Session, mode: Mode, prune: bool, **options: object) -> int:
    """Compare the definitions file with the cluster, and apply it if you agree. No broker is restarted.

    Lists edits, drift, and leftovers of an earlier configuration. What an operator created by hand is never listed.
    """
    asked = Asked(**options)  # type: ignore[arg-type]
    has_default_options = asked == Asked(False, False, False, None, None)
    if prune and not has_default_options:
        raise click.UsageError("--prune goes with no option of the definitions; --remove-leftovers includes it")
    view = session.store.snapshot()
    leftovers = [note.what for note in read_status(session).queue_notes if note.kind is NoteKind.LEFTOVERS]
    if prune:
        consequences = (
            *leftovers,
            "They are REMOVED; queues only if they are empty and have no consumers.",
            _who_is_disconnected(view),
        )
        prune_plan = Plan(
            OperationRequest(OperationKind.PRUNE), None, consequences, is_so="" if leftovers else NO_LEFTOVERS
        )
        return request_operation(session, mode, view, prune_plan)
    try:
        examined = _examine(session, asked)
    except RmqclusterError as error:
        if mode.yes or mode.only_plan or not has_default_options:
            raise
        # The leftovers can still be shown, because they come from the status and need no broker's tools.
        warn(f"the definitions were not compared: {error}")
        return render(_comparison(leftovers, None), mode)
    provisioning = Provisioning(session, examined, asked)
    plan = provisioning.plan
    may_correct = provisioning.may_correct
    # Without --yes or --remove-leftovers, a script or --json gets only the comparison, and no question.
    can_ask = mode.yes or asked.remove_leftovers or (sys.stdin.isatty() and not mode.as_json)
    if mode.only_plan or provisioning.is_idle or not can_ask:
        exit_code = provisioning.plan_exit_code if mode.only_plan else ExitCode.OK
        return render(replace(_comparison(leftovers, plan), exit_code=exit_code), mode)
    if not mode.follow:
        raise click.UsageError("applying definitions may take several operations, so it does not go with --no-wait")

    def apply(progress: Say, *, with_drift: bool) -> Printout:
        return outcome_printout(provisioning.apply(progress, with_drift=with_drift))

    is_for_program = mode.yes and mode.as_json  # as in a rollout, which has shown the plan itself
    text = "" if is_for_program else _plan_text(plan, is_drift_agreed=may_correct and mode.yes)
    proposal = Proposal(
        Printout(text, asdict(plan)),
        # If nothing else is due, the only question is about the drift, so a yes corrects it.
        partial(apply, with_drift=not plan.is_due),
        "the definitions",
        [Question(DISCARD if plan.discards else "Continue?") if plan.is_due else Question(CORRECT_DRIFT)],
        provisioning.refusal,
        OptionalChange(CORRECT_DRIFT, partial(apply, with_drift=True)) if plan.is_due and may_correct else None,
        only_result_on_stdout=True,
    )
    return carry_out(proposal, mode)


def _who_is_disconnected(view: StoreView) -> str:
    """Say which connections the removal of leftovers closes, on the members' versions of RabbitMQ."""
    sentence = "An account that is removed loses its connections."
    if any(closes_connections(announcement.version) for announcement in view.announcements.values()):
        sentence += " One whose permissions in a virtual host are removed loses its connections there."
    return sentence


def _plan_text(plan: DefinitionsPlan, *, is_drift_agreed: bool) -> str:
    """Return the plan as text. If correcting the drift is agreed already, show that as part of the plan."""
    if plan.refusals or not is_drift_agreed:
        return definitions_text(plan)
    effects = (*(plan.correction or plan.conversion), "The drift will be corrected.")
    return definitions_text(replace(plan, can_correct=False, conversion=effects, discards=plan.correction_discards))


def _examine(session: Session, asked: Asked) -> planning.Examined:
    """Read the definitions from the file or from standard input, and compare them with the cluster.

    Raises OperationRefused if a member's default file is older than the definitions that were last applied.
    """
    settings = session.settings
    path = Path(asked.file) if asked.file else settings.paths.definitions
    quorum_vhosts = settings.quorum_vhosts
    if session.demo and not asked.file:
        path = state.load(default_directory()).directory / planning.FILE_NAME
    try:
        quorum_vhosts = quorum_vhosts if asked.quorum_vhosts is None else parse.vhosts(asked.quorum_vhosts)
    except ValueError as allowed:
        raise WrongArgument(f"--quorum-vhosts: give {allowed}") from None
    if asked.file == "-":
        content = files.read_stream(sys.stdin.buffer, "the standard input", reading.FILE_BYTES_MAX)
        applications, content = received(content) if asked.with_applications else (None, content)
        return planning.examine(session, planning.source_in(content, settings.vhost, quorum_vhosts), applications)
    if asked.file:
        # This raises if the file is missing, which only the default file may be.
        files.read_bytes(path, reading.FILE_BYTES_MAX)
    examined = planning.examine(session, DefinitionsSource(reading.load(path, settings.vhost), quorum_vhosts))
    if examined.is_superseded and not (asked.file or session.demo):
        raise OperationRefused(
            f"later definitions were applied than {path} and RMQCLUSTER_QUORUM_VHOSTS here. "
            f"To go back to these, type:  {Command.naming('provision', file=str(path))}"
        )
    return examined


def _comparison(leftovers: list[str], plan: DefinitionsPlan | None) -> Printout:
    """Return the printout of the leftovers and the differences, for when nothing is applied.

    `plan` is None if the definitions could not be compared.
    """
    document = {"leftovers": leftovers, "definitions": plan and asdict(plan)}
    if not leftovers and (plan is None or not (plan.rows or plan.is_due)):
        reason = NO_LEFTOVERS if plan is None else f"all is as defined, and {NO_LEFTOVERS}"
        idle_fields = {"operation": None, "outcome": "done", "text": NO_LEFTOVERS}
        return Printout(f"nothing to do: {reason}", {**idle_fields, **document})
    lines = [definitions_text(plan), *(f"refused: {line}" for line in plan.refusals)] if plan else []
    lines += [*leftovers, f"Remove them:  {Command('provision --prune')}"] if leftovers else []
    if plan and (plan.is_due or plan.can_correct) and not plan.refusals:
        lines.append("To apply it, and to correct any drift, repeat the command with --yes.")
    return Printout("\n".join(filter(None, lines)), document)
