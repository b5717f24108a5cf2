"""What backup and restore ask of the brokers. Arguments and answers are JSON, so they pass into a container.

There, `python3 -m rmqcluster.operate.backup.brokers REQUEST` reads the argument from its standard input.
"""

import json
import sys
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from rmqcluster.broker.admin.admin_api import AdminApi
from rmqcluster.broker.definitions.export import without_helpers
from rmqcluster.commands import STATUS
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError, RmqclusterError
from rmqcluster.operate.session import Session
from rmqcluster.retry import Retry
from rmqcluster.strict_json import parse_json

GROW_SECONDS, GROW_POLL_SECONDS = 30.0, 1.0  # a queue takes one new replica at a time
_ERRORS = (BrokerUnavailable, ConfigurationError, CommandFailed)


def answer(session: Session, request: str, argument: Any) -> Any:
    """By a broker that sees a majority: another may know less than its cluster. Raises BrokerUnavailable."""
    trouble = "none is known here"
    for _, address in sorted(session.brokers.items(), key=lambda one: one[0] != session.settings.node):
        api = AdminApi(session.settings, address)
        try:
            nodes = api.nodes()
        except BrokerUnavailable as error:
            trouble = str(error)
            continue
        if sum(nodes.values()) > len(nodes) // 2:
            return REQUESTS[request](session, api, argument)
        trouble = f"the broker at {address} sees no majority of the members"
    raise BrokerUnavailable(f"no broker can be asked: {trouble}. See: {STATUS}")


def _read(session: Session, api: AdminApi, _: None) -> dict[str, object]:
    return {
        "definitions": without_helpers(api.definitions()),
        "queues": api.queues(),
        "nodes": api.nodes(),
        "accounts": [one.name for one in session.settings.accounts],
        "internal_exchanges_included": True,
    }


def _grow(_: Session, api: AdminApi, replicas: list[dict[str, str]]) -> None:
    for one in replicas:
        add = partial(api.add_replica, one["vhost"], one["name"], one["node"])
        Retry(GROW_SECONDS, GROW_POLL_SECONDS, (CommandFailed,)).call(add)


REQUESTS: Mapping[str, Callable[[Session, AdminApi, Any], Any]] = {
    "read": _read,
    "plugins": lambda _session, api, _: api.plugins(),
    "declare": lambda _, api, definitions: api.declare(definitions),
    "grow": _grow,
}


def main(request: str) -> None:
    try:
        reply = {"answer": answer(Session(), request, parse_json(sys.stdin.buffer.read()))}
    except RmqclusterError as error:
        reply = {"error": str(error), "exit_code": error.exit_code}
    sys.stdout.write(json.dumps(reply))


def unwrapped(reply: Mapping[str, Any]) -> Any:
    """The answer in what `main` has printed; or raises its error here."""
    if "error" in reply:
        raise next((one for one in _ERRORS if one.exit_code == reply["exit_code"]), CommandFailed)(reply["error"])
    return reply["answer"]


if __name__ == "__main__":
    main(sys.argv[1])
