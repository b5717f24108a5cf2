"""Loads the *janitor* into this member's broker: our Erlang modules that guard its queues, links and clients."""

from collections.abc import Callable
from typing import Any

from rmqcluster.broker.erlang import as_json, json_answer
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core.queues.temporary import JanitorNote

DEADLINE_SECONDS = 90.0
STALL_SECONDS = 1.0  # how long after the grace period the janitor drops the link to a frozen broker
_MODULES = Modules("rmqcluster_janitor")


def ensure(
    read_json: Callable[..., Any],
    removes_unreachable: bool,
    peer_timeout_seconds: float = 0.0,
    *,
    removes_queues: bool = True,
    drops_links: bool | None = None,
) -> list[JanitorNote]:
    """Start the janitor, or update the settings of a running one. Return its notes on what it has done.

    With `removes_queues`, it removes the temporary queues of a member that has exited, and with `removes_unreachable`
    also those of one that is merely unreachable. With `drops_links`, which defaults to `removes_unreachable`, it drops
    the link to a broker that stays silent beyond `peer_timeout_seconds`, unless that is 0.

    `read_json` evaluates an expression in the broker. The call is safe to repeat, and raises CommandFailed.
    """
    if drops_links is None:
        drops_links = removes_unreachable
    silence_ms = round(1000 * (peer_timeout_seconds + STALL_SECONDS)) if drops_links and peer_timeout_seconds > 0 else 0
    start = f"rmqcluster_janitor:ensure({as_json(removes_queues)}, {as_json(removes_unreachable)}, {silence_ms})"
    expression = json_answer(_MODULES.run(f"ok = {start}, rmqcluster_janitor:notes()"))
    return [JanitorNote(*row) for row in read_json(expression, deadline_seconds=DEADLINE_SECONDS)]
