"""Lets backup and restore work through the Erlang cookie when a setting closes the management API to HTTP requests."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from rmqcluster.base.config.settings import Settings
from rmqcluster.base.text import printable
from rmqcluster.broker.admin import inside_api
from rmqcluster.broker.admin.admin_api import REPLY_SECONDS, AdminApi
from rmqcluster.broker.argument_types import TYPED
from rmqcluster.broker.erlang import as_json, function, json_call
from rmqcluster.errors import CommandFailed
from rmqcluster.operate.backup import exact

_ADD_REPLICA = function("backup/add_replica")


class InsideAdminApi(AdminApi):
    """An `AdminApi` that evaluates Erlang inside the broker instead of sending HTTP requests.

    `evaluate` takes an expression and returns its result. It raises BrokerUnavailable if that fails.
    """

    def __init__(self, settings: Settings, address: str, evaluate: Callable[[str], Any]) -> None:
        super().__init__(settings, address)
        self._evaluate = evaluate

    def add_replica(self, vhost: str, queue: str, node: str) -> None:
        expression = json_call(_ADD_REPLICA, as_json(vhost), as_json(queue), as_json(node))
        self._change(expression, f"a replica of {printable(queue, 80)} on {node}")

    def _get(self, path: str, seconds: float = REPLY_SECONDS) -> Any:
        return self._evaluate(inside_api.reading(path, seconds))

    def _import(self, definitions: Mapping[str, Sequence[Mapping[str, Any]]], what: str) -> None:
        self._change(json_call(exact.IMPORT, TYPED, as_json(definitions)), what)

    def _change(self, expression: str, subject: str) -> None:
        """Evaluate an expression that returns "" on success, and raise CommandFailed with its reason otherwise."""
        if reason := self._evaluate(expression):
            raise CommandFailed(f"RabbitMQ refused {subject}: {printable(str(reason), 300)}")
