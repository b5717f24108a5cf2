"""One broker after the other: the next only when the last is a member again and all replicas have caught up."""

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any

from rmqcluster.errors import ExitCode, RmqclusterError
from rmqcluster.retry import Retry, changes
from rmqcluster.swarm.engine import Engine
from rmqcluster.swarm.facts import EngineUnavailable
from rmqcluster.swarm.inside import Inside
from rmqcluster.swarm.replacements import replaced
from rmqcluster.swarm.service_progress import Say, await_running

RUN_SECONDS = 180.0
REPLICATION_SECONDS = 600.0
POLL_SECONDS = 1.0
Status = Mapping[str, Any]


class NotReplicated(RmqclusterError):
    """The cluster was not fully replicated in time; nothing further was restarted."""

    exit_code = ExitCode.DEGRADED


def roll(
    engine: Engine, stack: str, names: Sequence[str], renew: Callable[[str], None], inside: Inside, say: Say
) -> None:
    """`renew` restarts one broker. Raises NotReplicated or NotRunning, and leaves the rest as it is.

    A broker that does not run is not waited for: there is nothing to stop, and the new description may be its fix.
    """
    left = set(names)
    while left:
        status, idle = inside.status(), _idle(engine, stack, left)
        name = in_order(left, status, idle)[0]
        if name not in idle and is_member(status, name):
            await_replication(inside, say, f"before {name} is restarted")
        old = replaced(engine, stack, [name], partial(renew, name))
        await_running(engine, stack, [name], RUN_SECONDS, say, old)
        left.discard(name)
        say(f"{name}: restarted ({len(names) - len(left)} of {len(names)})")
    await_replication(inside, say, "for the last one")


def _idle(engine: Engine, stack: str, names: Collection[str]) -> set[str]:
    """Services without a running task."""
    services = engine.services(stack)
    return {
        name for name in names if name not in services or not any(task.runs for task in engine.tasks(services[name].id))
    }


def in_order(names: set[str], status: Status | None, idle: Collection[str] = ()) -> list[str]:
    """Stopped brokers and non-members come first, the master last: each restart of a master moves its label."""
    master = str((status or {}).get("master") or "").partition("@")[2]
    return sorted(names, key=lambda name: (name not in idle and is_member(status, name), name == master, name))


def is_member(status: Status | None, name: str) -> bool:
    """Unknown counts as a member: then the cluster has to be fully replicated before it is stopped."""
    if status is None:
        return True
    rows = [row for row in status.get("members", ()) if str(row["node"]).partition("@")[2] == name]
    return any(row["mutual"] is not False and row["running"] is not False for row in rows)


def await_replication(inside: Inside, say: Say, when: str, seconds: float = REPLICATION_SECONDS) -> None:
    """Wait until every member is confirmed and registered, the cluster is healthy, and all replicas have caught up."""
    tell = changes(lambda words: say(f"  {when}: {words}"))
    words = Retry(seconds, POLL_SECONDS).until_gone(lambda: tell(_lacking(inside)))
    if words:
        raise NotReplicated(
            f"not within {seconds:g} s, {when}: {words}. Nothing further was restarted. See: make status; then make up"
        )


def _lacking(inside: Inside) -> str:
    try:
        said = inside.rmqcluster("wait", "--whole", "--timeout", "0")
    except EngineUnavailable as error:
        return str(error)
    if said.code == ExitCode.OK:
        return ""
    return next(iter(said.err.strip().splitlines()), f"rmqcluster wait exited with {said.code}")
