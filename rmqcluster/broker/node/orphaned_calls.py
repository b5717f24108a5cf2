"""Waits for a command that has timed out. Killing its tool does not end the call that the tool made in the broker."""

import time
from collections.abc import Callable

from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core.operations import COMMAND_SECONDS
from rmqcluster.errors import CommandFailed

POLL_SECONDS = 2.0
_ANSWER_MILLISECONDS = 10_000
EXPRESSION = Modules("rmqcluster_orphaned_calls").call("on_all", _ANSWER_MILLISECONDS)

Calls = dict[tuple[str, str], int]  # by node and Erlang process: the work that it has done, in reductions


def running(read: Callable[[str], object]) -> Calls | None:
    """Return the orphaned calls on this broker and those that it is linked to, or None if any does not answer."""
    try:
        answers = read(EXPRESSION)
    except CommandFailed:
        return None
    if not isinstance(answers, dict) or None in answers.values():
        return None
    return {(node, process): reductions for node, calls in answers.items() for process, reductions in calls}


def await_end(
    read: Callable[[str], object],
    has_exited: Callable[[], bool],
    *,
    sleep: Callable[[float], None] = time.sleep,
    monotonic: Callable[[], float] = time.monotonic,
) -> bool:
    """Wait until no orphaned call runs or the broker `has_exited`, and return True.

    Returns False once no call has been seen to do any work for COMMAND_SECONDS.
    """
    previous: Calls | None = None
    advanced_at = monotonic()
    while not has_exited():
        calls = running(read)
        # It takes two answers: a broker that wakes from a stall may answer before it has read the tool's request.
        if calls == previous == {}:
            return True
        if calls and previous and any(work > previous.get(call, work) for call, work in calls.items()):
            advanced_at = monotonic()
        if monotonic() - advanced_at >= COMMAND_SECONDS:
            return False
        previous = calls
        sleep(POLL_SECONDS)
    return True
