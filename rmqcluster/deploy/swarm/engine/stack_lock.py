"""One rolling change of a stack at a time, from whichever manager: a lease, kept as a config in Swarm.

Its holder renews it every few seconds. The next command takes over one that it has watched standing still, so no
clocks are compared, and a holder that was merely slow finds its lease gone before it changes anything else.
"""

import os
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from typing import Any

from rmqcluster.base.retry import Retry
from rmqcluster.base.text import Say
from rmqcluster.deploy.rollout.background import repeating
from rmqcluster.deploy.swarm.engine import specs
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.facts import EngineUnavailable, Missing
from rmqcluster.errors import Busy

LABEL = "rmqcluster.busy"
BEAT_LABEL = "rmqcluster.beat"
RENEW_SECONDS = 3.0
ABANDONED_SECONDS = 20.0
UNRENEWED_AGE = timedelta(hours=1)  # earlier releases do not renew it, and none of their changes takes this long
GIVE_BACK_SECONDS = 20.0
POLL_SECONDS = 1.0


@contextmanager
def alone(engine: Engine, stack: str, what: str, say: Say) -> Iterator[Callable[[], None]]:
    """Two rolling changes at once could stop two brokers, each assuming full replication. Raises Busy.

    Yields what to call before each change; it raises Busy if another command has taken over.
    """
    who = f"{what} on {socket.gethostname()} (pid {os.getpid()}) since {datetime.now(UTC):%Y-%m-%d %H:%M:%SZ}"
    key, in_turn = _take(engine, stack, who, say), threading.Lock()

    def renew() -> None:
        try:
            with in_turn, docker_errors():
                found = engine.api.inspect_config(key)
                specs.relabel_config(engine, found, {LABEL: who, BEAT_LABEL: str(found["Version"]["Index"])})
        except Missing as error:
            raise Busy(f"another command has taken over the change of stack {stack}; this one stops here") from error

    try:
        with repeating(RENEW_SECONDS, renew):
            yield renew
    finally:
        _give_back(engine, key, say)


def _take(engine: Engine, stack: str, who: str, say: Say, *, may_take_over: bool = True) -> str:
    name = f"{stack}_busy"
    try:
        with docker_errors():
            return str(engine.api.create_config(name, who.encode(), labels={LABEL: who, BEAT_LABEL: "0"})["ID"])
    except EngineUnavailable as error:
        found = specs.find_config(engine, name)
        if found is None:
            raise
        holder = specs.labels_of(found).get(LABEL, "by an unknown command")
        if holder == who:  # only Swarm's reply was lost
            return str(found["ID"])
        if not may_take_over or not _is_abandoned(engine, found, holder, say):
            renewed = BEAT_LABEL in specs.labels_of(found)
            by_hand = "" if renewed else f". If it was killed, wait an hour, or type:  docker config rm {name}"
            raise Busy(
                f"stack {stack} is being changed: {holder}. Try again when that has finished{by_hand}"
            ) from error
    engine.remove_configs([str(found["ID"])])
    return _take(engine, stack, who, say, may_take_over=False)


def _is_abandoned(engine: Engine, found: Mapping[str, Any], holder: str, say: Say) -> bool:
    if BEAT_LABEL not in specs.labels_of(found):
        created = found.get("CreatedAt")
        return created is not None and datetime.now(UTC) - datetime.fromisoformat(created) > UNRENEWED_AGE

    def is_renewed() -> bool:
        now = specs.find_config(engine, found["Spec"]["Name"])
        return now is not None and now["Version"] != found["Version"]

    say(f"waiting up to {ABANDONED_SECONDS:g} s to see whether this still runs: {holder}")
    return not Retry(ABANDONED_SECONDS, POLL_SECONDS).until(is_renewed)


def _give_back(engine: Engine, key: str, say: Say) -> None:
    """Retried, as Swarm's managers may be electing a leader."""
    try:
        Retry(GIVE_BACK_SECONDS, POLL_SECONDS, (EngineUnavailable,)).call(lambda: engine.remove_configs([key]))
    except EngineUnavailable as error:
        say(f"the stack's lock could not be released ({error}); the next change takes it over")
