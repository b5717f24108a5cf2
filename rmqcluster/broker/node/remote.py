"""Evaluates Erlang on any member, for a command that has the Erlang cookie but no broker of its own.

A *direct* call uses `erl_call`, which is quick because it starts no Erlang VM.
"""

import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.process import programs
from rmqcluster.base.process.children import Children
from rmqcluster.broker.conf.env import tool_environment
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.broker.node.files import write_cookie
from rmqcluster.broker.version import find_scripts
from rmqcluster.errors import CommandFailed

DIRECT_SECONDS = 2.0  # the timeout of a direct call, which would never give up on a silent broker by itself
# A longer expression is not sent directly. It may outlast that timeout, and the broker would then work on it
# twice.
DIRECT_CHARACTERS = 65536


class Remote:
    """Evaluates expressions with a given cookie. The values in `secret` are masked in its error messages."""

    def __init__(self, settings: Settings, environment: Mapping[str, str], secret: Sequence[Secret]) -> None:
        self._settings = settings
        self._secrets_to_hide = secret
        self._scripts = find_scripts(environment, settings.rabbitmq_dir)
        self._environment = self._scripts.first_on_path(environment)

    def evaluate(self, node: str, cookie: Secret, expression: str, seconds: float) -> Any:
        """Evaluate an expression on `node` within `seconds`, and return its JSON result. Raises CommandFailed."""
        with self._tools(self._settings, node, cookie) as ctl:
            return ctl.eval_json(expression, deadline_seconds=seconds, node=node)

    def read(self, node: str, cookie: Secret, expression: str, seconds: float) -> Any:
        """Evaluate an expression that is safe to run twice: try a direct call first, and fall back to `evaluate`."""
        with suppress(CommandFailed), self._tools(replace(self._settings, node=node), node, cookie) as ctl:
            if ctl.speaks_plain_tcp and len(expression) <= DIRECT_CHARACTERS:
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

    @contextmanager
    def _tools(self, settings: Settings, node: str, cookie: Secret) -> Iterator[Ctl]:
        """Yield a `Ctl` whose temporary home directory holds `cookie`, and mask the secrets in its errors."""
        with tempfile.TemporaryDirectory(prefix="rmqcluster-") as home:
            write_cookie(Path(home), cookie)
            settings = replace(settings, paths=replace(settings.paths, home=Path(home)))
            try:
                yield Ctl(settings, Children(), self._scripts, self._environment)
            except CommandFailed as error:
                message = str(error).replace(f"an expression on {settings.node}", node)
                for secret in self._secrets_to_hide:
                    message = message.replace(secret.value, str(secret))
                raise type(error)(message, timed_out=error.timed_out) from None
