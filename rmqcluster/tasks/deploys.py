"""Works out which task definitions a project has removed since its last deploy, and what follows from that.

A *project* is an application that deploys all its definitions together. A definition that it has removed stays stored,
but loses its schedule unless another project still has it. This module does no I/O; `storage.projects` reads and writes
the database.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from rmqcluster.base.commands import Command
from rmqcluster.tasks.definition import Definition


@dataclass(frozen=True, slots=True)
class StoredDefinition:
    """A definition in the database, with the projects that have deployed it."""

    definition: Definition
    projects: frozenset[str] | None  # None if it was applied by an earlier release, which recorded no projects
    changed_at: datetime  # the same for all definitions that were written in one transaction
    enabled: bool = True


@dataclass(frozen=True, slots=True)
class RemovedDefinition:
    """A definition that the project deployed before, and no longer has."""

    definition: Definition
    other_projects: frozenset[str]  # those that still have it, for example from a library that they share

    @property
    def stops(self) -> bool:
        """Whether it has a schedule that now stops, because no other project has the definition."""
        return bool(self.definition.schedule) and not self.other_projects

    @property
    def remainder(self) -> Definition:
        """The definition as it stays stored, which is without its schedule if that stops."""
        return replace(self.definition, schedule="") if self.stops else self.definition


@dataclass(frozen=True, slots=True)
class ProjectPlan:
    """What `Tasks.deploy` will change for a project, and what the operator should know about it."""

    project: str
    definitions: Sequence[Definition]
    differences: Sequence[str]  # one line for each new definition or changed setting
    removed: Sequence[RemovedDefinition]
    waiting: Mapping[str, int]  # by definition: how many waiting tasks the deploy leaves without their function
    unclaimed: Sequence[str]  # see `unclaimed_schedules`

    @property
    def stopped(self) -> list[str]:
        """The names of the definitions that lose their schedule."""
        return [removal.definition.name for removal in self.removed if removal.stops]

    def lines(self) -> list[str]:
        """Describe the plan for the operator. The list is empty if there is nothing to report."""
        lines = list(self.differences)
        for removal in self.removed:
            name = removal.definition.name
            schedule = removal.definition.schedule
            prefix = f"{name}: removed from this project"
            if removal.stops:
                lines.append(f"{prefix}, so its schedule ({schedule}) stops")
            elif schedule:
                others = ", ".join(sorted(removal.other_projects))
                lines.append(f"{prefix}, but its schedule goes on for {others}. {_how_to_stop(name)}")
            if count := self.waiting.get(name):
                cancel = Command.naming("task cancel --state waiting", name=name)
                lines.append(f"{prefix}, but {count} of its tasks wait{'s' * (count == 1)}. To cancel them:  {cancel}")
        unclaimed = "its function is not in this deploy, but its schedule goes on, as its project is unknown"
        return lines + [f"{name}: {unclaimed}. {_how_to_stop(name)}" for name in self.unclaimed]


def removed_by(
    project: str, deployed: Sequence[Definition], stored: Sequence[StoredDefinition]
) -> list[RemovedDefinition]:
    """Return the stored definitions that belonged to the project and are missing from `deployed`, which is all it
    has now.

    Earlier releases recorded no projects. A function that one of them applied counts as the project's if it was written
    in the same transaction as a function that the project still has.
    """
    functions = {definition.name: definition.function for definition in deployed}
    earlier_deploys = {
        entry.changed_at
        for entry in stored
        if entry.projects is None and entry.definition.function == (functions.get(entry.definition.name) or None)
    }

    def was_deployed(entry: StoredDefinition) -> bool:
        if entry.projects is not None:
            return project in entry.projects
        return entry.changed_at in earlier_deploys and _lacks_function(entry.definition, deployed)

    return [
        RemovedDefinition(entry.definition, (entry.projects or frozenset()) - {project})
        for entry in stored
        if entry.definition.name not in functions and was_deployed(entry)
    ]


def left_without_function(removed: Sequence[RemovedDefinition], deployed: Sequence[Definition]) -> list[str]:
    """Return the names of the removed definitions whose function is gone, so that no worker will take their tasks.

    A definition that another project still has is left out.
    """
    unshared = (removal.definition for removal in removed if not removal.other_projects)
    return [definition.name for definition in unshared if _lacks_function(definition, deployed)]


def unclaimed_schedules(
    deployed: Sequence[Definition], stored: Sequence[StoredDefinition], removed: Sequence[RemovedDefinition]
) -> list[str]:
    """Return the names of enabled, scheduled definitions that this project may have removed, without proof of that.

    An earlier release applied them, so their project is unknown. Their function is missing from this deploy, and only
    its top-level package connects it with the project. Their schedules go on, and the operator is told.
    """
    accounted_for = {definition.name for definition in deployed} | {removal.definition.name for removal in removed}
    packages = {_package(definition) for definition in deployed}
    without_project = (entry.definition for entry in stored if entry.projects is None and entry.enabled)
    return [
        definition.name
        for definition in without_project
        if definition.schedule and definition.name not in accounted_for
        if _package(definition) in packages and _lacks_function(definition, deployed)
    ]


def projects_after(project: str, deployed: Definition, before: StoredDefinition | None) -> frozenset[str]:
    """Return the projects that have a definition once `project` has deployed it. `before` is what was stored.

    Projects share a definition only as long as its name means the same function or executable to all of them.
    """
    if before is None or (before.definition.function, before.definition.run) != (deployed.function, deployed.run):
        return frozenset({project})
    return (before.projects or frozenset()) | {project}


def _lacks_function(definition: Definition, deployed: Sequence[Definition]) -> bool:
    """Tell whether the definition runs a function that none of the deployed definitions has."""
    return bool(definition.function) and all(other.function != definition.function for other in deployed)


def _package(definition: Definition) -> str:
    return definition.function.partition(":")[0].partition(".")[0]


def _how_to_stop(name: str) -> str:
    return f"To stop it:  {Command.naming('task definitions disable', name)}"
