"""Loads the janitor into this member's broker. Its Erlang modules remove a lost member's temporary queues."""

from collections.abc import Callable
from pathlib import Path

from rmqcluster.broker.erlang import COMPILE, as_json

DEADLINE_SECONDS = 90.0
# Read at once: after a supervisor has given up root, its own files may be unreadable.
_SOURCES = [path.read_text() for path in sorted(Path(__file__).parent.glob("*.erl"))]
_ENSURE = """
CompileOn = %(compile)s,
erlang:module_loaded(rmqcluster_janitor) orelse (ok = code:atomic_load(
    [{Name, "", Code} || Source <- %(sources)s, {Name, Code} <- [CompileOn(node(), Source, 20000)]])),
ok = rmqcluster_janitor:ensure(%(removes_unreachable)s),
base64:encode(<<"null">>)."""


def ensure(read_json: Callable[..., object], removes_unreachable: bool) -> None:
    """Start the janitor, or tell a running one its setting. Safe to repeat. Raises CommandFailed."""
    values = {"compile": COMPILE, "sources": as_json(_SOURCES), "removes_unreachable": as_json(removes_unreachable)}
    read_json(_ENSURE % values, deadline_seconds=DEADLINE_SECONDS)
