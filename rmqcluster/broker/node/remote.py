"""Evaluates Erlang on any member from a command, which has the cookie in its settings and no broker of its own."""

import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.broker.node.files import write_cookie
from rmqcluster.broker.version import find_scripts
from rmqcluster.config.settings import Secret, Settings
from rmqcluster.errors import CommandFailed
from rmqcluster.process.children import Children


class Remote:
    def __init__(self, settings: Settings, environment: Mapping[str, str], secret: Sequence[Secret]) -> None:
        self._settings, self._secret = settings, secret
        self._scripts = find_scripts(environment, settings.rabbitmq_dir)
        self._environment = self._scripts.first_on_path(environment)

    def evaluate(self, node: str, cookie: Secret, expression: str, seconds: float) -> Any:
        """Raises CommandFailed, which shows no secret."""
        with tempfile.TemporaryDirectory(prefix="rmqcluster-") as home:
            write_cookie(Path(home), cookie)
            settings = replace(self._settings, paths=replace(self._settings.paths, home=Path(home)))
            try:
                ctl = Ctl(settings, Children(), self._scripts, self._environment)
                return ctl.eval_json(expression, deadline_seconds=seconds, node=node)
            except CommandFailed as error:
                words = str(error).replace(f"an expression on {settings.node}", node)
                for one in self._secret:
                    words = words.replace(one.value, str(one))
                raise CommandFailed(words, timed_out=error.timed_out) from None
