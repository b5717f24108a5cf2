"""Formats the plan of a rollout as text for the operator. Pure."""

from rmqcluster.base.text import printable
from rmqcluster.deploy.rollout import definitions
from rmqcluster.deploy.rollout.model import DefinitionsPlan, RolloutPlan

LINES_MAX = 40  # how many differences are shown
LINE_MAX = 200  # how many characters of each


def plan_text(plan: RolloutPlan) -> str:
    """Format the plan's differences, its steps with their effects, and its warnings.

    A refused plan shows no steps. The refusals themselves are an error, which `refusal_text` formats.
    """
    # If leftovers are removed, show every difference, so that nobody agrees to a removal without seeing it.
    removes = plan.definitions is not None and plan.definitions.removes
    differences = [printable(line, LINE_MAX) for line in plan.differences[: None if removes else LINES_MAX]]
    if len(plan.differences) > len(differences):
        differences.append(f"and {len(plan.differences) - LINES_MAX} more; --plan --json lists all")
    steps = [
        f"{number:3}. {step.words}" + (f"  [{step.consent}]" if step.consent else "")
        for number, step in enumerate(plan.steps, 1)
    ]
    action_lines = [] if plan.refusals else [*steps, *plan.effects, *plan.afterwards]
    paragraphs = (differences, action_lines, [f"warning: {line}" for line in plan.warnings])
    return "\n\n".join("\n".join(lines) for lines in paragraphs if lines)


def definitions_text(plan: DefinitionsPlan) -> str:
    """Format a plan that only concerns the definitions, in the same way as `plan_text`."""
    rows = tuple(row["text"] for row in plan.rows)
    advice = tuple(definitions.advice(plan))
    rollout_plan = RolloutPlan(
        rows, effects=definitions.effects(plan), afterwards=advice, warnings=plan.warnings, definitions=plan
    )
    return plan_text(rollout_plan)


def refusal_text(plan: RolloutPlan) -> str:
    """Format the plan's refusals as an error message."""
    return "\n".join(["refused, and nothing was changed:", *(f"  {line}" for line in plan.refusals)])
