"""What a rollout needs from the place where the members run."""

from collections.abc import Sequence
from typing import Protocol

from rmqcluster.process.programs import Completed
from rmqcluster.rollout.model import Deployment, Intent


class Platform(Protocol):
    """Knows what is deployed and what is wanted. Any method may raise PlatformUnavailable, and is then tried again."""

    def observe(self) -> Deployment: ...

    def invoke(self, arguments: Sequence[str], seconds: float) -> Completed:
        """Run a command of rmqcluster with the cluster's settings and the wanted size."""

    def remember(self, intent: Intent) -> None:
        """Keep it, so that `observe` returns it from now on, on any machine."""

    def deploy(self, names: Sequence[str]) -> None:
        """Give these members and companions the wanted description. Members that run are restarted in any case.

        When it returns, their `revision` has changed, and early companions run.
        """

    def install(self, credential: str) -> None:
        """Let its server accept it. `observe` leaves it out from then on, unless the server may have lost it."""

    def roll_back(self, name: str) -> None:
        """Restart a member as it was before its last `deploy`."""

    def remove(self, names: Sequence[str]) -> None:
        """Stop them for good, and keep their data."""
