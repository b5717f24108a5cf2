"""One rolling change of a stack at a time, from whichever manager: a name in Swarm that only one can have."""

import os
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime

from rmqcluster.errors import Busy
from rmqcluster.retry import Retry
from rmqcluster.swarm.engine import Engine, docker_errors
from rmqcluster.swarm.facts import EngineUnavailable

LABEL = "rmqcluster.busy"
GIVE_BACK_SECONDS = 20.0
POLL_SECONDS = 1.0


@contextmanager
def alone(engine: Engine, stack: str, what: str, say: Callable[[str], None]) -> Iterator[None]:
    """Two rolling changes at once could stop two brokers, each assuming full replication. Raises Busy."""
    name = f"{stack}_busy"
    who = f"{what} on {socket.gethostname()} (pid {os.getpid()}) since {datetime.now(UTC):%Y-%m-%d %H:%M:%SZ}"
    try:
        with docker_errors():
            key = str(engine.api.create_config(name, who.encode(), labels={LABEL: who})["ID"])
    except EngineUnavailable as error:
        key, holder = _holder(engine, name)
        if not key:
            raise
        if holder != who:  # otherwise it is this run, and only Swarm's reply was lost
            raise Busy(
                f"stack {stack} is being changed: {holder}. Try again when that has finished; if it was killed, type:  "
                f"docker config rm {name}"
            ) from error
    try:
        yield
    finally:
        _give_back(engine, name, key, say)


def _give_back(engine: Engine, name: str, key: str, say: Callable[[str], None]) -> None:
    """Retried, as Swarm's managers may be electing a leader."""
    try:
        Retry(GIVE_BACK_SECONDS, POLL_SECONDS, (EngineUnavailable,)).call(lambda: engine.remove_configs([key]))
    except EngineUnavailable as error:
        say(f"{name} could not be removed ({error}). Before the next change, type:  docker config rm {name}")


def _holder(engine: Engine, name: str) -> tuple[str, str]:
    """The id of the config with that name, "" if there is none, and who created it."""
    with docker_errors():
        found = engine.api.configs(filters={"name": name})
    for one in found:
        if one["Spec"]["Name"] == name:
            return str(one["ID"]), str((one["Spec"].get("Labels") or {}).get(LABEL, "by an unknown command"))
    return "", ""
