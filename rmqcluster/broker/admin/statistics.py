"""Reads the management API while its statistics hang, which they can do on a broker that serves its clients well.

One member's statistics hold up those of all members. A request with `disable_stats` does not touch them.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from rmqcluster.base.commands import ToolCommand
from rmqcluster.errors import BrokerUnavailable

Answer = TypeVar("Answer")
# Both parts are temporary children, which their supervisors forget and cannot restart.
_RESTART_PARTS = (
    "[begin rpc:multicall(supervisor, terminate_child, [Top, Part]), rpc:multicall(Top, start_child, []) end "
    "|| {Top, Part} <- [{rabbit_mgmt_agent_sup_sup, rabbit_mgmt_agent_sup}, "
    "{rabbit_mgmt_sup_sup, rabbit_mgmt_sup}]], ok."
)
RESTART = ToolCommand(f"rabbitmqctl eval '{_RESTART_PARTS}'")


def without_statistics(path: str) -> str:
    """Return the path that gives the same rows, with only those columns that need no statistics."""
    return f"{path}{'&' if '?' in path else '?'}disable_stats=true"


def read_despite_statistics(ask: Callable[[str], Answer], path: str) -> tuple[Answer, bool]:
    """Read `path` with `ask`, or else without statistics. Return the answer, and whether it has them.

    If that fails too, the first BrokerUnavailable is raised.
    """
    try:
        return ask(path), True
    except BrokerUnavailable:
        with suppress(BrokerUnavailable):
            return ask(without_statistics(path)), False
        raise
