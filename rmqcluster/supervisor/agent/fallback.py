"""What a supervisor does while its ticks fail: everything that needs no decision.

A bug of ours, or a full disk, never costs a running broker. Its heartbeat continues, others may act for the
cluster, and a stop is still clean. Nothing here depends on the rules, which may be what fails.
"""

import time

from rmqcluster.cluster.core.actions import AbandonClaim, ExitProcess, Leave, ReleaseLease
from rmqcluster.cluster.core.model import Stage
from rmqcluster.errors import ExitCode
from rmqcluster.supervisor.agent.agent import Agent
from rmqcluster.supervisor.agent.budget import StopBudget
from rmqcluster.supervisor.agent.ports import SupervisedBroker
from rmqcluster.supervisor.agent.store_worker import StoreWorker

FAILURES_MAX = 3  # ticks in a row; then lease and claim are given up
KILL_SECONDS = 0.5  # of the stop budget: for a broker that did not exit by itself
BROKERLESS_SECONDS = 60.0  # after that a new process may succeed where this one fails


class Fallback:
    """Replaces consecutive failing ticks."""

    def __init__(self, agent: Agent, worker: StoreWorker, broker: SupervisedBroker, budget: StopBudget) -> None:
        self._agent, self._worker, self._broker, self._budget = agent, worker, broker, budget
        self._failures, self._began_at = 0, 0.0

    def rest(self) -> None:
        """A tick succeeded."""
        self._failures = 0

    def tick(self, trouble: str) -> ExitProcess | None:
        """Returns the request to exit, if any."""
        self._failures += 1
        self._began_at = time.monotonic() if self._failures == 1 else self._began_at
        runs = self._broker.pid is not None
        if self._budget.has_begun:
            return self._stop(runs)
        if self._failures >= FAILURES_MAX:
            self._give_up()
        self._agent.continue_without_decision(trouble, runs)
        if not runs and time.monotonic() - self._began_at > BROKERLESS_SECONDS:
            return ExitProcess(ExitCode.TRY_AGAIN, f"no broker runs and none can be started: {trouble}")
        return None

    def _stop(self, runs: bool) -> ExitProcess | None:
        if not runs:
            self._worker.submit(Leave(final=True))
            return ExitProcess(ExitCode.OK, "stopped on request")
        if not self._agent.memory.stop_signalled:
            self._agent.memory.stop_signalled = True
            self._worker.submit(Leave(final=False))
            self._agent.memory.broker_stops += 1
            self._broker.terminate()
        elif self._budget.share(KILL_SECONDS) < KILL_SECONDS:
            return ExitProcess(ExitCode.OK, "stopped on request; the broker did not exit in time and is killed")
        return None

    def _give_up(self) -> None:
        """Let others act and found; a founder without a claim must not run, unless its founding was committed."""
        why = "its supervisor cannot decide anything now"
        self._worker.submit(ReleaseLease(why))
        self._worker.submit(AbandonClaim(why))
        view, marker = self._worker.reading().view, self._agent.marker
        committed = {self._agent.memory.seen_cluster_id, view.record.cluster_id if view and view.record else None}
        if marker is not None and marker.stage is Stage.FOUNDING and marker.cluster_id not in committed:
            self._broker.kill()
