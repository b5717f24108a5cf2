"""A lock that allows one rolling change of a stack at a time, whichever manager it is started from.

The lock is the Swarm config `STACK_busy`, and its holder renews it every few seconds by changing a label. Another
command takes it over only after watching it go unrenewed, so no clocks are compared. A holder that was merely slow
finds its lock gone when it next calls the function that `alone` yields.
"""

import os
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Any

from rmqcluster.base.retry import Retry
from rmqcluster.base.text import Say
from rmqcluster.deploy.rollout.background import repeating
from rmqcluster.deploy.swarm.engine import specs
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.facts import EngineUnavailable, Missing
from rmqcluster.errors import Busy

LABEL = "rmqcluster.busy"  # describes the holder
BEAT_LABEL = "rmqcluster.beat"  # changes with each renewal
RENEW_SECONDS = 3.0
ABANDONED_SECONDS = 20.0
GIVE_BACK_SECONDS = 20.0
POLL_SECONDS = 1.0


@contextmanager
def alone(engine: Engine, stack: str, what: str, say: Say) -> Iterator[Callable[[], None]]:
    """Hold the stack's lock for the command that `what` names. Raises Busy if another command holds it.

    Without the lock, two rolling changes could each stop a broker, both assuming that all queues are fully replicated.
    Call the yielded function before each change: it renews the lock, and raises Busy if another command has taken it
    over.
    """
    holder = f"{what} on {socket.gethostname()} (pid {os.getpid()}) since {datetime.now(UTC):%Y-%m-%d %H:%M:%SZ}"
    config_id = _take(engine, stack, holder, say)
    renewal_lock = threading.Lock()  # both the background thread and the caller renew

    def renew() -> None:
        try:
            with renewal_lock, docker_errors():
                config = engine.api.inspect_config(config_id)
                specs.relabel_config(engine, config, {LABEL: holder, BEAT_LABEL: str(config["Version"]["Index"])})
        except Missing as error:
            raise Busy(f"another command has taken over the change of stack {stack}; this one stops here") from error

    try:
        with repeating(RENEW_SECONDS, renew):
            yield renew
    finally:
        _release(engine, config_id, say)


def _take(engine: Engine, stack: str, claimant: str, say: Say, *, may_take_over: bool = True) -> str:
    """Create the lock's config and return its id, replacing an abandoned lock if necessary. Raises Busy."""
    name = f"{stack}_busy"
    try:
        with docker_errors():
            return str(
                engine.api.create_config(name, claimant.encode(), labels={LABEL: claimant, BEAT_LABEL: "0"})["ID"]
            )
    except EngineUnavailable as error:
        config = specs.find_config(engine, name)
        if config is None:
            raise
        holder = specs.labels_of(config).get(LABEL, "by an unknown command")
        if holder == claimant:  # the config was created, and only Swarm's reply was lost
            return str(config["ID"])
        if not may_take_over or not _is_abandoned(engine, config, holder, say):
            holder_renews = BEAT_LABEL in specs.labels_of(config)
            manual_fix = "" if holder_renews else f". If it was killed, type:  docker config rm {name}"
            raise Busy(
                f"stack {stack} is being changed: {holder}. Try again when that has finished{manual_fix}"
            ) from error
    engine.remove_configs([str(config["ID"])])
    return _take(engine, stack, claimant, say, may_take_over=False)


def _is_abandoned(engine: Engine, config: Mapping[str, Any], holder: str, say: Say) -> bool:
    """Tell whether the lock's holder is gone, by watching for a renewal for up to ABANDONED_SECONDS.

    The lock of an earlier release is never renewed, so only the operator can tell.
    """
    if BEAT_LABEL not in specs.labels_of(config):
        return False

    def is_renewed() -> bool:
        latest = specs.find_config(engine, config["Spec"]["Name"])
        return latest is not None and latest["Version"] != config["Version"]

    say(f"waiting up to {ABANDONED_SECONDS:g} s to see whether this still runs: {holder}")
    return not Retry(ABANDONED_SECONDS, POLL_SECONDS).until(is_renewed)


def _release(engine: Engine, config_id: str, say: Say) -> None:
    """Release the lock, or print a note if that fails. It retries, as Swarm's managers may be electing a leader."""
    try:
        Retry(GIVE_BACK_SECONDS, POLL_SECONDS, (EngineUnavailable,)).call(lambda: engine.remove_configs([config_id]))
    except EngineUnavailable as error:
        say(f"the stack's lock could not be released ({error}); the next change takes it over")
