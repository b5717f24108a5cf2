"""A plan as the operator reads it. Pure."""

from rmqcluster.base.text import printable
from rmqcluster.deploy.rollout import definitions
from rmqcluster.deploy.rollout.model import DefinitionsPlan, RolloutPlan

LINES_MAX = 40
LINE_MAX = 200


def plan_text(plan: RolloutPlan) -> str:
    """Without the refusals, which are an error."""
    removes = plan.definitions is not None and plan.definitions.removes  # nobody agrees to a removal unseen
    differences = [printable(line, LINE_MAX) for line in plan.differences[: None if removes else LINES_MAX]]
    if len(plan.differences) > len(differences):
        differences.append(f"and {len(plan.differences) - LINES_MAX} more; --plan --json lists all")
    steps = [
        f"{number:3}. {step.words}" + (f"  [{step.consent}]" if step.consent else "")
        for number, step in enumerate(plan.steps, 1)
    ]
    doing = [] if plan.refusals else [*steps, *plan.effects, *plan.afterwards]
    parts = (differences, doing, [f"warning: {line}" for line in plan.warnings])
    return "\n\n".join("\n".join(lines) for lines in parts if lines)


def definitions_text(plan: DefinitionsPlan) -> str:
    """The same for the definitions alone."""
    rows, advice = tuple(row["text"] for row in plan.rows), tuple(definitions.advice(plan))
    whole = RolloutPlan(rows, effects=plan.conversion, afterwards=advice, warnings=plan.warnings, definitions=plan)
    return plan_text(whole)


def refusal_text(plan: RolloutPlan) -> str:
    return "\n".join(["refused, and nothing was changed:", *(f"  {line}" for line in plan.refusals)])
