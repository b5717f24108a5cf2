"""Loads the janitor into this member's broker. Its Erlang modules remove a lost member's temporary queues."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from rmqcluster.broker.erlang import COMPILE, as_json
from rmqcluster.cluster.core.queues.temporary import JanitorNote

DEADLINE_SECONDS = 90.0
STALL_SECONDS = 1.0  # how much longer a broker may be silent than its host
# Read at once: after a supervisor has given up root, its own files may be unreadable.
_SOURCES = [path.read_text() for path in sorted(Path(__file__).parent.glob("*.erl"))]
_ENSURE = """
CompileOn = %(compile)s,
erlang:module_loaded(rmqcluster_janitor) orelse (ok = code:atomic_load(
    [{Name, "", Code} || Source <- %(sources)s, {Name, Code} <- [CompileOn(node(), Source, 20000)]])),
ok = rmqcluster_janitor:ensure(%(removes_unreachable)s, %(silence_ms)s),
base64:encode(iolist_to_binary(rabbit_json:encode(rmqcluster_janitor:notes())))."""


def ensure(
    read_json: Callable[..., Any], removes_unreachable: bool, peer_timeout_seconds: float = 0.0
) -> list[JanitorNote]:
    """Start the janitor, or tell a running one its setting. Returns its notes. Safe to repeat. Raises CommandFailed."""
    values = {"compile": COMPILE, "sources": as_json(_SOURCES), "removes_unreachable": as_json(removes_unreachable)}
    drops_links = removes_unreachable and peer_timeout_seconds > 0
    values["silence_ms"] = str(round(1000 * (peer_timeout_seconds + STALL_SECONDS)) if drops_links else 0)
    return [JanitorNote(*row) for row in read_json(_ENSURE % values, deadline_seconds=DEADLINE_SECONDS)]
