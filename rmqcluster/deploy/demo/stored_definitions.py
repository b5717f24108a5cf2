"""The definitions in the demo's database: which of them a deploy leaves without code, and how it is undone."""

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


def restore(client: Tasks, url: str, failed: ProjectPlan, before: Sequence[StoredDefinition], say: Say) -> None:
    """What the deploy has added stays defined, without its schedule: tasks may have been submitted for it."""
    if not (undone := list(_undone(failed, before, read(client)))):
        return
    projects = {entry.definition.name: entry.projects or frozenset() for entry in undone}
    steps = catalog.apply([entry.definition for entry in undone], "demo", projects)  # `Tasks` cannot set projects
    with translated(), connect(url, "demo") as connection, connection.transaction():
        drive(steps, lambda step: execute(connection, listed(step)))
    added = projects.keys() - {entry.definition.name for entry in before}
    for definition in failed.definitions:
        if definition.schedule and definition.name in added:
            say(f"{definition.name}: came with the failed deploy, so its schedule stops")


def _undone(
    failed: ProjectPlan, before: Sequence[StoredDefinition], now: Sequence[StoredDefinition]
) -> Iterator[StoredDefinition]:
    """The earlier state of each definition that is still as the deploy wrote it. Pure."""
    written = [*failed.definitions, *(removal.remainder for removal in failed.removed)]
    earlier = {entry.definition.name: entry for entry in before}
    for entry in now:
        if entry.definition in written and entry not in before:
            unscheduled = replace(entry, definition=replace(entry.definition, schedule=""), projects=frozenset())
            yield earlier.get(entry.definition.name, unscheduled)
