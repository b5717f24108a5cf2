"""Plans the step of a rollout that applies the definitions file, which needs no restart. Pure.

The parameter `o` holds the reports of the platform and of the cluster. A *seat* is the place of one possible member.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from rmqcluster.base.reports import known_fields
from rmqcluster.base.text import printable
from rmqcluster.deploy.rollout.model import Consent, DefinitionsPlan, Observed, RolloutPlan, Seat, Step, StepKind

PLAN = ("--plan", "--json")  # the options with which `provision` only compares
NOT_COMPARED = "the definitions were not compared: {}"
DISCARDS_MAX = 40  # how many queues that lose messages are named


def settled(o: Observed) -> Observed:
    """Decide for each member whether changed definitions need its restart, and return `o` adjusted to that.

    They do only if they cannot be applied to the running cluster, or if the member is failing, because they may fix it.
    Its `definitions` are then moved into its `differences`.
    """

    def adjusted(seat: Seat) -> Seat:
        is_failing = not seat.runs or bool(seat.failure or o.survey.member(seat.node).failure)
        if o.deployment.can_define and o.survey.takes_definitions is not False and not is_failing:
            return seat
        return replace(seat, differences=(*seat.differences, *seat.definitions), definitions=())

    return replace(o, deployment=replace(o.deployment, seats=tuple(map(adjusted, o.deployment.seats))))


def step(o: Observed) -> Step | None:
    """Return the step that applies the definitions, or None if there is nothing to apply and nothing is refused.

    Until the cluster has compared them, the only sign of a change is that members were started with other files.
    """
    if o.definitions is None:
        return _step(DefinitionsPlan()) if any(seat.definitions for seat in o.deployment.seats) else None
    return _step(o.definitions) if o.definitions.is_due or o.definitions.refusals else None


def differences(o: Observed) -> Iterator[str]:
    """Yield a line for each definition that differs.

    If the cluster has not compared them, or has something to apply but names no row, yield how the members' files
    differ.
    """
    plan = o.definitions
    if plan is None or (plan.is_due and not plan.rows):
        yield from dict.fromkeys(line for seat in o.deployment.seats for line in seat.definitions)
    yield from (row["text"] for row in (plan.rows if plan else ()))


def not_compared(o: Observed, *, has_steps: bool) -> str:
    """Return why the definitions were not compared, or "" if they were or did not have to be.

    A cluster that cannot be asked yet is to be expected if the plan has steps, such as starting its members.
    """
    if o.definitions is not None:
        return o.definitions.failure
    if has_steps or not o.deployment.can_define or o.survey.takes_definitions is False:
        return ""
    return o.survey.lacking or "the cluster is not provisioned yet"


def effects(plan: DefinitionsPlan) -> tuple[str, ...]:
    """Return the lines on the messages that are discarded, and on the queues that are converted."""
    return (*discard_lines(plan.discards), *plan.conversion)


def discard_lines(discards: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return a line for each queue that loses messages. Beyond `DISCARDS_MAX`, the rest is summed up."""
    lines = [discard["text"] for discard in discards[:DISCARDS_MAX]]
    if rest := discards[DISCARDS_MAX:]:
        counted = sum(discard["messages"] or 0 for discard in rest)
        lines.append(f"and {len(rest):,} more, with {counted:,} counted messages; --plan --json lists all")
    return lines


def unforeseen_discards(agreed: DefinitionsPlan, now: DefinitionsPlan) -> list[Mapping[str, Any]]:
    """Return the discards of a later comparison in queues that the `agreed` plan does not name."""
    named = {(discard["vhost"], discard["queue"]) for discard in agreed.discards}
    discards = now.correction_discards if agreed.corrects and now.can_correct else now.discards
    return [discard for discard in discards if (discard["vhost"], discard["queue"]) not in named]


def advice(plan: DefinitionsPlan) -> Iterator[str]:
    """Yield advice on the drift and the leftovers, which the plan lists but leaves as they are."""
    if plan.can_correct:
        yield "The drift stays, unless you agree to its correction (--yes, with up or provision)."
        if accounts := [row["name"] for row in plan.rows if row["action"] == "disable"]:
            yield printable(
                f"If it is corrected, these accounts are disabled, and their queues stay: {', '.join(accounts)}"
            )
        only_by_correction = [discard for discard in plan.correction_discards if discard not in plan.discards]
        yield from (f"If it is corrected: {line}" for line in discard_lines(only_by_correction))
        yield from plan.correction
    if not plan.removes and any((row["action"], row["cause"]) == ("remove", "leftover") for row in plan.rows):
        yield "The leftovers stay, unless you add --remove-leftovers."


def leaves_drift(plan: RolloutPlan) -> bool:
    """Tell whether the brokers still differ from the definitions after this plan, as it was agreed."""
    return plan.definitions is not None and plan.definitions.can_correct and not plan.definitions.corrects


def may_fill_queues(plan: RolloutPlan) -> bool:
    """Tell whether a full queue may be this plan's doing, as it may if the definitions are not compared yet."""
    if plan.definitions is None or plan.not_compared:
        return bool(plan.not_compared) or any(planned.kind is StepKind.DEFINE for planned in plan.steps)
    return plan.definitions.may_fill_queues


def with_correction(plan: RolloutPlan) -> RolloutPlan:
    """Return the plan as it is once the operator has agreed to correct the drift."""
    assert plan.definitions is not None
    discards = plan.definitions.correction_discards
    correcting_plan = replace(plan.definitions, is_due=True, corrects=True, discards=discards)
    new_step = _step(correcting_plan)
    steps = tuple(new_step if planned.kind is StepKind.DEFINE else planned for planned in plan.steps)
    return replace(plan, definitions=correcting_plan, steps=steps if new_step in steps else (*steps, new_step))


def arguments(plan: DefinitionsPlan) -> tuple[str, ...]:
    """Return the options for `provision` that limit it to what the operator has agreed to.

    The limits are needed because it may find more differences by the time that it runs.
    """
    options = {"--edits-only": not plan.corrects, "--remove-leftovers": plan.removes}
    options["--no-conversion"] = not (plan.conversion or plan.corrects)
    options["--no-discards"] = not plan.discards
    return (*(option for option, is_given in options.items() if is_given), "--yes", "--json")


def from_json(document: Mapping[str, Any]) -> DefinitionsPlan:
    """Read the output of `provision --plan --json` of any release. Raises KeyError or TypeError if it is malformed.

    Only the rows are required. If the report does not tell of discards, conversions or removals, the operator agrees to
    none, and `arguments` then forbids them.
    """
    report = document["definitions"]
    if_unknown = {
        "is_due": True,  # applying them again does no harm
        "can_correct": any(row["cause"] == "drift" for row in report["rows"]),
        "may_fill_queues": True,
        "removes": False,  # this and the next are the operator's consent, and no facts
        "corrects": False,
    }
    values: dict[str, Any] = {
        name: tuple(value) if isinstance(value, list) else value
        for name, value in known_fields(DefinitionsPlan, if_unknown | report).items()
    }
    return DefinitionsPlan(**values)


def _step(plan: DefinitionsPlan) -> Step:
    """Build the step for this plan. It needs consent if it discards messages, converts queues or removes leftovers."""
    extra_actions = {
        "discard messages": bool(plan.discards),
        "convert queues": bool(plan.conversion),
        "correct the drift": plan.corrects,
        "remove leftovers": plan.removes,
    }
    description = ", ".join(
        ["apply the definitions without a restart", *(action for action, is_due in extra_actions.items() if is_due)]
    )
    consent: Consent | None = None
    if plan.discards:
        consent = Consent.DISCARD
    elif plan.conversion:
        consent = Consent.CONVERSION
    elif plan.removes:
        consent = Consent.REMOVAL
    return Step(StepKind.DEFINE, (), description, consent)
