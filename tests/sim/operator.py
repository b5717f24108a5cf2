"""An operator with the command line: asks with the guards of the commands, and does what a held member says."""

from contextlib import suppress
from typing import TYPE_CHECKING

from rmqcluster.cluster.control import guards, plans
from rmqcluster.cluster.core.actions import StartOperation
from rmqcluster.cluster.core.model import BrokerPhase, StoreView
from rmqcluster.cluster.core.operations import KINDS, OperationKind, deadline_seconds, executor_of
from rmqcluster.errors import StoreUnavailable
from tests.support.memory_store import MemoryStore

if TYPE_CHECKING:
    from tests.sim.world import World

ATTENDS_SECONDS = 8.0


class Operator:
    def __init__(self, world: "World") -> None:
        self._world = world
        self._store = MemoryStore(world.state, "operator", "operator", world.policy)
        self.asked: dict[tuple[OperationKind, str], float] = {}
        self.operation_ids: set[str] = set()  # of its requests, which follow no advice
        self.helps = False  # types the one command that a held member names

    def ask(self, kind: OperationKind, subject: str = "", target: str | None = None) -> bool:
        """One command; False when its guard refuses, somebody is busy, or Redis does not answer."""
        try:
            view = self._store.snapshot()
            refusal = guards.busy(view) or self._guard(view, kind, subject, target)
            if refusal is not None:
                self._world.kernel.log("operator", f"{kind} {subject}: {refusal}")
                return False
            seconds = deadline_seconds(kind, self._world.policy)
            consent = KINDS[kind].destructive
            if kind is OperationKind.DRAIN:
                consent = plans.drain(view, subject).request.consent
            lost = frozenset(self._world.names) - {subject} if kind is OperationKind.RECOVER else None
            executor = executor_of(kind, subject)
            act = StartOperation(
                kind, subject, seconds, "operator", executor, consent=consent, target=target, lost=lost
            )
            done = self._store.apply(act)
        except StoreUnavailable:
            return False
        self._world.kernel.log("operator", f"{kind} {subject} -> {done}")
        if done:
            self.asked[kind, subject] = self._world.kernel.now
            self.operation_ids.add(self._world.state.operation.id)
        return done

    def pause(self, seconds: float) -> None:
        with suppress(StoreUnavailable):
            self._store.pause("the operator looks at something", seconds)

    def resume(self) -> None:
        with suppress(StoreUnavailable):
            self._store.resume()

    def attend(self) -> None:
        """After the last fault: maintenance ends, and what waits for an operator gets its command, where one helps."""
        self._world.kernel.after(ATTENDS_SECONDS, self.attend)
        if self._world.state.operation is not None:
            return
        for process in self._world.running():
            away = process.broker.drained or process.agent.memory.drained  # a drain of unknown end is announced
            if away and process.broker.phase is BrokerPhase.READY:
                self.ask(OperationKind.REVIVE, process.node)
                return
        for node in self._world.names if self.helps else ():
            there = self._world.processes.get(node)
            said = there.agent.snapshot if there is not None and not there.dead else None
            advice = self.reads(said.decision.held.do) if said is not None and said.decision.held else ""
            for command in (OperationKind.REPLACE, OperationKind.REJOIN):
                if f"rmqcluster {command} {node}" in advice and self.ask(command, node):
                    return

    def reads(self, advice: str) -> str:
        """A person goes by the words, so a test that garbles them has to translate here."""
        return advice

    def _guard(self, view: StoreView, kind: OperationKind, subject: str, target: str | None) -> str | None:
        if kind is OperationKind.FAILOVER:
            return guards.failover(view, target)
        if kind is OperationKind.REBALANCE:
            return guards.rebalance(view)
        if kind is OperationKind.ADOPT:
            return guards.adopt(view)
        if kind is OperationKind.RECOVER:
            return None  # asked at the worst moment: what the command line saw may have changed since
        by_kind = {
            OperationKind.DRAIN: guards.drain,
            OperationKind.REVIVE: guards.revive,
            OperationKind.FORGET: guards.forget,
            OperationKind.REPLACE: guards.replace,
            OperationKind.REJOIN: guards.rejoin,
            OperationKind.ACCEPT: guards.accept,
        }
        return by_kind[kind](view, subject)
