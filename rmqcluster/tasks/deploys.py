"""Decides which definitions a project has removed since its last deploy. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from rmqcluster.base.commands import Command
from rmqcluster.tasks.definition import Definition


@dataclass(frozen=True, slots=True)
class StoredDefinition:
    definition: Definition
    projects: frozenset[str] | None  # that have it; None if an earlier release applied it, which recorded none
    changed_at: datetime  # equal for all that were written together
    enabled: bool = True


@dataclass(frozen=True, slots=True)
class RemovedDefinition:
    definition: Definition
    other_projects: frozenset[str]  # that still have it, such as a task of a library that they share

    @property
    def stops(self) -> bool:
        return bool(self.definition.schedule) and not self.other_projects

    @property
    def remainder(self) -> Definition:
        """What stays stored."""
        return replace(self.definition, schedule="") if self.stops else self.definition


@dataclass(frozen=True, slots=True)
class ProjectPlan:
    """What `Tasks.deploy` will do."""

    project: str
    definitions: Sequence[Definition]
    differences: Sequence[str]
    removed: Sequence[RemovedDefinition]
    waiting: Mapping[str, int]  # tasks that the deploy leaves without their function, by definition
    unclaimed: Sequence[str]  # see `unclaimed_schedules`

    @property
    def stopped(self) -> list[str]:
        """The names of the definitions that lose their schedule."""
        return [removal.definition.name for removal in self.removed if removal.stops]

    def lines(self) -> list[str]:
        """For the operator; none if there is nothing to report."""
        lines = list(self.differences)
        for removal in self.removed:
            name, schedule = removal.definition.name, removal.definition.schedule
            start = f"{name}: removed from this project"
            if removal.stops:
                lines.append(f"{start}, so its schedule ({schedule}) stops")
            elif schedule:
                others = ", ".join(sorted(removal.other_projects))
                lines.append(f"{start}, but its schedule goes on for {others}. {_how_to_stop(name)}")
            if count := self.waiting.get(name):
                cancel = Command.naming("task cancel --state waiting", name=name)
                lines.append(f"{start}, but {count} of its tasks wait{'s' * (count == 1)}. To cancel them:  {cancel}")
        unclaimed = "its function is not in this deploy, but its schedule goes on, as its project is unknown"
        return lines + [f"{name}: {unclaimed}. {_how_to_stop(name)}" for name in self.unclaimed]


def removed_by(
    project: str, deployed: Sequence[Definition], stored: Sequence[StoredDefinition]
) -> list[RemovedDefinition]:
    """`deployed` is all that the project has now.

    A function that an earlier release applied was the project's if it was written together with one that still is.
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
    """The names of those whose waiting tasks no worker will take."""
    unshared = (removal.definition for removal in removed if not removal.other_projects)
    return [definition.name for definition in unshared if _lacks_function(definition, deployed)]


def unclaimed_schedules(
    deployed: Sequence[Definition], stored: Sequence[StoredDefinition], removed: Sequence[RemovedDefinition]
) -> list[str]:
    """Those that an earlier release applied, and that only their package's name connects with this project."""
    settled = {definition.name for definition in deployed} | {removal.definition.name for removal in removed}
    packages = {_package(definition) for definition in deployed}
    running = (entry.definition for entry in stored if entry.projects is None and entry.enabled)
    return [
        definition.name
        for definition in running
        if definition.schedule and definition.name not in settled
        if _package(definition) in packages and _lacks_function(definition, deployed)
    ]


def projects_after(project: str, deployed: Definition, before: StoredDefinition | None) -> frozenset[str]:
    """Projects share a definition while they mean the same code by its name."""
    if before is None or (before.definition.function, before.definition.run) != (deployed.function, deployed.run):
        return frozenset({project})
    return (before.projects or frozenset()) | {project}


def _lacks_function(definition: Definition, deployed: Sequence[Definition]) -> bool:
    return bool(definition.function) and all(other.function != definition.function for other in deployed)


def _package(definition: Definition) -> str:
    return definition.function.partition(":")[0].partition(".")[0]


def _how_to_stop(name: str) -> str:
    return f"To stop it:  {Command.naming('task definitions disable', name)}"
