"""What a supervisor does while its ticks raise errors.

A bug of ours or a full disk must never take down a member's running broker. So the heartbeat continues, another member
gets the chance to take the lease, and a requested stop is still clean. A founder whose founding is not committed is no
member yet, and its broker is killed. Nothing here uses the rules, because they may be what fails.
"""

import time

from rmqcluster.cluster.core.actions import AbandonClaim, ExitProcess, Leave, ReleaseLease
from rmqcluster.cluster.core.model import Stage
from rmqcluster.errors import ExitCode
from rmqcluster.supervisor.agent.agent import Agent
from rmqcluster.supervisor.agent.budget import StopBudget
from rmqcluster.supervisor.agent.ports import SupervisedBroker
from rmqcluster.supervisor.agent.store_worker import StoreWorker

FAILURES_MAX = 3  # after this many failed ticks in a row, the lease and the claim are given up
KILL_SECONDS = 0.5  # the part of the stop budget that is kept for killing a broker that has not exited
BROKERLESS_SECONDS = 60.0  # if ticks fail this long and no broker runs, exit: a new process may do better


class Fallback:
    """Stands in for each tick that fails, and counts how many have failed in a row."""

    def __init__(self, agent: Agent, worker: StoreWorker, broker: SupervisedBroker, budget: StopBudget) -> None:
        self._agent = agent
        self._worker = worker
        self._broker = broker
        self._budget = budget
        self._failures = 0
        self._failing_since = 0.0

    def rest(self) -> None:
        """Reset the count of failures, after a tick has succeeded."""
        self._failures = 0

    def tick(self, trouble: str) -> ExitProcess | None:
        """Do the minimum in place of a tick that failed with `trouble`. Return the request to exit, if there is one."""
        self._failures += 1
        self._failing_since = time.monotonic() if self._failures == 1 else self._failing_since
        broker_runs = self._broker.pid is not None
        if self._budget.has_begun:
            return self._stop(broker_runs)
        if self._failures >= FAILURES_MAX:
            self._give_up()
        self._agent.continue_without_decision(trouble, broker_runs)
        if not broker_runs and time.monotonic() - self._failing_since > BROKERLESS_SECONDS:
            return ExitProcess(ExitCode.TRY_AGAIN, f"no broker runs and none can be started: {trouble}")
        return None

    def _stop(self, broker_runs: bool) -> ExitProcess | None:
        """Take the next step of a requested stop: signal the broker, and exit once it has ended or time is up."""
        if not broker_runs:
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
        """Release the lease and the claim, so that another member can act for the cluster or found it.

        A founder must not run without its claim, so its broker is killed unless the founding was already committed.
        """
        reason = "its supervisor cannot decide anything now"
        self._worker.submit(ReleaseLease(reason))
        self._worker.submit(AbandonClaim(reason))
        view = self._worker.reading().view
        marker = self._agent.marker
        committed_ids = {self._agent.memory.seen_cluster_id, view.record.cluster_id if view and view.record else None}
        if marker is not None and marker.stage is Stage.FOUNDING and marker.cluster_id not in committed_ids:
            self._broker.kill()
