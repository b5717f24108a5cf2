"""What every kind of cluster offers to the commands."""

from abc import ABC, abstractmethod
from contextlib import ExitStack
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from rmqcluster.operate.messages.requests import Operator
    from rmqcluster.operate.targets.requests import Answer, Request


class ClusterTarget(ExitStack, ABC):
    """The chosen cluster, for the time of one command. Nothing is contacted until it is used."""

    @property
    @abstractmethod
    def name(self) -> str:
        """For questions, so that a yes cannot be meant for another cluster."""

    @abstractmethod
    def ask(self, request: "Request", operator: "Operator | None" = None) -> "Answer":
        """Have it answered where the cluster's network is. `operator` has the file and the terminal, on this host.

        Raises an error with the exit code of the one that was raised there.
        """

    def how_to_start(self) -> str:
        """Advice for when it cannot be reached; "" unless this host knows that it is stopped."""
        return ""

    @property
    def option(self) -> str:
        """What a printed command needs in order to mean this cluster, such as `--demo`."""
        return ""

    @property
    def has_directory(self) -> bool:
        """False for a stack that is known only by its name, and so cannot be deployed."""
        return True

    @property
    def variables(self) -> dict[str, str]:
        """The variables that took part in the choice, which a printed command needs too."""
        return {}
