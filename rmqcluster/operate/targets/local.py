"""The targets that this process can reach directly: the demo, and the plain hosts that the settings name."""

import os
from pathlib import Path
from typing import TYPE_CHECKING

from rmqcluster.access.session import Session
from rmqcluster.base.commands import DEMO
from rmqcluster.base.config.container_setup import ContainerSetup, container_setup
from rmqcluster.base.hosting import Hosting
from rmqcluster.cluster.core.hosts import STACK_VARIABLE
from rmqcluster.deploy.demo import state
from rmqcluster.deploy.demo.layout import DEFAULT_DIRECTORY, DIRECTORY_VARIABLE, default_directory
from rmqcluster.deploy.releases import UNRECORDED, Releases
from rmqcluster.errors import OperationRefused
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.choice import plain_file

if TYPE_CHECKING:
    from rmqcluster.access.operator_side import Operator
    from rmqcluster.operate.targets.requests import Answer, Request


class LocalTarget(ClusterTarget):
    """A cluster whose network this process can reach, so that requests are handled in the same process."""

    def __init__(self, session: Session) -> None:
        super().__init__()
        self.session = session

    def ask(self, request: "Request", operator: "Operator | None" = None) -> "Answer":
        # Imported late, because it is slow to import and most commands send no request.
        from rmqcluster.operate.targets import requests

        return requests.answer(self.session, request, operator or requests.NO_OPERATOR)


class DemoTarget(LocalTarget):
    """The demo cluster, whose servers are processes on this machine."""

    hosting = Hosting.DEMO

    def __init__(self) -> None:
        super().__init__(Session(demo=True))
        self.directory = default_directory()

    @property
    def name(self) -> str:
        return f"the demo in {self.directory.absolute()}"

    def running_releases(self) -> Releases:
        try:
            return {node.name: node.release or UNRECORDED for node in state.load(self.directory).nodes if node.is_up}
        except OperationRefused:  # there is no demo yet
            return {}

    def how_to_start(self) -> str:
        try:
            demo = state.load(self.directory)
        except OperationRefused:
            return ""
        if any(node.is_up for node in demo.nodes):
            return "" if demo.redis.is_up else f"the demo's Redis is stopped. To start it, type:  {DEMO}"
        if demo.redis.is_up:
            return f"the demo's members are stopped. To start them, type:  {DEMO}"
        return f"the demo is stopped. To start it, type:  {DEMO}"

    @property
    def option(self) -> str:
        return "--demo"

    @property
    def variables(self) -> dict[str, str]:
        return {} if self.directory == Path(DEFAULT_DIRECTORY) else {DIRECTORY_VARIABLE: str(self.directory)}


class HostsTarget(LocalTarget):
    """The cluster whose addresses are in the settings.

    A command that runs inside one of a stack's containers gets this target too. `enclosing_stack` is then that stack's
    name.

    A command that is typed in a stack's directory normally acts on that stack. It gets this target instead if a setting
    such as REDIS_URL points to another cluster. `overriding` is then the name of that setting, and otherwise "".
    """

    hosting = Hosting.HOSTS

    def __init__(self, overriding: str = "") -> None:
        super().__init__(Session())
        self.overriding = overriding
        self.enclosing_stack = os.environ.get(STACK_VARIABLE, "")

    @property
    def name(self) -> str:
        if self.enclosing_stack:
            return f"stack {self.enclosing_stack}"
        settings = self.session.settings
        return f"the one with the prefix {settings.prefix} in Redis at {settings.redis.address}"

    @property
    def setup(self) -> ContainerSetup:
        """How the members' containers are run.

        This is judged by the container in which this command runs or, outside one, by the files in the current
        directory.
        """
        own_setup = container_setup(os.environ)
        # `plain_file` names the operator's own Compose or stack file here that runs members without `up`, if any.
        is_beside_compose_file = own_setup is ContainerSetup.NONE and plain_file(Path(), os.environ)
        return ContainerSetup.COMPOSE_OR_STACK if is_beside_compose_file else own_setup

    def how_to_start(self) -> str:
        if file := plain_file(Path(), os.environ):
            return f"for the members of {file}, type this command in one of their containers, through docker exec"
        return ""
