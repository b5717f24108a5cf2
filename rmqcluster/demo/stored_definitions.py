"""The definitions in the demo's database: which of them a deploy leaves without code, and how it is undone."""

from collections.abc import Iterator, Sequence
from types import SimpleNamespace

from rmqcluster.commands import Command
from rmqcluster.tasks.client import Tasks
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.deploys import ProjectPlan, StoredDefinition
from rmqcluster.tasks.storage.projects import STORED, stored_of
from rmqcluster.text import Say


def read(client: Tasks) -> list[StoredDefinition]:
    return [stored_of(SimpleNamespace(**row)) for row in client.rows(STORED)]


def notes_on_missing_code(plan: ProjectPlan, before: Sequence[StoredDefinition]) -> Iterator[str]:
    """The demo's workers have one project at a time. Leaves out what the plan's own lines name. Pure."""
    scheduled = (removal.definition.name for removal in plan.removed if removal.definition.schedule)
    covered = {*(definition.name for definition in plan.definitions), *scheduled, *plan.waiting, *plan.unclaimed}
    functions = {definition.function for definition in plan.definitions}
    for definition in (entry.definition for entry in before if entry.enabled):
        if definition.function and definition.function not in functions and definition.name not in covered:
            note = (
                f"{definition.name} is in none of these modules: its tasks wait until you add it again or cancel them"
            )
            advice = f"To stop its schedule:  {Command.naming('task definitions disable', definition.name)}"
            yield f"{note}. {advice}" if definition.schedule else note


def restore(client: Tasks, failed: ProjectPlan, before: Sequence[StoredDefinition], say: Say) -> None:
    """What the deploy has added stays defined, without its schedule: tasks may have been submitted for it."""
    if read(client) == list(before):
        return
    for project, definitions in _earlier_deploys(failed, before):
        client.deploy(plan := client.plan_deploy(definitions, project))
        for name in plan.stopped:
            say(f"{name}: came with the failed deploy, so its schedule stops")


def _earlier_deploys(failed: ProjectPlan, before: Sequence[StoredDefinition]) -> Iterator[tuple[str, list[Definition]]]:
    """Other projects take their names back first. What had no project stays the failed one's, to keep its schedule."""
    names = {definition.name for definition in failed.definitions}
    names |= {removal.definition.name for removal in failed.removed}
    written = [entry for entry in before if entry.definition.name in names]
    for project in sorted({project for entry in written for project in entry.projects or ()} - {failed.project}):
        yield project, [entry.definition for entry in before if project in (entry.projects or ())]
    own = [entry.definition for entry in written if not entry.projects or failed.project in entry.projects]
    yield failed.project, own
