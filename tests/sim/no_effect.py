"""A fault in which one kind of action reports success and changes nothing, on all members, and its judge.

The call that would have had the effect is *swallowed*. The judge demands that it is repeated only a few times, that
the status and the history name it, and that a wiped member heals meanwhile unless it needs that very call. Without the
fault, no rule may ever pause for this reason.
"""

import random
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rmqcluster.cluster.core import actions
from rmqcluster.cluster.core.model import Policy
from rmqcluster.cluster.core.records import Snapshot
from rmqcluster.supervisor.api.document import status_of
from tests.sim import judge
from tests.sim.faults import FORMED_SECONDS, Fault, Options
from tests.sim.kernel import Violation
from tests.sim.status_checks import SETTINGS

if TYPE_CHECKING:
    from rmqcluster.supervisor.agent.act import Parts
    from tests.sim.process import SimProcess
    from tests.sim.world import World

NO_EFFECT_SEEDS = range(5_650_021, 2**62, 50)  # No earlier seed has this fault, so those keep their schedules.
NAMED = "had no effect"
REPEATS_MAX = 20  # of one supervisor within `REPEATS_SECONDS`; each new cause gets a few
REPEATS_SECONDS = 120.0
UNNAMED_MAX = 9
HEALING_SECONDS = 200.0  # from the last other fault to the end of this one
PAUSE_SECONDS_MAX = 300.0

STAMP = "stamp"  # Provisioning works, but its stamp cannot be read back.
# The actions on the disk and the process: the port and the method that have their effect.
LOCAL_CALLS = {
    "WriteMarker": ("volume", "write_marker"),
    "GiveUpDisks": ("volume", "write_marker"),
    "RaiseEpoch": ("volume", "raise_epoch"),
    "RaiseGeneration": ("volume", "raise_generation"),
    "AcceptFiles": ("volume", "forget_progress"),
    "ArchiveData": ("volume", "set_aside"),
    "StartBroker": ("broker", "start"),
    "StopBroker": ("broker", "terminate"),
    "KillBroker": ("broker", "kill"),
    "AbortBroker": ("broker", "abort"),
}
# What the seeds draw, with the faults that call for it. Without any, it is swallowed from the first start on.
# A name is that of an action, or of a method of the port `Commands`.
PROVOCATIONS: dict[str, tuple[str, ...]] = {
    STAMP: (),
    "provision": ("redis_flushed",),
    "join": (),
    "grow": (),
    "forget": (),
    "rebalance": ("kill",),
    "ClaimFounding": (),
    "OfferFounder": (),
    "CommitFounding": (),
    "WriteMarker": (),
    "RaiseEpoch": ("redis_flushed",),
    "StartBroker": ("kill_broker",),
    "TakeOwnership": ("kill",),
    "TakeLease": ("redis_flushed",),
    "RestoreRecord": ("redis_flushed",),
    "SetMaster": ("redis_flushed",),
    "RemoveMember": ("kill",),
    "Leave": ("kill_broker", "stop"),
    "StartOperation": ("kill",),
    "EndOperation": ("op_rebalance",),
    "ReleaseGrowth": (),
}
NOT_NEEDED_TO_HEAL = (STAMP, "provision", "rebalance", "RemoveMember", "Leave")
OF_A_FOUNDING = (STAMP, "join", "ClaimFounding", "OfferFounder", "CommitFounding", "WriteMarker")


class NoEffect:
    def __init__(self, world: "World") -> None:
        self._world = world
        self._call = world.options.without_effect
        self.is_on = False
        self.swallowed: dict[str, list[float]] = {}  # when, by instance
        self.named: set[str] = set()  # the instances that both the status and the history have named

    # ---- the fault ----
    def strike(self, fault: Fault) -> None:
        self.is_on = True
        if self._call == "provision" and (cluster := judge.serving_cluster(self._world)) and cluster.stamp:
            cluster.stamp = "as configured earlier"
        self._world.kernel.after(fault.seconds, self._end)

    def _end(self) -> None:
        if self.is_on and self._call in NOT_NEEDED_TO_HEAL and (problem := self._unrepaired()):
            raise Violation("L2", f"{self._call} without effect starves a repair: {problem}")
        self.is_on = False

    def attach(self, process: "SimProcess", parts: "Parts", api: Any) -> None:
        """Put the fault between a new supervisor and its ports."""
        call = self._call
        if call == STAMP:
            read, provision = api.provisioned, parts.commands.provision
            api.provisioned = lambda: replace(read(), stamp="") if self.is_on else read()

            def provision_unreadably(cluster_id: str) -> None:
                provision(cluster_id)
                self._swallows(process)

            parts.commands.provision = provision_unreadably
        elif call in LOCAL_CALLS:
            self._attach_local(process, parts)
        elif hasattr(actions, call):
            self._swallow(process, parts.store, "apply", True, lambda action: type(action).__name__ == call)
        elif call:
            self._swallow(process, parts.commands, call, None, lambda *_: True)

    def _attach_local(self, process: "SimProcess", parts: "Parts") -> None:
        """Swallow a call only while its action is decided, since the loop also writes to the disk by itself."""

        def is_decided(*_: object) -> bool:
            snapshot = process.agent.snapshot
            decisions = (snapshot.decision, snapshot.monitor) if snapshot is not None else ()
            is_acting = snapshot is not None and snapshot.tick_at == process.clock.monotonic()
            return is_acting and any(type(act).__name__ == self._call for d in decisions if d for act in d.actions)

        port, method = LOCAL_CALLS[self._call]
        self._swallow(process, getattr(parts, port), method, Path("kept"), is_decided)

    def _swallow(
        self, process: "SimProcess", port: object, method: str, answer: object, applies: Callable[..., bool]
    ) -> None:
        real = getattr(port, method)
        setattr(port, method, lambda *args: answer if applies(*args) and self._swallows(process) else real(*args))

    def _swallows(self, process: "SimProcess") -> bool:
        if self.is_on:
            self._world.kernel.log(process.instance, f"{self._call} is swallowed")
            self._judge_repeat(process)
        return self.is_on

    # ---- the judge ----
    @property
    def back_off_seconds(self) -> float:
        """For how long after the fault a rule may still pause."""
        return PAUSE_SECONDS_MAX if self.swallowed else 0.0

    def _judge_repeat(self, process: "SimProcess") -> None:
        now = self._world.kernel.now
        times = self.swallowed.setdefault(process.instance, [])
        times.append(now)
        if sum(at > now - REPEATS_SECONDS for at in times) > REPEATS_MAX:
            seconds = now - times[-REPEATS_MAX - 1]
            raise Violation("L2", f"{process.instance} repeats {self._call} {REPEATS_MAX} times in {seconds:.0f} s")
        if len(times) > UNNAMED_MAX and process.instance not in self.named:
            raise Violation("L6", f"{process.instance} repeats {self._call} without effect, and nothing says so")

    def decided(self, process: "SimProcess", snapshot: Snapshot) -> None:
        if not self.swallowed:
            if snapshot.said.ineffective or any(d and d.paused for d in (snapshot.decision, snapshot.monitor)):
                rules = sorted(snapshot.observation.streaks)
                raise Violation("L2", f"{process.instance} holds back one of the rules {rules}, which all work")
        elif process.instance in self.swallowed and process.instance not in self.named and snapshot.said.ineffective:
            status = status_of(snapshot, process.clock.monotonic(), SETTINGS)
            is_shown = any(NAMED in reason and process.node in reason for reason in status.reasons)
            events = self._world.state.events
            if is_shown and status.to_do[0] and any(e.actor == process.node and NAMED in e.text for e in events):
                self.named.add(process.instance)

    def lingering(self) -> str:
        """Who still reports an action without effect; empty if nobody does."""
        snapshots = [process.agent.snapshot for process in self._world.running()]
        return "; ".join(f"{s.said.node}: {s.said.ineffective}" for s in snapshots if s and s.said.ineffective)

    def _unrepaired(self) -> str:
        cluster = judge.serving_cluster(self._world)
        if cluster is None:
            return "there is no cluster"
        if unsound := set(self._world.names) - judge.sound_members(self._world, cluster):
            return f"{sorted(unsound)} are no members"
        replicas = self._world.policy.replicas
        return "; ".join(f"{q.name} lacks a replica" for q in cluster.queues.values() if len(q.voters) < replicas)


def no_effect_options(call: str, r: random.Random, seconds: float = 0.0) -> Options:
    """`call` is swallowed, faults call for it, and a member is wiped. It lasts `seconds` longer than healing takes."""
    size = r.choice((3, 3, 3, 5))
    begins_at = 0.0 if call in OF_A_FOUNDING else FORMED_SECONDS
    at = FORMED_SECONDS + r.uniform(1.0, 10.0)
    faults = []
    for kind in PROVOCATIONS.get(call, ()):
        faults.append(Fault(at, kind, r.randrange(size), 2.0 if call == "TakeOwnership" else 60.0, 1, False))
        at += r.uniform(90.0, 120.0)
    faults.append(Fault(at, "kill_wiped", r.randrange(size), r.uniform(1.0, 20.0), 1, False))
    ends_at = at + HEALING_SECONDS + seconds
    return Options(
        size=size,
        start_at=(0.0,) * size,
        heartbeat_seconds=r.choice((5.0, 5.0, Policy().heartbeat_seconds)),
        by_command=call == "join",
        version=r.choice(("3.10.8", "4.3.6")),
        safety_seconds=ends_at + 1.0,
        commands_fail=False,
        faults=(Fault(begins_at, "no_effect", 0, ends_at - begins_at, 1, False), *faults),
        without_effect=call,
    )


def draw_no_effect(seed: int) -> Options:
    """The seeds take the calls in turn."""
    r = random.Random(f"no effect {seed}")
    call = list(PROVOCATIONS)[NO_EFFECT_SEEDS.index(seed) % len(PROVOCATIONS)]
    return no_effect_options(call, r, r.choice((0.0, 0.0, r.uniform(0.0, 600.0))))
