"""Plans and carries out a project's deploy: its definitions are applied, and the schedules it has removed stop.

`deploys` makes the decisions, and this module reads and writes the database. The functions that return `Steps` are
generators, which yield SQL statements and are sent the rows (see `steps`).
"""

from collections.abc import Sequence
from typing import Any

from rmqcluster.errors import WrongArgument
from rmqcluster.tasks import deploys
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.deploys import ProjectPlan, StoredDefinition
from rmqcluster.tasks.storage import catalog
from rmqcluster.tasks.storage.compatibility import query
from rmqcluster.tasks.storage.schema import DEFINITIONS
from rmqcluster.tasks.storage.steps import Statement, Steps

STORED = f"""
    select * from {DEFINITIONS} join (select name, changed_at from definition) as changes using (name)
    where {catalog.IS_DEFINED} order by name"""  # noqa: S608 - made of constants
_WAITING = """
    select definition, count(*) as tasks from task
    where definition = any(%s) and state = 'waiting' and cancel_by is null group by definition"""


def plan(definitions: Sequence[Definition], project: str) -> Steps[ProjectPlan]:
    """Work out what deploying these definitions as the whole project would change, without changing anything.

    Raises WrongArgument if `project` cannot be a project's name.
    """
    if not (project.strip() and project.isprintable()):
        raise WrongArgument(f"{project!r} cannot name a project; give a line of text, like shop")
    stored = yield from _stored()
    removed = deploys.removed_by(project, definitions, stored)
    waiting = yield Statement(_WAITING, (deploys.left_without_function(removed, definitions),))
    differences = yield from catalog.differences(definitions)
    unclaimed = deploys.unclaimed_schedules(definitions, stored, removed)
    return ProjectPlan(project, tuple(definitions), differences, removed, dict(waiting), unclaimed)


def deploy(agreed: ProjectPlan, by: str) -> Steps[None]:
    """Carry out the plan in one transaction. A removed definition that has changed since the plan is left as it is."""
    stored = yield from _stored()
    by_name = {entry.definition.name: entry for entry in stored}
    to_write = list(agreed.definitions)
    projects = {new.name: deploys.projects_after(agreed.project, new, by_name.get(new.name)) for new in to_write}
    for removal in deploys.removed_by(agreed.project, agreed.definitions, stored):
        if removal in agreed.removed:
            # Remove the schedule instead of disabling the definition. `enabled` is the operator's switch, and
            # should still hold if the schedule comes back.
            to_write.append(removal.remainder)
            projects[removal.definition.name] = removal.other_projects
    yield from catalog.apply(to_write, by, projects)


def _stored() -> Steps[list[StoredDefinition]]:
    rows = yield from query(Statement(STORED))
    return list(map(stored_of, rows))


def stored_of(row: Any) -> StoredDefinition:
    """Build the record for a row of the query `STORED`."""
    return StoredDefinition(catalog.of_row(row), catalog.projects_of(row), row.changed_at, row.enabled)
