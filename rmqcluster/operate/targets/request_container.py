"""Sends requests (`requests.py`) to a member's container in a stack, through `docker exec`.

The container may run another release of rmqcluster than this command, so it is first probed for its release.
"""

from functools import cached_property

from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.errors import BrokerUnavailable, CommandFailed
from rmqcluster.operate import framing
from rmqcluster.operate.backup.streams import Piped
from rmqcluster.operate.messages.requests import Operator
from rmqcluster.operate.targets import request_earlier, requests
from rmqcluster.operate.targets.request_earlier import ContainerRelease
from rmqcluster.operate.targets.requests import Answer, Request

# This script runs in a container of any release. It prints the release's version, and those of its arguments that
# name a module which exists there.
_PROBE = """
import importlib.util, json, sys, rmqcluster
def exists(module):
    try:
        return importlib.util.find_spec(module) is not None
    except ModuleNotFoundError:
        return False
print(json.dumps([rmqcluster.__version__, [module for module in sys.argv[1:] if exists(module)]]))
"""


class MemberContainer:
    """A running member's container, in which requests are handled."""

    def __init__(self, engine: Engine, container: str) -> None:
        self._engine = engine
        self._container = container

    def ask(self, request: Request, operator: Operator) -> Answer:
        """Send the request in the format that the container's release understands, and return the answer."""
        if self.release.is_earlier:
            return request_earlier.ask(self, request, operator)
        program = self.python("-m", requests.MODULE)
        return framing.checked(framing.exchange(program, requests.envelope(request), operator))

    def python(self, *arguments: str) -> Piped:
        """Return a program, not yet started, that runs Python with these arguments in the container."""
        command = [self._engine.program(), "exec", "-i", self._container, "python3", *arguments]
        return Piped("rmqcluster in the stack", command, self._engine.program_environment())

    @cached_property
    def release(self) -> ContainerRelease:
        """The release of rmqcluster in the container. Raises BrokerUnavailable if the probe fails."""
        probe = self.python("-c", _PROBE, requests.MODULE, *request_earlier.MODULES.values())
        try:
            version, modules = parse_json(probe.output(b""))
            return ContainerRelease(str(version), frozenset(modules))
        except CommandFailed as error:
            raise BrokerUnavailable(str(error)) from error
        except (TypeError, ValueError) as error:
            raise BrokerUnavailable("the answer from the stack's container broke off. Try again") from error
