"""A member's container, as the place where requests are answered. A probe shows which release it runs."""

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

# It works with every release: it prints the version, and those of its arguments that are modules there.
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
    def __init__(self, engine: Engine, container: str) -> None:
        self._engine, self._container = engine, container

    def ask(self, request: Request, operator: Operator) -> Answer:
        if self.release.is_earlier:
            return request_earlier.ask(self, request, operator)
        program = self.python("-m", requests.MODULE)
        return framing.checked(framing.exchange(program, requests.envelope(request), operator))

    def python(self, *arguments: str) -> Piped:
        command = [self._engine.program(), "exec", "-i", self._container, "python3", *arguments]
        return Piped("rmqcluster in the stack", command, self._engine.program_environment())

    @cached_property
    def release(self) -> ContainerRelease:
        """Raises BrokerUnavailable."""
        probe = self.python("-c", _PROBE, requests.MODULE, *request_earlier.MODULES.values())
        try:
            version, modules = parse_json(probe.output(b""))
            return ContainerRelease(str(version), frozenset(modules))
        except CommandFailed as error:
            raise BrokerUnavailable(str(error)) from error
        except (TypeError, ValueError) as error:
            raise BrokerUnavailable("the answer from the stack's container broke off. Try again") from error
