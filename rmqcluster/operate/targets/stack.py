"""The target for a stack on Docker Swarm. It uses the Docker engine of this host, which must be a Swarm manager."""

import os
from contextlib import closing, suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from rmqcluster.base.commands import UP, Command, shell_word
from rmqcluster.base.hosting import Hosting
from rmqcluster.base.process.streams import Piped
from rmqcluster.deploy import remote
from rmqcluster.deploy.releases import Releases
from rmqcluster.deploy.swarm.deploy import ownership
from rmqcluster.deploy.swarm.deploy.inside import Inside
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import MEMBERS, EngineUnavailable
from rmqcluster.deploy.swarm.images import image_facts
from rmqcluster.deploy.swarm.project import wanted
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.errors import ConfigurationError, OperationRefused
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.choice import TheStack

if TYPE_CHECKING:
    from rmqcluster.access.operator_side import Operator
    from rmqcluster.operate.targets.requests import Answer, Request

OWNERSHIP_SECONDS = 3.0  # how long a command that needs no Swarm waits for it to tell whose stack this is


class StackTarget(ClusterTarget):
    """A stack on Docker Swarm.

    Its name is enough to inspect or stop a running stack. Only deploying it needs its directory.
    """

    hosting = Hosting.SWARM

    def __init__(self, choice: TheStack) -> None:
        super().__init__()
        self._choice = choice

    def ask(self, request: "Request", operator: "Operator | None" = None) -> "Answer":
        """Handle the request in a member's container on this host, or else in a temporary one."""
        # Imported late, because it is slow to import and most commands send no request.
        from rmqcluster.operate.targets import requests

        engine = self.inside.engine
        argv = [engine.program(), "exec", "-i", self.inside.container(*MEMBERS), "python3", "-m", remote.MODULE]
        return requests.send(Piped("rmqcluster in the stack", argv, engine.program_environment()), request, operator)

    def ask_apart(self, request: "Request", operator: "Operator") -> "Answer":
        """Handle the request in a new container of the members' image, which has no network and none of the secrets."""
        from rmqcluster.operate.targets import requests

        engine = self.inside.engine
        member = engine.services(self.stack).get(MEMBERS[0])
        if member is None:
            raise OperationRefused(f"stack {self.stack} is not deployed, so its image is unknown. Type:  {UP}")
        limits = ["--network", "none", "--cap-drop", "ALL", "--memory", "2g", "--no-healthcheck", "--init"]
        scratch = ["--env", "TMPDIR=/var/lib/rabbitmq"]  # the image's volume, which is removed with the container
        python = ["--entrypoint", "python3", member.image, "-m", remote.MODULE]
        argv = [engine.program(), "run", "--rm", "-i", "--log-driver", "none", *limits, *scratch, *python]
        program = Piped("rmqcluster in a container", argv, engine.program_environment())
        return requests.send_once(program, request, operator)

    def running_releases(self) -> Releases:
        # The command itself reports a missing engine or setting, and may work although Swarm has no leader.
        with (
            suppress(EngineUnavailable, ConfigurationError),
            closing(Engine(os.environ)) as engine,
        ):
            with engine.answering_within(OWNERSHIP_SECONDS):
                engine.services(self.stack)
            return image_facts.running_releases(engine, self.stack)
        return {}

    @property
    def name(self) -> str:
        return f"stack {self.stack}"

    @property
    def option(self) -> str:
        return self._choice.option

    @property
    def variables(self) -> dict[str, str]:
        return {name: os.environ[name] for name in ("STACK", "ENV_FILE") if os.environ.get(name)}

    @property
    def stack(self) -> str:
        """The stack's name in Swarm."""
        return self.project.stack

    @property
    def has_directory(self) -> bool:
        return self._choice.directory is not None

    @property
    def directory(self) -> Path:
        """The directory with the stack's files. Raises ConfigurationError if only the stack's name is known."""
        if self._choice.directory is None:
            raise ConfigurationError(
                f"this needs the files of stack {self.stack}. Type it in the stack's directory, or give --stack DIR"
            )
        return self._choice.directory

    @property
    def dotenv(self) -> Path:
        """The path of the stack's `.env`, or of the file that ENV_FILE names. It need not exist.

        Raises as `directory` does.
        """
        return wanted.dotenv(self.directory, os.environ)

    @cached_property
    def project(self) -> Project:
        """The stack's directory and variables, as far as they are known even if `.env` is missing.

        Raises ConfigurationError if ENV_FILE names a missing file and STACK is not set.
        """
        if self._choice.directory is None:
            return Project(Path.cwd(), {**os.environ, "STACK": str(self._choice.name)})
        path = self.dotenv
        if not (path.exists() or path == self.directory / ".env" or os.environ.get("STACK")):
            # Falling back to the default name would act on a stack that the operator did not mean.
            raise ConfigurationError(
                f"{path} is missing, so the stack is unknown. Correct ENV_FILE, or set STACK. For a new stack, type:  "
                f"{Command(f'init {shell_word(str(self.directory))}')}"
            )
        return Project(self.directory, wanted.variables_here(self.directory, os.environ))

    @cached_property
    def inside(self) -> Inside:
        """The means of running programs in the stack's containers. Raises EngineUnavailable.

        Raises ConfigurationError if the stack was chosen by the directory of another cluster. That is left open while
        Swarm has no leader, because the members on this host have to be repairable then.
        """
        stack = self.stack
        engine = self.enter_context(closing(Engine(os.environ)))
        if not self.is_chosen_by_name:
            with suppress(EngineUnavailable), engine.answering_within(OWNERSHIP_SECONDS):
                ownership.require(engine, self.project, self.dotenv)
        return self.enter_context(Inside(engine, stack))

    @property
    def is_chosen_by_name(self) -> bool:
        """Whether the operator has asked for the stack of this name, whichever directory deployed it."""
        return self._choice.name is not None

    def require_ownership(self, engine: Engine, *, of_volumes: bool = False) -> None:
        """Raise ConfigurationError if the stack was chosen by the directory of another cluster.

        With `of_volumes`, that also holds for a stack that is down. Raises EngineUnavailable if Swarm does not answer.
        """
        if self.is_chosen_by_name:
            return
        ownership.require(engine, self.project, self.dotenv)
        if of_volumes:
            ownership.require_volumes(engine, self.project, self.dotenv)
