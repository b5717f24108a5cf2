"""Adds a warning to the output of `status` if services were changed by hand, as with `docker service update`.

Only a Swarm manager can see that, so the warning is added to the status that a member reports. It does not change the
verdict.
"""

from dataclasses import dataclass

from rmqcluster.base.commands import UP
from rmqcluster.base.text import printable
from rmqcluster.deploy.swarm.compose import by_hand
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import EngineUnavailable
from rmqcluster.errors import ExitCode


@dataclass(frozen=True, slots=True)
class ChangedServices:
    """What was changed by hand in a stack's services."""

    changes: dict[str, list[str]] | None  # by service; None if Swarm does not answer

    def exit_code(self, code: int, fail_on_warning: bool) -> int:
        """Return the exit code of `status`, raised to DEGRADED if there are changes and warnings count as failures."""
        return max(code, int(ExitCode.DEGRADED)) if self.changes and fail_on_warning else code

    def after(self, text: str) -> str:
        """Return the text of a status, followed by the warning if there is one."""
        if not self.changes:
            return text
        lines = [f"  {printable(name + ': ' + ', '.join(changes), 300)}" for name, changes in self.changes.items()]
        advice = ["  - Write what you want to keep into .env or compose.yml. This puts the rest back:", f"      {UP}"]
        return "\n".join([text, "", "WARNING services were changed by hand", *lines, *advice])

    def within(self, document: object) -> object:
        """Return the JSON document of a status, with the changes added to it."""
        return document | {"changed_by_hand": self.changes} if isinstance(document, dict) else document


def read(engine: Engine, stack: str) -> ChangedServices:
    """Ask Swarm for the stack's services, and find what was changed by hand in each."""
    try:
        services = sorted(engine.services(stack).items())
    except EngineUnavailable:
        return ChangedServices(None)
    return ChangedServices({name: changes for name, service in services if (changes := by_hand.changes(service))})
