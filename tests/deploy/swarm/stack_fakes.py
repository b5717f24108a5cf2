"""Swarm as far as rolling and waiting see it: services with tasks, in memory; time passes as a test says."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

from rmqcluster.deploy.swarm.facts import Node, Service, SwarmTask

STACK = "fog"
MANAGERS = ("manager1", "manager2", "manager3")


def node(name: str, **changes: Any) -> Node:
    """A ready manager without labels."""
    return replace(Node(f"id-{name}", name, True, "ready", True, "10.0.0.1"), **changes)


def service(name: str, **changes: Any) -> Service:
    made = Service(f"id-{name}", name, "image", 1, {}, update="", update_words="", template="{}", constraints=())
    return replace(made, **changes)


def task(key: str, **changes: Any) -> SwarmTask:
    """A task that runs on the first manager."""
    made = SwarmTask(key, "id-manager1", "running", "running", "started", f"container of {key}", "2026-01-01T00:00:00Z")
    return replace(made, **changes)


@dataclass
class FakeEngine:
    """`looks` are done one at a time, before each reading of the services: that is how time passes."""

    there: dict[str, Service] = field(default_factory=dict)
    running: dict[str, list[SwarmTask]] = field(default_factory=dict)  # by service, the newest first
    looks: list[Callable[[], object]] = field(default_factory=list)
    hosts: tuple[Node, ...] = tuple(map(node, MANAGERS))
    lines: list[str] = field(default_factory=list)
    ages: dict[str, float | None] = field(default_factory=dict)  # by task; any other is old

    def start(self, name: str, *tasks: SwarmTask, **changes: Any) -> None:
        """A service with these tasks; one that runs when none is given."""
        self.there[name] = service(name, **changes)
        self.running[name] = list(tasks or (task(f"{name}.1"),))

    def renew(self, name: str) -> None:
        """What Swarm does when the description has changed: another task from another template."""
        old = self.there[name]
        self.there[name] = replace(old, version=old.version + 1, template=f'{{"version": {old.version + 1}}}')
        self.running[name].insert(0, task(f"{name}.{old.version + 1}"))

    def relabel(self, name: str) -> None:
        """A change that starts no task."""
        self.there[name] = replace(self.there[name], version=self.there[name].version + 1)

    def nodes(self) -> tuple[Node, ...]:
        return self.hosts

    def services(self, stack: str) -> dict[str, Service]:
        assert stack == STACK
        if self.looks:
            self.looks.pop(0)()
        return dict(self.there)

    def tasks(self, service_id: str) -> tuple[SwarmTask, ...]:
        return tuple(self.running.get(service_id.removeprefix("id-"), ()))

    def tasks_left(self, stack: str) -> tuple[SwarmTask, ...]:
        return tuple(one for tasks in self.running.values() for one in tasks if not one.is_over)

    def logs(self, service_id: str, lines: int) -> list[str]:
        return self.lines[-lines:]

    def age_seconds(self, task: SwarmTask) -> float | None:
        return self.ages.get(task.id, 3600.0)

    def my_node(self) -> str:
        return self.hosts[0].id
