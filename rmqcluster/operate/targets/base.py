"""The interface through which a command uses its target, whichever kind of cluster that is."""

from abc import ABC, abstractmethod
from contextlib import ExitStack
from typing import TYPE_CHECKING

from rmqcluster.base.hosting import Hosting
from rmqcluster.deploy.releases import Releases

if TYPE_CHECKING:
    from rmqcluster.access.operator_side import Operator
    from rmqcluster.operate.targets.requests import Answer, Request


class ClusterTarget(ExitStack, ABC):
    """The cluster that was chosen for one command.

    Nothing is contacted until the target is used. As a context manager, it closes whatever it has opened.
    """

    hosting = Hosting.UNKNOWN

    @property
    @abstractmethod
    def name(self) -> str:
        """The cluster's name for confirmation prompts, so that the operator cannot mistake it for another cluster."""

    @abstractmethod
    def ask(self, request: "Request", operator: "Operator | None" = None) -> "Answer":
        """Handle the request in a place that can reach the cluster's network, and return the answer.

        `operator` gives the handler access to the file and the terminal on this host. If the handler fails, this raises
        an error with the same exit code.
        """

    def ask_apart(self, request: "Request", operator: "Operator") -> "Answer":
        """Handle a request that needs RabbitMQ's programs but not the cluster, as far from its members as possible."""
        return self.ask(request, operator)

    def running_releases(self) -> Releases:
        """Return the releases of rmqcluster that the members run, as far as this host can find out."""
        return {}

    def how_to_start(self) -> str:
        """Return advice to show when the cluster cannot be reached, such as how to start it.

        The result is "" unless this host knows something that would help.
        """
        return ""

    @property
    def option(self) -> str:
        """The option that a suggested command needs in order to act on this cluster, such as `--demo`."""
        return ""

    @property
    def has_directory(self) -> bool:
        """Whether the files for deploying the cluster are at hand: not so for a stack known only by its name."""
        return True

    @property
    def variables(self) -> dict[str, str]:
        """The environment variables that helped to choose this cluster, and that a suggested command needs too."""
        return {}
