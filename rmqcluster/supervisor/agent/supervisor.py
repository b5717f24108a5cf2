"""The supervisor's main loop, which is PID 1 in a container.

It alternates between a tick of the `Agent` and a wait for input: signals, the broker's output and sd_notify messages,
exits of children, and wake-ups from the worker threads. Those threads do whatever has to wait for Redis, a broker or a
hanging disk. In the end, the loop returns an exit code that says why it stopped.

`Fallback` is what a supervisor does while its ticks raise errors. A bug of ours or a full disk must never take down a
member's running broker. So the heartbeat continues, another member gets the chance to take the lease, and a requested
stop is still clean. A founder whose founding is not committed is no member yet, and its broker is killed. Nothing here
uses the rules, because they may be what fails.
"""

import selectors
import time
from collections.abc import Callable, Sequence
from signal import SIGINT, SIGTERM

from rmqcluster.base.process.children import Children
from rmqcluster.base.process.notify import NotifySocket
from rmqcluster.base.process.reserve import VITAL_PORTIONS, Reserve, shortage_in_words
from rmqcluster.base.process.signals import Wakeup
from rmqcluster.cluster.core.actions import AbandonClaim, ExitProcess, Leave, ReleaseLease
from rmqcluster.cluster.core.model import Exit, Stage
from rmqcluster.errors import ConfigurationError, ExitCode, IdentityRefused, RmqclusterError
from rmqcluster.supervisor.agent.agent import Agent
from rmqcluster.supervisor.agent.budget import StopBudget
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.ports import SupervisedBroker
from rmqcluster.supervisor.agent.store_worker import StoreWorker
from rmqcluster.supervisor.agent.threads import Stepper

FAILURES_MAX = 3  # after this many failed ticks in a row, the lease and the claim are given up
KILL_SECONDS = 0.5  # the part of the stop budget that is kept for killing a broker that has not exited
BROKERLESS_SECONDS = 60.0  # if ticks fail this long and no broker runs, exit: a new process may do better

# The longest wait between two ticks: at rest, while something is changing, and during a stop.
STEADY_TURN_SECONDS = 2.0
UNSETTLED_TURN_SECONDS = 0.25
STOPPING_TURN_SECONDS = 0.1
UNREGISTER_SECONDS = 1.0  # how long the last writes to Redis may take
RESERVED_DESCRIPTORS = 16  # file descriptors kept for a tick in a shortage; starting the broker needs half at once
KILLED_SECONDS = 2.0  # how long a process may take to exit after SIGKILL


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


class Supervisor:
    """The main loop of one member. It also starts and stops the `steppers`, which are the worker threads."""

    def __init__(
        self,
        agent: Agent,
        broker: SupervisedBroker,
        children: Children,
        wakeup: Wakeup,
        notify: NotifySocket,
        worker: StoreWorker,
        steppers: Sequence[Stepper],
        journal: Journal,
        budget: StopBudget,
    ) -> None:
        self._agent = agent
        self._broker = broker
        self._children = children
        self._wakeup = wakeup
        self._notify = notify
        self._worker = worker
        self._steppers = steppers
        self._journal = journal
        self._budget = budget
        self._fallback = Fallback(agent, worker, broker, budget)
        self._reserve = Reserve(RESERVED_DESCRIPTORS, VITAL_PORTIONS)
        self._has_ticked = False
        self._logged_exit: Exit | None = None
        self._selector = selectors.DefaultSelector()
        self._selector.register(wakeup, selectors.EVENT_READ)
        self._selector.register(notify, selectors.EVENT_READ)
        self._selector.register(broker.output_fileno(), selectors.EVENT_READ)

    def run(self) -> int:
        """Tick until the agent asks to exit, and return the exit code. A broker that still runs then is killed."""
        exit_request: ExitProcess | None = None
        try:
            self._agent.event("start", "supervisor started")
            while exit_request is None:
                exit_request = self._attempt(self._tick)
                if exit_request is None:
                    exit_request = self._attempt(self._wait_and_dispatch)
            return self._leave(exit_request)
        finally:
            self._end_broker()
            self._broker.close()
            self._selector.close()
            self._reserve.close()
            for stepper in self._steppers:
                stepper.stop(0.0)

    def _attempt(self, step: Callable[[], ExitProcess | None]) -> ExitProcess | None:
        """Run one half of the loop, and let the fallback stand in if it raises.

        Neither a bug nor trouble such as a full disk may take down a running broker. So an error is raised again only
        if no broker runs and retrying cannot help.
        """
        try:
            return step()
        except RmqclusterError as error:
            if self._broker.pid is None and self._is_final(error):
                raise
            trouble = str(error)
        except Exception as error:
            trouble = self._journal.bug("the supervisor's loop", error)
        return self._fallback.tick(trouble)

    def _tick(self) -> ExitProcess | None:
        """Start any worker thread that is not running, and run one tick of the agent."""
        for stepper in self._steppers:
            stepper.start()
        with self._reserve.lent() as lacks_descriptors:
            if lacks_descriptors:
                self._agent.report_trouble(shortage_in_words())
            exit_request = self._agent.tick()
        self._fallback.rest()
        self._has_ticked = True
        self._report_new_exit()
        return exit_request

    def _is_final(self, error: RmqclusterError) -> bool:
        """Tell whether retrying cannot help with this error.

        A ConfigurationError is final only before the first successful tick. After that the configuration is known to
        work, so the cause is a lack of space or of a connection, which may pass.
        """
        return isinstance(error, IdentityRefused) or (isinstance(error, ConfigurationError) and not self._has_ticked)

    def _wait_and_dispatch(self) -> None:
        """Wait for input, at most until the next tick is due, and dispatch it."""
        snapshot = self._agent.snapshot
        is_steady = snapshot is not None and snapshot.registered and snapshot.decision.is_settled
        seconds = STEADY_TURN_SECONDS if is_steady else UNSETTLED_TURN_SECONDS
        self._await_input(STOPPING_TURN_SECONDS if self._budget.has_begun else seconds)
        if {SIGTERM, SIGINT} & self._wakeup.drain():
            self._budget.begin()
            self._agent.request_stop()
        self._broker.on_readable()
        for fields in self._notify.read():
            self._broker.on_notify(fields)
        self._reap_children()

    def _await_input(self, seconds: float) -> None:
        """Wait up to `seconds` for input other than the broker's output, and pass that output on meanwhile.

        A rush of clients makes the broker log many lines, and they must not cost a tick each.
        """
        deadline = time.monotonic() + seconds
        while (seconds_left := deadline - time.monotonic()) > 0:
            if [key.fd for key, _ in self._selector.select(seconds_left)] != [self._broker.output_fileno()]:
                return
            self._broker.on_readable()

    def _reap_children(self) -> None:
        """Reap all children that have exited, and handle the broker's exit if it is among them."""
        for child in self._children.reap():
            if child.pid == self._broker.pid:
                self._broker.on_exit(child.exit_status)
        self._report_new_exit()

    def _report_new_exit(self) -> None:
        """Report each unexpected exit of the broker once. A failed start counts as an exit."""
        exits = self._agent.broker_exits()
        if exits and exits[-1] != self._logged_exit:
            self._logged_exit = exits[-1]
            self._agent.event("crash", f"the broker exited: {exits[-1].reason}")

    def _leave(self, exit_request: ExitProcess) -> int:
        """Record the exit, end the broker, give the last writes time to reach Redis, and return the exit code."""
        kind = "stopped" if exit_request.code == ExitCode.OK else "exit"
        self._agent.event(kind, exit_request.reason)
        self._end_broker()
        self._worker.drain(self._budget.share(UNREGISTER_SECONDS))
        self._journal.say(f"exit {int(exit_request.code)}: {exit_request.reason}", kind=kind)
        return int(exit_request.code)

    def _end_broker(self) -> None:
        """Kill the broker if it still runs, and wait briefly for its exit.

        By now it has either had its chance to stop cleanly, or this process has lost control of it.
        """
        if self._broker.pid is None:
            return
        self._broker.kill()
        deadline = time.monotonic() + self._budget.share(KILLED_SECONDS)
        while self._broker.pid is not None and time.monotonic() < deadline:
            self._selector.select(STOPPING_TURN_SECONDS)
            self._wakeup.drain()
            self._broker.on_readable()
            self._reap_children()
