"""What every kind of cluster offers to the commands."""

from abc import ABC, abstractmethod
from contextlib import ExitStack


class ClusterTarget(ExitStack, ABC):
    """The chosen cluster, for the time of one command. Nothing is contacted until it is used."""

    @property
    @abstractmethod
    def name(self) -> str:
        """For questions, so that a yes cannot be meant for another cluster."""

    @property
    def option(self) -> str:
        """What a printed command needs in order to mean this cluster, such as `--demo`."""
        return ""

    @property
    def variables(self) -> dict[str, str]:
        """The variables that took part in the choice, which a printed command needs too."""
        return {}
