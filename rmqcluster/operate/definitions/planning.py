"""Works out what applying a definitions file would do, without changing anything.

It reads a broker's definitions with this machine's RabbitMQ tools. A row that differs is an *edit* if the file has
changed since it was last applied, and otherwise usually drift or a leftover (see `broker/definitions/comparison.py`).
"""

import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from rmqcluster.access.broker_choice import evaluator, first_evaluation, members_cookie, preferring
from rmqcluster.access.session import Session
from rmqcluster.base.commands import STATUS, from_member
from rmqcluster.base.config import files
from rmqcluster.base.config.applications import with_applications
from rmqcluster.base.config.settings import Account, Settings
from rmqcluster.base.text import printable
from rmqcluster.broker.admin import revocation
from rmqcluster.broker.admin.application_choice import ApplicationChoice
from rmqcluster.broker.admin.definitions_comparison import Compared, compared
from rmqcluster.broker.admin.discards import Discard, QueueCounter, may_fill_queues
from rmqcluster.broker.conf import operator_files
from rmqcluster.broker.definitions import applied, live, reading, rows
from rmqcluster.broker.definitions.applied import DefinitionsSource
from rmqcluster.broker.definitions.comparison import Action, Cause, RowDifference
from rmqcluster.broker.definitions.conversion import CLASSIC, TYPE, ConversionPlan, Row, WantedQueue
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.broker.definitions.translation_policies import copy_name
from rmqcluster.broker.definitions.wanted_rows import QUORUM_VHOSTS
from rmqcluster.cluster.control import members
from rmqcluster.cluster.core.adoption import NOT_ADOPTED, is_pending
from rmqcluster.cluster.core.differences import MemberFiles
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.core.queues.helpers import JOURNAL
from rmqcluster.deploy.rollout.model import DefinitionsPlan
from rmqcluster.errors import Busy, ConfigurationError, OperationRefused
from rmqcluster.operate.conversion import survey
from rmqcluster.operate.conversion.planner import decide
from rmqcluster.operate.conversion.planning import read_facts

FILE_NAME = "definitions.json"  # what errors call definitions that arrive without a file name
_POLICY_SECTIONS = ("policies", "parameters")
FINISHES_CONVERSION = "this also finishes a conversion that was begun earlier; clients of its virtual host reconnect"


@dataclass(frozen=True, slots=True)
class Examined:
    """The result of comparing a definitions file with the running cluster."""

    compared: Compared
    of_edits: ConversionPlan  # converts the queues that the file's edits ask for
    of_all: ConversionPlan  # also converts drift, and the mismatches that earlier releases ignored
    # The cluster's record has this file as the one last applied, and also lists every file that a member has.
    is_recorded: bool
    is_superseded: bool  # a later file has been applied in place of this one
    has_unfinished: bool  # an earlier conversion has not ended
    applications: tuple[Account, ...] | None = None  # the wanted ones; None to keep those that are in force


def source_in(content: bytes, vhost: str, quorum_vhosts: tuple[str, ...]) -> DefinitionsSource:
    """Parse the content of a definitions file exactly as a member would. Raises ConfigurationError if it is invalid."""
    with tempfile.TemporaryDirectory(prefix="rmqcluster-") as directory:
        path = Path(directory, FILE_NAME)
        path.write_text(files.as_text(content, FILE_NAME), encoding="utf-8")
        try:
            return DefinitionsSource(reading.load(path, vhost), quorum_vhosts)
        except ConfigurationError as error:
            raise ConfigurationError(str(error).replace(str(path), FILE_NAME)) from error


def examine(session: Session, source: DefinitionsSource, applications: tuple[Account, ...] | None = None) -> Examined:
    """Compare `source` and any `applications` with the running cluster, and plan the conversions that are needed.

    Raises OperationRefused if the cluster awaits adoption, and Busy if it has not been provisioned yet. Errors from
    reading Redis or the brokers pass through.
    """
    view = session.store.snapshot()
    if is_pending(view.announcements.values()):
        raise OperationRefused(from_member(NOT_ADOPTED))
    broker = live.parse(on_a_broker(session, view, live.EXPRESSION))
    settings = _with_wanted(session.settings, applications, broker.parameter(PARAMETER))
    comparison = compared(broker, source, settings, partial(operator_files.provisioned, settings, broker.version))
    if (last_applied := applied.read(comparison.record)) is None:
        raise Busy(f"the cluster has not been provisioned yet. See: {STATUS}")
    # A member's origin ends with the fingerprint of its own definitions file.
    members_fingerprints = {
        announcement.origin.partition("-")[2] for announcement in view.announcements.values() if announcement.origin
    }
    is_recorded = last_applied.files[0] == source.fingerprint and members_fingerprints <= set(last_applied.files)
    if applications is not None:
        announced = (announcement.applications for announcement in view.announcements.values())
        fingerprints = {text.partition("-")[2] for text in announced if text}
        is_recorded = is_recorded and ApplicationChoice(settings).is_recorded(comparison.record, fingerprints)
    of_edits = conversion(session, comparison, edits_only=True)
    has_drift_to_convert = any(
        difference.action is Action.CONVERT and difference.cause is Cause.DRIFT for difference in comparison.differences
    )
    of_all = conversion(session, comparison, edits_only=False) if has_drift_to_convert else of_edits
    is_superseded = source.fingerprint in last_applied.files[1:]
    has_unfinished = bool(broker.parameter(JOURNAL))
    return Examined(comparison, of_edits, of_all, is_recorded, is_superseded, has_unfinished, applications)


def _with_wanted(settings: Settings, applications: tuple[Account, ...] | None, record: Mapping[str, Any]) -> Settings:
    """Return the settings with these applications, or with those in force. Raises ConfigurationError."""
    if applications is None:
        return ApplicationChoice(settings).in_force(record, MemberFiles())
    if owner := next((account.name for account in applications if account.vhost == settings.vhost), None):
        raise ConfigurationError(f"all accounts share the virtual host {settings.vhost}. Give {owner} another one")
    return with_applications(settings, applications)


def summary(examined: Examined, *, remove_leftovers: bool) -> DefinitionsPlan:
    """Turn the examination into the plan that is shown to the operator. This reads nothing from the cluster."""
    differences = [  # An account that is removed need not be disabled.
        difference
        for difference in examined.compared.differences
        if not (remove_leftovers and difference.action is Action.DISABLE)
    ]
    of_edits = examined.of_edits
    of_all = examined.of_all
    removal_causes = {difference.cause for difference in differences if difference.action is Action.REMOVE}
    removes = remove_leftovers and Cause.LEFTOVER in removal_causes
    has_drift = Cause.DRIFT in removal_causes or any(
        (difference.is_importable or difference.action is Action.DISABLE) and difference.cause is Cause.DRIFT
        for difference in differences
    )
    converts_drift = not of_all.refusals and not of_all.is_empty and of_all is not of_edits
    conflicts = [
        str(difference)
        for difference in differences
        if difference.action is Action.CONFLICT and difference.cause is Cause.EDIT
    ]
    edit_refusals = set(of_edits.refusals)
    passed_over = [f"not converted: {refusal}" for refusal in of_all.refusals if refusal not in edit_refusals]
    unfinished = [FINISHES_CONVERSION] if examined.has_unfinished else []
    needs_import = (
        any(difference.is_due for difference in differences) or Cause.EDIT in removal_causes or not examined.is_recorded
    )
    return DefinitionsPlan(
        rows=tuple(
            difference.as_json()
            for difference in sorted(differences, key=lambda difference: list(Cause).index(difference.cause))
        ),
        is_due=needs_import or removes or not of_edits.is_empty or examined.has_unfinished,
        conversion=() if of_edits.is_empty else tuple(of_edits.lines()),
        removes=removes,
        can_correct=converts_drift or has_drift,
        correction=tuple(of_all.lines()) if converts_drift else (),
        refusals=(*conflicts, *map(str, of_edits.refusals)),
        warnings=(*unfinished, *passed_over, *_copied_policies(examined.compared)),
    )


def agreed_keys(comparison: Compared, *, corrects: bool, removes: bool) -> list[str]:
    """Return the keys of the drift that the operator `corrects`, and of the leftovers that the operator `removes`."""
    return [
        difference.key
        for difference in comparison.differences
        if (corrects and difference.cause is Cause.DRIFT)
        or (removes and difference.cause is Cause.LEFTOVER and difference.action is Action.REMOVE)
    ]


def discards(session: Session, examined: Examined, plan: DefinitionsPlan) -> tuple[list[Discard], list[Discard]]:
    """Return the waiting messages that the plan would discard: without, and with a correction of the drift.

    Raises ConfigurationError, StoreUnavailable or BrokerUnavailable.
    """
    comparison = examined.compared
    counter = _counter(session)

    def discarded(*, corrects: bool) -> list[Discard]:
        changes = comparison.changes(set(agreed_keys(comparison, corrects=corrects, removes=plan.removes)))
        return comparison.discards(changes, counter)

    return discarded(corrects=False), discarded(corrects=True) if plan.can_correct else []


def may_fill(session: Session, examined: Examined, plan: DefinitionsPlan) -> bool:
    """Tell whether the plan may make a queue full, with or without a correction of the drift.

    Raises ConfigurationError, StoreUnavailable or BrokerUnavailable.
    """
    comparison = examined.compared
    counter = _counter(session)
    choices = (
        agreed_keys(comparison, corrects=corrects, removes=plan.removes) for corrects in {False, plan.can_correct}
    )
    return any(may_fill_queues(comparison.broker, comparison.changes(set(keys)), counter) for keys in choices)


def disconnections(session: Session, examined: Examined, plan: DefinitionsPlan) -> tuple[str, ...]:
    """Return the warnings that list the connections which the plan, or a correction of the drift, would close.

    Raises ConfigurationError, StoreUnavailable or BrokerUnavailable.
    """
    return tuple(revocation.warnings(examined.compared, _evaluator(session), removes=plan.removes))


def _counter(session: Session) -> QueueCounter:
    return QueueCounter(_evaluator(session))


def _evaluator(session: Session) -> Callable[[str], Any]:
    return lambda expression: on_a_broker(session, session.store.snapshot(), expression)


def on_a_broker(session: Session, view: StoreView, expression: str) -> Any:
    """Evaluate an Erlang expression on the first broker that answers, trying the lease holder's first.

    The expression must be safe to repeat. Raises ConfigurationError or BrokerUnavailable.
    """
    evaluate = evaluator(session, members_cookie(session), repeatable=True)
    nodes = preferring(members.serving(view), view.lease.node if view.lease else None)
    return first_evaluation(nodes, lambda node: evaluate(node, expression, live.SECONDS), "no broker could be asked")


def conversion(session: Session, now: Compared, *, edits_only: bool) -> ConversionPlan:
    """Plan the conversion that the comparison `now` calls for. With `edits_only`, leave out the drift."""
    to_convert = [difference for difference in now.differences if difference.action is Action.CONVERT]
    to_convert = [difference for difference in to_convert if difference.cause is Cause.EDIT or not edits_only]
    whole_vhosts = {difference.row["name"] for difference in to_convert if difference.section == QUORUM_VHOSTS}
    queues = {(row["vhost"], row["name"]): row for row in _classic_by_the_file(now) if row["vhost"] in whole_vhosts}
    queues |= {
        (difference.row["vhost"], difference.row["name"]): _target_row(now, difference, whole_vhosts)
        for difference in to_convert
        if difference.section == "queues"
    }
    wanted = [WantedQueue(*name, row["arguments"]) for name, row in queues.items()]
    if not to_convert:
        return ConversionPlan()
    facts = read_facts(session, {*whole_vhosts, *(queue.vhost for queue in wanted)})
    # The file may mark queues as classic on purpose, as an earlier refusal advised. Use its mark, even though the
    # broker does not have it yet.
    marks = [row.get("value") for row in now.wanted.of("global_parameters") if row.get("name") == on_purpose.PARAMETER]
    plan = decide(replace(facts, mark=marks[0]) if marks else facts, wanted, make_default=whole_vhosts)
    return survey.surveyed(session, plan)


def _target_row(comparison: Compared, difference: RowDifference, whole_vhosts: Collection[str]) -> Row:
    """Return the row that has the arguments to which this queue is converted.

    If its whole vhost is converted, that is the row as the file has it, so that a queue without a type there becomes a
    quorum queue with the others.
    """
    file_row = comparison.wanted.rows[difference.key][1]
    return {"arguments": {}, **file_row} if difference.row["vhost"] in whole_vhosts else difference.row


def _classic_by_the_file(comparison: Compared) -> Iterator[Row]:
    """Yield the broker's rows of the classic queues that the file explicitly declares as classic."""
    classic_rows = (row for row in comparison.wanted.of("queues") if (row.get("arguments") or {}).get(TYPE) == CLASSIC)
    names = {(row["vhost"], row["name"]) for row in classic_rows}
    for row in comparison.broker.definitions["queues"]:
        if row["type"] == CLASSIC and (row["vhost"], row["name"]) in names:
            arguments = row["arguments"] if isinstance(row["arguments"], dict) else {}
            yield {**row, "arguments": {**arguments, TYPE: CLASSIC}}


def _copied_policies(comparison: Compared) -> Iterator[str]:
    """Yield a warning for each changed or removed policy whose copy is affected in a way that no difference shows.

    A conversion copies a policy so that the new quorum queues keep its settings.
    """
    present_keys = {
        rows.key(section, row) for section in _POLICY_SECTIONS for row in comparison.broker.definitions[section]
    }
    differing_keys = {difference.key for difference in comparison.differences}
    for difference in comparison.differences:
        if difference.section in _POLICY_SECTIONS and difference.action in (Action.CHANGE, Action.REMOVE):
            copy = copy_name(difference.row["name"])
            copy_key = rows.key(difference.section, {**difference.row, "name": copy})
            if copy_key in comparison.wanted.rows and copy_key not in differing_keys:
                yield printable(
                    f"{difference.subject}: quorum queues follow its copy {copy}; edit that in the file, or omit it"
                )
            elif (
                copy_key in present_keys
                and copy_key not in comparison.wanted.rows
                and difference.action is Action.REMOVE
            ):
                yield printable(f"{difference.subject}: its copy {copy} is removed with it")
