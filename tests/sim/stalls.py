"""Short stalls, after which everything goes on: no link between brokers is dropped, and nothing has died."""

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from tests.sim.faults import BACK_OFF, Fault
from tests.sim.kernel import Violation

if TYPE_CHECKING:
    from tests.sim.process import SimProcess
    from tests.sim.world import World

UNANSWERED_SECONDS = 10.0  # after which a broker no longer lists a peer as running, although their link is up


class Stalls:
    """Causes the stalls of one world, and checks that they cost only the wait."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._began_at: float | None = None  # of the last one
        self._unanswered: frozenset[str] = frozenset()

    def strike(self, fault: Fault, node: str) -> None:
        world = self._world
        self._began_at = world.kernel.now
        if fault.kind == "stall_member":
            world.processes[node].stop_for(fault.seconds, broker_too=True)
        elif fault.kind == "stall_broker":
            world.processes[node].broker.pause(world.kernel.now + fault.seconds)
        elif fault.kind == "stall_all":
            for process in world.running():
                process.stop_for(fault.seconds, broker_too=True)
        elif fault.kind == "stall_disk":
            world.stall(node, fault.seconds)
        elif fault.kind == "stall_link":
            world.links.strike(replace(fault, kind="short_cut"))
            self._delay_answers(frozenset({node}), BACK_OFF * fault.seconds)
        else:
            assert fault.kind == "stall_network", fault.kind
            for place in range(len(world.names)):
                world.links.strike(replace(fault, kind="short_cut", node=place))
            self._delay_answers(frozenset(world.names), BACK_OFF * fault.seconds)
            self._between(0.0, BACK_OFF * fault.seconds, self._cut_from_redis)

    def hides(self, peer: str, asked_by: str) -> bool:
        """Does the broker `asked_by` miss `peer` only because its answer is late?"""
        return peer != asked_by and not self._unanswered.isdisjoint((peer, asked_by))

    def forbid(self, process: "SimProcess", act: str) -> None:
        """Raise a violation if there was a stall: its schedule has nothing that would justify `act`."""
        if self._began_at is None:
            return
        seconds = self._world.kernel.now - self._began_at
        promise = "N2" if seconds < self._world.policy.grace_seconds else "N1"
        raise Violation(promise, f"{process.instance} {act} {seconds:.1f} s after a short stall began")

    def _delay_answers(self, nodes: frozenset[str], seconds: float) -> None:
        def hide(is_on: bool) -> None:
            self._unanswered = nodes if is_on else frozenset()
            self._world.changed()

        if seconds > UNANSWERED_SECONDS:
            self._between(UNANSWERED_SECONDS, seconds, hide)

    def _cut_from_redis(self, is_on: bool) -> None:
        for process in self._world.running():
            process.cut_from_redis = is_on

    def _between(self, begin_seconds: float, end_seconds: float, switch: Callable[[bool], None]) -> None:
        self._world.kernel.after(begin_seconds, lambda: switch(True))
        self._world.kernel.after(end_seconds, lambda: switch(False))
