"""What applying a definitions file would do. It only reads a broker, with this machine's RabbitMQ tools."""

import tempfile
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from rmqcluster.base.commands import STATUS, from_member
from rmqcluster.base.config import files
from rmqcluster.base.text import printable
from rmqcluster.broker.admin.provision import Compared, compared
from rmqcluster.broker.conf import operator_files
from rmqcluster.broker.definitions import applied, live, reading, rows
from rmqcluster.broker.definitions.applied import DefinitionsSource
from rmqcluster.broker.definitions.comparison import Action, Cause, RowDifference
from rmqcluster.broker.definitions.conversion import CLASSIC, TYPE, ConversionPlan, Row, WantedQueue
from rmqcluster.broker.definitions.translation_policies import copy_name
from rmqcluster.broker.definitions.wanted_rows import QUORUM_VHOSTS
from rmqcluster.cluster.control import members
from rmqcluster.cluster.core.adoption import NOT_ADOPTED, is_pending
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.core.queues.helpers import JOURNAL
from rmqcluster.deploy.rollout.model import DefinitionsPlan
from rmqcluster.errors import Busy, ConfigurationError, OperationRefused
from rmqcluster.operate.broker_choice import evaluator, first_evaluation, members_cookie, preferring
from rmqcluster.operate.conversion import survey
from rmqcluster.operate.conversion.planner import decide
from rmqcluster.operate.conversion.planning import read_facts
from rmqcluster.operate.session import Session

FILE_NAME = "definitions.json"  # of one that has none
_POLICY_SECTIONS = ("policies", "parameters")
FINISHES_CONVERSION = "this also finishes a conversion that was begun earlier; clients of its virtual host reconnect"


@dataclass(frozen=True, slots=True)
class Examined:
    """`of_edits` converts what edits ask for; `of_all` also what earlier releases passed over, and drift."""

    compared: Compared
    of_edits: ConversionPlan
    of_all: ConversionPlan
    is_recorded: bool  # the cluster has this file as the applied one, whichever files the members have
    is_superseded: bool
    has_unfinished: bool


def source_in(content: bytes, vhost: str, quorum_vhosts: tuple[str, ...]) -> DefinitionsSource:
    """Read as a member reads its file. Raises ConfigurationError."""
    with tempfile.TemporaryDirectory(prefix="rmqcluster-") as directory:
        path = Path(directory, FILE_NAME)
        path.write_text(files.as_text(content, FILE_NAME), encoding="utf-8")
        try:
            return DefinitionsSource(reading.load(path, vhost), quorum_vhosts)
        except ConfigurationError as error:
            raise ConfigurationError(str(error).replace(str(path), FILE_NAME)) from error


def examine(session: Session, source: DefinitionsSource) -> Examined:
    """Raises OperationRefused, Busy while the cluster is not provisioned, or what kept it from being read."""
    view, settings = session.store.snapshot(), session.settings
    if older := members.unaware_of(view, OperationKind.APPLY):
        words = "take definitions only from their own file: give all members the file, and restart them one by one"
        raise OperationRefused(f"{', '.join(older)} run an earlier rmqcluster, and {words}")
    if is_pending(view.announcements.values()):
        raise OperationRefused(from_member(NOT_ADOPTED))
    broker = live.parse(on_a_broker(session, view, live.EXPRESSION))
    now = compared(broker, source, settings, partial(operator_files.provisioned, settings, broker.version))
    if (last := applied.read(now.record)) is None:
        raise Busy(f"the cluster has not been provisioned yet. See: {STATUS}")
    theirs = {said.origin.partition("-")[2] for said in view.announcements.values() if said.origin}
    is_recorded = last.files[0] == source.fingerprint and theirs <= set(last.files)
    of_edits = conversion(session, now, edits_only=True)
    has_more = any(one.action is Action.CONVERT and one.cause is Cause.DRIFT for one in now.differences)
    of_all = conversion(session, now, edits_only=False) if has_more else of_edits
    is_superseded = source.fingerprint in last.files[1:]
    return Examined(now, of_edits, of_all, is_recorded, is_superseded, bool(broker.parameter(JOURNAL)))


def summary(examined: Examined, *, remove_leftovers: bool) -> DefinitionsPlan:
    """Pure."""
    differences, of_edits, of_all = examined.compared.differences, examined.of_edits, examined.of_all
    removed = {one.cause for one in differences if one.action is Action.REMOVE}
    removes = remove_leftovers and Cause.LEFTOVER in removed
    has_drift = Cause.DRIFT in removed or any(one.is_importable and one.cause is Cause.DRIFT for one in differences)
    converts_more = not of_all.refusals and not of_all.is_empty and of_all is not of_edits
    conflicts = [str(one) for one in differences if one.action is Action.CONFLICT and one.cause is Cause.EDIT]
    refused = set(of_edits.refusals)
    passed_over = [f"not converted: {refusal}" for refusal in of_all.refusals if refusal not in refused]
    unfinished = [FINISHES_CONVERSION] if examined.has_unfinished else []
    imports = any(one.is_due for one in differences) or Cause.EDIT in removed or not examined.is_recorded
    return DefinitionsPlan(
        rows=tuple(one.as_json() for one in sorted(differences, key=lambda one: list(Cause).index(one.cause))),
        is_due=imports or removes or not of_edits.is_empty or examined.has_unfinished,
        conversion=() if of_edits.is_empty else tuple(of_edits.lines()),
        removes=removes,
        can_correct=converts_more or has_drift,
        correction=tuple(of_all.lines()) if converts_more else (),
        refusals=(*conflicts, *map(str, of_edits.refusals)),
        warnings=(*unfinished, *passed_over, *_copied_policies(examined.compared)),
    )


def on_a_broker(session: Session, view: StoreView, expression: str) -> Any:
    """The first answer, of the lease holder's if it gives one. Raises ConfigurationError, BrokerUnavailable."""
    evaluate = evaluator(session, members_cookie(session), repeatable=True)
    nodes = preferring(members.serving(view), view.lease.node if view.lease else None)
    return first_evaluation(nodes, lambda node: evaluate(node, expression, live.SECONDS), "no broker could be asked")


def conversion(session: Session, now: Compared, *, edits_only: bool) -> ConversionPlan:
    asked = [one for one in now.differences if one.action is Action.CONVERT]
    asked = [one for one in asked if one.cause is Cause.EDIT or not edits_only]
    vhosts = {one.row["name"] for one in asked if one.section == QUORUM_VHOSTS}
    queues = {(row["vhost"], row["name"]): row for row in _classic_by_the_file(now) if row["vhost"] in vhosts}
    queues |= {
        (one.row["vhost"], one.row["name"]): _arguments(now, one, vhosts) for one in asked if one.section == "queues"
    }
    wanted = [WantedQueue(*name, row["arguments"]) for name, row in queues.items()]
    if not asked:
        return ConversionPlan()
    facts = read_facts(session, {*vhosts, *(queue.vhost for queue in wanted)})
    # The same edit may bring the mark that a refusal has asked for.
    marks = [row.get("value") for row in now.wanted.of("global_parameters") if row.get("name") == on_purpose.PARAMETER]
    plan = decide(replace(facts, mark=marks[0]) if marks else facts, wanted, make_default=vhosts)
    return survey.surveyed(session, plan)


def _arguments(now: Compared, queue: RowDifference, vhosts: Collection[str]) -> Row:
    """The file's own row where the whole vhost is converted: without a type, it becomes quorum with the others."""
    written = now.wanted.rows[queue.key][1]
    return {"arguments": {}, **written} if queue.row["vhost"] in vhosts else queue.row


def _classic_by_the_file(now: Compared) -> Iterator[Row]:
    """The broker's rows of the classic queues whose row in the file says so."""
    typed = (row for row in now.wanted.of("queues") if (row.get("arguments") or {}).get(TYPE) == CLASSIC)
    names = {(row["vhost"], row["name"]) for row in typed}
    for row in now.broker.definitions["queues"]:
        if row["type"] == CLASSIC and (row["vhost"], row["name"]) in names:
            arguments = row["arguments"] if isinstance(row["arguments"], dict) else {}
            yield {**row, "arguments": {**arguments, TYPE: CLASSIC}}


def _copied_policies(now: Compared) -> Iterator[str]:
    """What the differences do not show of the copies that conversions have made."""
    present = {rows.key(name, row) for name in _POLICY_SECTIONS for row in now.broker.definitions[name]}
    differing = {one.key for one in now.differences}
    for one in now.differences:
        if one.section in _POLICY_SECTIONS and one.action in (Action.CHANGE, Action.REMOVE):
            copy = copy_name(one.row["name"])
            key = rows.key(one.section, {**one.row, "name": copy})
            if key in now.wanted.rows and key not in differing:
                yield printable(
                    f"{one.subject}: quorum queues follow its copy {copy}; edit that in the file, or omit it"
                )
            elif key in present and key not in now.wanted.rows and one.action is Action.REMOVE:
                yield printable(f"{one.subject}: its copy {copy} is removed with it")
