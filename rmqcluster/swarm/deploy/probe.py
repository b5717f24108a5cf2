"""The container from which a rollout asks and instructs the cluster.

It is no member's, since those are restarted. It has the wanted image, since they may run an older rmqcluster.
"""

import threading
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress

from rmqcluster.process.programs import Completed
from rmqcluster.swarm.engine import containers
from rmqcluster.swarm.engine.client import Engine
from rmqcluster.swarm.facts import Missing

OF_ROLLOUT = "rollout"  # what the probe of a command that holds the lock stands for
LIFE_SECONDS = 86400


class Probe(ExitStack):
    """Started on first use, and again when it has ended or the secrets that it borrowed have changed."""

    def __init__(self, engine: Engine, stack: str, image: str, environment: Mapping[str, str]) -> None:
        super().__init__()
        self._engine, self._stack, self._image, self._environment = engine, stack, image, environment
        self._container = ""
        self._source = ("", "")
        self._label = ""
        self._in_turn = threading.Lock()

    def take_over(self) -> None:
        """Remove the probe of a rollout that was killed, with the command that may still run in it."""
        self._label = OF_ROLLOUT
        for service_id, stands_for in containers.one_shots(self._engine, self._stack).items():
            if stands_for == OF_ROLLOUT:
                with suppress(Missing):
                    self._engine.remove_service(service_id)

    def invoke(self, source: tuple[str, str], arguments: Sequence[str], seconds: float) -> Completed:
        """`source`: the member whose settings it has, and the names of that member's secrets."""
        return containers.run(self._engine, self._running(source), ["rmqcluster", *arguments], seconds)

    def _running(self, source: tuple[str, str]) -> str:
        with self._in_turn:
            if source != self._source or not containers.is_running(self._engine, self._container):
                self.close()
                argv = ("sleep", str(LIFE_SECONDS)) if self._label else ()
                own = containers.Overrides(self._image, self._environment, self._label)
                visit = containers.one_shot(self._engine, self._stack, source[0], argv, overrides=own)
                self._container, self._source = self.enter_context(visit), source
            return self._container
