"""Evaluates Erlang on any member, for a command that has the Erlang cookie but no broker of its own.

A *direct* call uses `erl_call`, which is quick because it starts no Erlang VM.
"""

import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.process import programs
from rmqcluster.base.process.children import Children
from rmqcluster.base.text import printable
from rmqcluster.broker.conf.env import tool_environment
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.broker.node.evaluation import IDLE, Evaluator
from rmqcluster.broker.node.files import write_cookie
from rmqcluster.broker.node.relay import Relay
from rmqcluster.broker.version import find_scripts
from rmqcluster.errors import CommandFailed, ConfigurationError

DIRECT_SECONDS = 2.0  # the timeout of a direct call, which would never give up on a silent broker by itself
# A longer expression is not sent directly. It may outlast that timeout, and the broker would then work on it
# twice.
DIRECT_CHARACTERS = 65536
_MESSAGE_CHARACTERS = 600


class Remote:
    """Evaluates expressions with a given cookie. The values in `secret` are masked in its error messages.

    With `keeps_links`, an expression may use the link of an earlier one, also of another `Remote`. That is much faster,
    but its answer does not prove that the broker still accepts the cookie.
    """

    def __init__(
        self, settings: Settings, environment: Mapping[str, str], secret: Sequence[Secret], *, keeps_links: bool = False
    ) -> None:
        self._settings = settings
        self._secrets_to_hide = secret
        self._keeps_links = keeps_links
        self._scripts = find_scripts(environment, settings.rabbitmq_dir)
        self._environment = self._scripts.first_on_path(environment)

    def evaluate(self, node: str, cookie: Secret, expression: str, seconds: float) -> Any:
        """Evaluate an expression on `node` within `seconds`, and return its JSON result. Raises CommandFailed."""
        key = node, cookie, *tool_environment(self._settings, self._environment).items()
        with self._masking_secrets(), ExitStack() as ends:
            evaluator = (IDLE.take(key) if self._keeps_links else None) or self._new_evaluator(node, cookie)
            ends.callback(evaluator.close)
            value = evaluator.value_of(expression, seconds)
            if self._keeps_links:
                ends.pop_all()
                IDLE.keep(key, evaluator)
            return value

    def read(self, node: str, cookie: Secret, expression: str, seconds: float) -> Any:
        """Evaluate an expression that is safe to run twice: try a direct call first, and fall back to `evaluate`."""
        with suppress(CommandFailed), tempfile.TemporaryDirectory(prefix="rmqcluster-") as home:
            settings = replace(self._settings, node=node, paths=replace(self._settings.paths, home=Path(home)))
            ctl = Ctl(settings, Children(), self._scripts, self._environment)
            if ctl.speaks_plain_tcp and len(expression) <= DIRECT_CHARACTERS:
                write_cookie(Path(home), cookie)
                return ctl.read_json(expression, deadline_seconds=DIRECT_SECONDS)
        return self.evaluate(node, cookie, expression, seconds)

    def attach(self, cookie: Secret, tool: str, *arguments: str) -> int:
        """Run one of RabbitMQ's tools on this terminal, and return its exit code. Raises CommandFailed."""
        with tempfile.TemporaryDirectory(prefix="rmqcluster-") as home:
            write_cookie(Path(home), cookie)
            environment = tool_environment(self._settings, self._environment) | {"HOME": home}
            try:
                return programs.attach([self._scripts.path(tool), *arguments], environment)
            except OSError as error:
                raise CommandFailed(f"{tool} cannot be started: {error.strerror}. Type this on a member") from None

    def _new_evaluator(self, node: str, cookie: Secret) -> Evaluator:
        try:
            return Evaluator(Relay(self._settings, self._environment, cookie), node)
        except ConfigurationError as error:
            raise CommandFailed(str(error)) from error

    @contextmanager
    def _masking_secrets(self) -> Iterator[None]:
        """Mask the secrets in the block's CommandFailed, and only then shorten it, so that no part of one remains."""
        try:
            yield
        except CommandFailed as error:
            message = str(error)
            for secret in self._secrets_to_hide:
                message = message.replace(secret.value, str(secret))
            raise type(error)(printable(message, _MESSAGE_CHARACTERS), timed_out=error.timed_out) from None
