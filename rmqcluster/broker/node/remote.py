"""Evaluates Erlang on any member from a command, which has the cookie in its settings and no broker of its own."""

import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.process.children import Children
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.broker.node.files import write_cookie
from rmqcluster.broker.version import find_scripts
from rmqcluster.errors import CommandFailed

DIRECT_SECONDS = 2.0  # a direct call does not give up on a silent broker by itself
DIRECT_CHARACTERS = 65536  # a longer expression may outlast that, and the broker would then work on it twice


class Remote:
    def __init__(self, settings: Settings, environment: Mapping[str, str], secret: Sequence[Secret]) -> None:
        self._settings, self._secret = settings, secret
        self._scripts = find_scripts(environment, settings.rabbitmq_dir)
        self._environment = self._scripts.first_on_path(environment)

    def evaluate(self, node: str, cookie: Secret, expression: str, seconds: float) -> Any:
        """Raises CommandFailed, which shows no secret."""
        with self._tools(self._settings, node, cookie) as ctl:
            return ctl.eval_json(expression, deadline_seconds=seconds, node=node)

    def read(self, node: str, cookie: Secret, expression: str, seconds: float) -> Any:
        """As `evaluate`, for what may run twice. A broker that answers promptly is asked without a VM."""
        with suppress(CommandFailed), self._tools(replace(self._settings, node=node), node, cookie) as ctl:
            if ctl.speaks_plain_tcp and len(expression) <= DIRECT_CHARACTERS:
                return ctl.read_json(expression, deadline_seconds=DIRECT_SECONDS)
        return self.evaluate(node, cookie, expression, seconds)

    @contextmanager
    def _tools(self, settings: Settings, node: str, cookie: Secret) -> Iterator[Ctl]:
        with tempfile.TemporaryDirectory(prefix="rmqcluster-") as home:
            write_cookie(Path(home), cookie)
            settings = replace(settings, paths=replace(settings.paths, home=Path(home)))
            try:
                yield Ctl(settings, Children(), self._scripts, self._environment)
            except CommandFailed as error:
                words = str(error).replace(f"an expression on {settings.node}", node)
                for one in self._secret:
                    words = words.replace(one.value, str(one))
                raise CommandFailed(words, timed_out=error.timed_out) from None
