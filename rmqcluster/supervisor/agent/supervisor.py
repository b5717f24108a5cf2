"""PID 1: runs the loop, reaps children, handles signals, and exits with a code that says why.

The loop never waits for Redis, a broker or a hanging disk: those have workers. It only
waits for a descriptor or for the next tick.
"""

import selectors
import time
from collections.abc import Callable, Sequence
from signal import SIGINT, SIGTERM

from rmqcluster.base.process.children import Children
from rmqcluster.base.process.notify import NotifySocket
from rmqcluster.base.process.reserve import VITAL_PORTIONS, Reserve, shortage_in_words
from rmqcluster.base.process.signals import Wakeup
from rmqcluster.cluster.core.actions import ExitProcess
from rmqcluster.cluster.core.model import Exit
from rmqcluster.errors import ConfigurationError, ExitCode, IdentityRefused, RmqclusterError
from rmqcluster.supervisor.agent.agent import Agent
from rmqcluster.supervisor.agent.budget import StopBudget
from rmqcluster.supervisor.agent.fallback import Fallback
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.ports import SupervisedBroker
from rmqcluster.supervisor.agent.store_worker import StoreWorker
from rmqcluster.supervisor.agent.threads import Stepper

STEADY_TURN_SECONDS = 2.0
UNSETTLED_TURN_SECONDS = 0.25
STOPPING_TURN_SECONDS = 0.1
UNREGISTER_SECONDS = 1.0  # how long the last writes to Redis may take
RESERVED_DESCRIPTORS = 16  # starting the broker needs half of them at once
KILLED_SECONDS = 2.0  # how long a process may take to exit after SIGKILL


class Supervisor:
    """One member's process. `run` returns its exit code."""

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
        self._agent, self._broker, self._children = agent, broker, children
        self._wakeup, self._notify, self._worker = wakeup, notify, worker
        self._steppers, self._journal, self._budget = steppers, journal, budget
        self._fallback = Fallback(agent, worker, broker, budget)
        self._reserve = Reserve(RESERVED_DESCRIPTORS, VITAL_PORTIONS)
        self._has_ticked = False
        self._logged_exit: Exit | None = None
        self._selector = selectors.DefaultSelector()
        self._selector.register(wakeup, selectors.EVENT_READ)
        self._selector.register(notify, selectors.EVENT_READ)
        self._selector.register(broker.output_fileno(), selectors.EVENT_READ)

    def run(self) -> int:
        """Run until a rule requests the exit; no broker of ours runs when this returns or raises."""
        leaving: ExitProcess | None = None
        try:
            self._agent.event("start", "supervisor started")
            while leaving is None:
                leaving = self._attempt(self._tick)
                if leaving is None:
                    leaving = self._attempt(self._turn)
            return self._leave(leaving)
        finally:
            self._end_broker()
            self._broker.close()
            self._selector.close()
            self._reserve.close()
            for stepper in self._steppers:
                stepper.stop(0.0)

    def _attempt(self, step: Callable[[], ExitProcess | None]) -> ExitProcess | None:
        """Trouble (a full disk, a failed command) and bugs never cost a running broker; the tick is retried."""
        try:
            return step()
        except RmqclusterError as error:
            if self._broker.pid is None and self._is_final(error):
                raise
            text = str(error)
        except Exception as error:
            text = self._journal.bug("the supervisor's loop", error)
        return self._fallback.tick(text)

    def _tick(self) -> ExitProcess | None:
        for stepper in self._steppers:
            stepper.start()
        with self._reserve.lent() as is_short:
            if is_short:
                self._agent.report_trouble(shortage_in_words())
            leaving = self._agent.tick()
        self._fallback.rest()
        self._has_ticked = True
        self._report_new_exit()
        return leaving

    def _is_final(self, error: RmqclusterError) -> bool:
        """A configuration that worked before is not wrong: space or a connection is missing, and may return."""
        return isinstance(error, IdentityRefused) or (isinstance(error, ConfigurationError) and not self._has_ticked)

    def _turn(self) -> None:
        """Wait for input, at most until the next tick is due, and dispatch it."""
        snapshot = self._agent.snapshot
        steady = snapshot is not None and snapshot.registered and snapshot.decision.rule >= 630
        seconds = STEADY_TURN_SECONDS if steady else UNSETTLED_TURN_SECONDS
        self._await_news(STOPPING_TURN_SECONDS if self._budget.has_begun else seconds)
        if {SIGTERM, SIGINT} & self._wakeup.drain():
            self._budget.begin()
            self._agent.request_stop()
        self._broker.on_readable()
        for fields in self._notify.read():
            self._broker.on_notify(fields)
        self._collect()

    def _await_news(self, seconds: float) -> None:
        """Pass on the broker's output until anything else arrives. A rush of clients must not cost a tick a line."""
        deadline = time.monotonic() + seconds
        while (left := deadline - time.monotonic()) > 0:
            if [key.fd for key, _ in self._selector.select(left)] != [self._broker.output_fileno()]:
                return
            self._broker.on_readable()

    def _collect(self) -> None:
        for ended in self._children.reap():
            if ended.pid == self._broker.pid:
                self._broker.on_exit(ended.exit_status)
        self._report_new_exit()

    def _report_new_exit(self) -> None:
        """Report each unexpected exit once; a failed start counts as one."""
        exits = self._agent.broker_exits()
        if exits and exits[-1] != self._logged_exit:
            self._logged_exit = exits[-1]
            self._agent.event("crash", f"the broker exited: {exits[-1].reason}")

    def _leave(self, leaving: ExitProcess) -> int:
        level = "stopped" if leaving.code == ExitCode.OK else "exit"
        self._agent.event(level, leaving.reason)
        self._end_broker()
        self._worker.drain(self._budget.share(UNREGISTER_SECONDS))
        self._journal.say(f"exit {int(leaving.code)}: {leaving.reason}", kind=level)
        return int(leaving.code)

    def _end_broker(self) -> None:
        """On exit, a broker that still runs was signalled already, or this process has lost control: kill it."""
        if self._broker.pid is None:
            return
        self._broker.kill()
        deadline = time.monotonic() + self._budget.share(KILLED_SECONDS)
        while self._broker.pid is not None and time.monotonic() < deadline:
            self._selector.select(STOPPING_TURN_SECONDS)
            self._wakeup.drain()
            self._broker.on_readable()
            self._collect()
