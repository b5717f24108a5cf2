"""Notices the members that Swarm kills while their stack is removed.

Swarm forgets a removed task together with its exit code, so the evidence is a task that uses up its stop grace period.
"""

import time
from collections.abc import Iterable, Mapping

from rmqcluster.base.text import Say
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import MEMBERS, Service, SwarmTask

MARGIN_SECONDS = 2.0  # a task may be killed and gone between two polls


class StopLimits:
    """The stop grace periods of a stack's members. Create it just before their services are removed."""

    def __init__(self, engine: Engine, services: Mapping[str, Service], say: Say) -> None:
        self._say = say
        self._limits = {
            task.id: (name, seconds)
            for name, service in services.items()
            if name in MEMBERS and (seconds := _grace_seconds(service))
            for task in engine.tasks(service.id)
        }
        self._began_at = time.monotonic()
        self.longest_seconds = max((seconds for _, seconds in self._limits.values()), default=0.0)

    def report_overdue(self, running_tasks: Iterable[SwarmTask]) -> None:
        """Name each member once that has come to the end of its time."""
        for task_id in sorted(self._limits.keys() & {task.id for task in running_tasks}):
            name, seconds = self._limits[task_id]
            if time.monotonic() - self._began_at >= seconds - MARGIN_SECONDS:
                del self._limits[task_id]
                self._say(
                    f"{name} has not shut down yet, and Swarm kills it after {seconds:g} s, which makes its next boot "
                    "slower. To give it more time, raise stop_grace_period in compose.yml"
                )


def _grace_seconds(service: Service) -> float:
    """Return the time between SIGTERM and SIGKILL that the service asks for, or 0 if it names none."""
    container = service.spec.get("TaskTemplate", {}).get("ContainerSpec", {})
    return float(container.get("StopGracePeriod", 0)) / 1e9
