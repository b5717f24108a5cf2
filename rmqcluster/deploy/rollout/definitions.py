"""The definitions as a step of a rollout: the cluster takes them while it runs. Pure."""

from collections.abc import Iterator, Mapping
from dataclasses import fields, replace
from typing import Any

from rmqcluster.deploy.rollout.model import Consent, DefinitionsPlan, Observed, RolloutPlan, Seat, Step, StepKind

PLAN = ("--plan", "--json")


def settled(o: Observed) -> Observed:
    """Other definitions are a reason to restart a member only if nothing else can bring them, or they may cure it."""

    def seat(one: Seat) -> Seat:
        is_failing = not one.runs or bool(one.failure or o.survey.member(one.node).failure)
        if o.deployment.can_define and o.survey.takes_definitions is not False and not is_failing:
            return one
        return replace(one, differences=(*one.differences, *one.definitions), definitions=())

    return replace(o, deployment=replace(o.deployment, seats=tuple(map(seat, o.deployment.seats))))


def step(o: Observed) -> Step | None:
    """While the cluster has not been asked, only the members' own files tell that there may be something to do."""
    if o.definitions is None:
        return _step(DefinitionsPlan()) if any(one.definitions for one in o.deployment.seats) else None
    return _step(o.definitions) if o.definitions.is_due or o.definitions.refusals else None


def differences(o: Observed) -> Iterator[str]:
    plan = o.definitions
    if plan is None or (plan.is_due and not plan.rows):
        yield from dict.fromkeys(line for one in o.deployment.seats for line in one.definitions)
    yield from (row["text"] for row in (plan.rows if plan else ()))


def advice(plan: DefinitionsPlan) -> Iterator[str]:
    """About what is named and stays."""
    if plan.can_correct:
        yield "The drift stays, unless you agree to its correction (--yes, with up or provision)."
        yield from plan.correction
    if not plan.removes and any((row["action"], row["cause"]) == ("remove", "leftover") for row in plan.rows):
        yield "The leftovers stay, unless you add --remove-leftovers."


def with_correction(plan: RolloutPlan) -> RolloutPlan:
    """The operator has agreed to correct the drift."""
    assert plan.definitions is not None
    agreed = replace(plan.definitions, is_due=True, corrects=True)
    steps = plan.steps if plan.definitions.is_due else (*plan.steps, _step(agreed))
    return replace(plan, definitions=agreed, steps=steps)


def arguments(plan: DefinitionsPlan) -> tuple[str, ...]:
    """Of `provision`, which may find more by then than was agreed to."""
    options = {"--edits-only": not plan.corrects, "--remove-leftovers": plan.removes}
    options["--no-conversion"] = not (plan.conversion or plan.corrects)
    return (*(option for option, is_given in options.items() if is_given), "--yes", "--json")


def from_json(document: Mapping[str, Any]) -> DefinitionsPlan:
    """The output of `provision --plan --json`, which may be of a later release. Raises KeyError or TypeError."""
    given = {field.name: document["definitions"][field.name] for field in fields(DefinitionsPlan)}
    parts: dict[str, Any] = {name: tuple(part) if isinstance(part, list) else part for name, part in given.items()}
    return DefinitionsPlan(**parts)


def _step(plan: DefinitionsPlan) -> Step:
    more = {
        "convert queues": bool(plan.conversion),
        "correct the drift": plan.corrects,
        "remove leftovers": plan.removes,
    }
    words = ", ".join(["apply the definitions without a restart", *(what for what, is_due in more.items() if is_due)])
    consent = Consent.CONVERSION if plan.conversion else Consent.REMOVAL if plan.removes else None
    return Step(StepKind.DEFINE, (), words, consent)
