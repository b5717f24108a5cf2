"""What a manager adds to a member's status: the services that were changed by hand. It is a warning, not a verdict."""

from dataclasses import dataclass

from rmqcluster.base.commands import UP
from rmqcluster.base.text import printable
from rmqcluster.deploy.swarm.compose import by_hand
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import EngineUnavailable
from rmqcluster.errors import ExitCode


@dataclass(frozen=True, slots=True)
class ChangedServices:
    changes: dict[str, list[str]] | None  # by service; None if Swarm does not answer

    def exit_code(self, code: int, fail_on_warning: bool) -> int:
        return max(code, int(ExitCode.DEGRADED)) if self.changes and fail_on_warning else code

    def after(self, text: str) -> str:
        """The text of a status, with the warning if there is one."""
        if not self.changes:
            return text
        lines = [f"  {printable(name + ': ' + ', '.join(changes), 300)}" for name, changes in self.changes.items()]
        advice = ["  - Write what you want to keep into .env or compose.yml. This puts the rest back:", f"      {UP}"]
        return "\n".join([text, "", "WARNING services were changed by hand", *lines, *advice])

    def within(self, document: object) -> object:
        return document | {"changed_by_hand": self.changes} if isinstance(document, dict) else document


def read(engine: Engine, stack: str) -> ChangedServices:
    try:
        services = sorted(engine.services(stack).items())
    except EngineUnavailable:
        return ChangedServices(None)
    return ChangedServices({name: changes for name, service in services if (changes := by_hand.changes(service))})
