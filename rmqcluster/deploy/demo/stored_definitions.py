"""Reads the task definitions in the demo's database, and restores them after a failed deploy of a project.

It also finds the definitions that a deploy leaves without code. `app.py` is its user. The parameter `before` is what
`read` returned just before the deploy.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from types import SimpleNamespace

from rmqcluster.base.commands import Command
from rmqcluster.base.text import Say
from rmqcluster.tasks.client import Tasks
from rmqcluster.tasks.deploys import ProjectPlan, StoredDefinition
from rmqcluster.tasks.storage import catalog
from rmqcluster.tasks.storage.database import connect, execute, translated
from rmqcluster.tasks.storage.projects import STORED, stored_of
from rmqcluster.tasks.storage.steps import drive, listed


def read(client: Tasks) -> list[StoredDefinition]:
    """Return all task definitions that the database has now."""
    return [stored_of(SimpleNamespace(**row)) for row in client.rows(STORED)]


def notes_on_missing_code(plan: ProjectPlan, before: Sequence[StoredDefinition]) -> Iterator[str]:
    """Yield a note for each enabled definition whose function the workers no longer have after this deploy. Pure.

    The demo's workers run only one project at a time. Definitions that the plan's own lines mention are left out.
    """
    removed_with_schedule = (removal.definition.name for removal in plan.removed if removal.definition.schedule)
    mentioned_names = {
        *(definition.name for definition in plan.definitions),
        *removed_with_schedule,
        *plan.waiting,
        *plan.unclaimed,
    }
    functions = {definition.function for definition in plan.definitions}
    for definition in (entry.definition for entry in before if entry.enabled):
        if definition.function and definition.function not in functions and definition.name not in mentioned_names:
            note = (
                f"{definition.name} is in none of these modules: its tasks wait until you add it again or cancel them"
            )
            advice = f"To stop its schedule:  {Command.naming('task definitions disable', definition.name)}"
            yield f"{note}. {advice}" if definition.schedule else note


def restore(client: Tasks, url: str, failed: ProjectPlan, before: Sequence[StoredDefinition], say: Say) -> None:
    """Undo what the `failed` deploy wrote to the definitions, in one transaction.

    A definition that somebody has changed since is left alone. One that the deploy added stays, because tasks may
    already have been submitted for it. It loses its schedule, and belongs to no project.
    """
    if not (restored := list(_undone(failed, before, read(client)))):
        return
    projects = {entry.definition.name: entry.projects or frozenset() for entry in restored}
    # Write through the catalog, because `Tasks` cannot set the projects to which a definition belongs.
    steps = catalog.apply([entry.definition for entry in restored], "demo", projects)
    with translated(), connect(url, "demo") as connection, connection.transaction():
        drive(steps, lambda step: execute(connection, listed(step)))
    added_names = projects.keys() - {entry.definition.name for entry in before}
    for definition in failed.definitions:
        if definition.schedule and definition.name in added_names:
            say(f"{definition.name}: came with the failed deploy, so its schedule stops")


def _undone(
    failed: ProjectPlan, before: Sequence[StoredDefinition], now: Sequence[StoredDefinition]
) -> Iterator[StoredDefinition]:
    """Yield the state to restore for each definition that the deploy changed, and nobody has changed since. Pure."""
    written = [*failed.definitions, *(removal.remainder for removal in failed.removed)]
    earlier = {entry.definition.name: entry for entry in before}
    for entry in now:
        if entry.definition in written and entry not in before:
            unscheduled = replace(entry, definition=replace(entry.definition, schedule=""), projects=frozenset())
            yield earlier.get(entry.definition.name, unscheduled)
