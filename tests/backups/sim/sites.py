"""Two sites at one destination: their operators' commands, any faults between two steps, and a judge of SB1 to SB6.

The judge knows only what applications were told: which messages were confirmed, and which they have consumed.
"""

import inspect
import math
import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from types import SimpleNamespace

import click
import pytest

from rmqcluster.backups.restoring import restoring
from rmqcluster.backups.sites import keeper, promoting, remainders, stepping_down
from rmqcluster.base.retry import Retry
from rmqcluster.cli import questions
from rmqcluster.cli.maintain import new_standby, sites
from rmqcluster.cluster.core.points import REQUEST_PARAMETER
from tests.backups.sim.cluster import Cluster
from tests.backups.sim.ledger import require
from tests.backups.sim.process import Process
from tests.backups.sim.world import SHARE, Outcome, World

QUEUES = ("orders", "mail")
CALM_SECONDS = 70  # Within these, a replaced site that reaches the destination has closed.
_DEFAULTS = {
    "promote": {"waits": False, "name": None, "skip_refused": False, "partial": False},
    "hand_over": {},
    "standby": {"address": None, "key_file": None, "hosts": None, "discard": False, "forget": False, "name": None},
}


class TwoSites(World):
    """The cluster "shop" serves, and "spare" is its standby."""

    def __init__(self, seed: int = 0) -> None:
        super().__init__(seed)
        self.place = self.places[SHARE]
        self.spare = self.new_cluster("spare")
        self.shop.site, self.spare.site = {}, {"role": "standby", "serial": 1}
        self.clusters = (self.shop, self.spare)
        self.confirmed: set[bytes] = set()
        self.consumed: Counter[bytes] = Counter()
        self.is_told = False  # A command has said that both may serve.
        self.while_waiting: Callable[[], object] = lambda: None
        self.after_step = lambda _: self.judge()

    @contextmanager
    def patched(self) -> Iterator["TwoSites"]:
        def sleep(seconds: float) -> None:
            process = self._running[-1]
            self.run(4 * seconds)
            self.while_waiting()
            process.step("wait")

        def refuse_prompt(*_: object, **__: object) -> None:
            raise click.Abort

        names = random.Random(1)
        with super().patched(), pytest.MonkeyPatch.context() as patch:
            for module in (promoting, stepping_down):
                patch.setattr(module, "Retry", partial(Retry, sleep=sleep, monotonic=lambda: self.now))
            for module in (promoting, stepping_down, remainders, restoring):
                patch.setattr(module, "secrets", SimpleNamespace(token_hex=lambda size: names.randbytes(size).hex()))
            patch.setattr(sites, "time", SimpleNamespace(monotonic=lambda: self.now, sleep=sleep))
            patch.setattr(sites, "open_storage", lambda *_: self._running[-1].connection(self.place))
            patch.setattr(sites, "ended_in_order", nullcontext)
            patch.setattr(sites, "waiting_for", lambda _, say: nullcontext(say))
            patch.setattr(questions, "prompt", refuse_prompt)
            patch.setattr(new_standby, "hold_back_applications", lambda *_, **__: 0)
            patch.setattr(keeper, "log", SimpleNamespace(info=lambda *_: None))
            for cluster in self.clusters:
                self.start(cluster.name, cluster)
            yield self

    def note_write(self, *_: object) -> None:
        self.judge()

    def run(self, seconds: float) -> None:
        for instance in self.instances:
            if (token := instance.cluster.parameters.pop(REQUEST_PARAMETER, None)) is not None:
                instance.cluster.point_request, instance.due = token, min(instance.due, self.now)
        super().run(seconds)

    def other(self, cluster: Cluster) -> Cluster:
        return self.spare if cluster is self.shop else self.shop

    def serving(self) -> list[Cluster]:
        return [cluster for cluster in self.clusters if cluster.admits_applications]

    def judge(self) -> None:
        require(self.is_told or len(self.serving()) < 2, "SB5", "both sites serve, and nobody was told")

    def work(self, published: int, consumed: int = 0) -> None:
        """Let applications use each site that admits them."""
        for cluster in self.serving():
            name = self.rng.choice(QUEUES)
            cluster.publish(name, published)
            self.confirmed |= {entry.record for entry in cluster.queues[name].ready}
            self.consumed.update(cluster.consume(name, consumed))

    def waiting(self, cluster: Cluster) -> dict[str, list[bytes]]:
        return {name: [entry.record for entry in queue.ready] for name, queue in cluster.queues.items() if queue.ready}

    def missing(self, cluster: Cluster) -> set[bytes]:
        return self.confirmed.difference(self.consumed, *self.waiting(cluster).values())

    def cut_power(self, cluster: Cluster) -> None:
        cluster.is_reachable = False
        self.stop(cluster.name)

    def power_on(self, cluster: Cluster) -> None:
        if not cluster.is_reachable:
            cluster.is_reachable = True
            cluster.asking_until = self.true_seconds() + 60 if cluster.site.get("asks") else -math.inf
        if not any(each.cluster is cluster and not each.is_dead for each in self.instances):
            self.start(cluster.name, cluster)

    def type(self, command: str, on: Cluster | Process, **options: object) -> Outcome:
        process = on if isinstance(on, Process) else self.command(on)
        function = inspect.getclosurevars(inspect.unwrap(getattr(sites, command).callback)).nonlocals["function"]
        say = sites.say

        def tell(text: str, **more: object) -> None:
            self.is_told |= "BOTH serve" in text
            say(text, **more)

        def call(deployment: object) -> int:
            try:
                return function(deployment, only_plan=False, yes=True, **_DEFAULTS[command] | options)
            except click.Abort:
                return 1

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(sites, "say", tell)
            return self._call(process, call)

    def hand_over(self, on: Cluster | Process, taker: Process | None = None) -> Outcome:
        """The standby's operator is waiting, and so promotes it as soon as the destination is released."""
        process = on if isinstance(on, Process) else self.command(on)
        takers = [taker or self.command(self.other(process.cluster))]
        terms = sum("term-" in name for name in self.place.share)

        def promote() -> None:
            is_released = sum("term-" in name for name in self.place.share) > terms
            if takers and is_released and not process.is_dead and process.cluster.role == "leaving":
                self.type("promote", takers.pop(), waits=True)

        self.while_waiting = promote
        try:
            return self.type("hand_over", process)
        finally:
            self.while_waiting = lambda: None


class SiteSchedule:
    def __init__(self, world: TwoSites, trace: Callable[[str], None]) -> None:
        self._world = world
        self._rng = world.rng
        self._trace = trace
        self._is_planned = world.rng.random() < 0.4  # Nobody promotes a site without a hand-over.

    def run(self) -> None:
        world = self._world
        world.work(25)
        world.run(130)
        events = [self._work, self._work, self._hand_over, self._hand_over, self._fault, self._repair, self._calm]
        events += [self._follow_advice, *([] if self._is_planned else [self._promote, self._lose_site])]
        for _ in range(self._rng.randint(4, 14)):
            event = self._rng.choice(events)
            event()
            world.run(self._rng.choice((0, 1, 12)))
            self._say(event.__name__)
        self._settle()

    def _say(self, text: str) -> None:
        roles = [cluster.role + ("" if cluster.is_reachable else " (off)") for cluster in self._world.clusters]
        self._trace(f"{self._world.now:7.1f} {roles} {text}")

    def _work(self) -> None:
        self._world.work(self._rng.randint(1, 25), self._rng.randint(0, 15))

    def _fault(self) -> None:
        world, cluster = self._world, self._rng.choice(self._world.clusters)
        service = next((each for each in world.instances if each.cluster is cluster), None)
        faults = {
            "the destination is away": partial(setattr, world.place, "is_away", True),
            "an answer is lost": partial(setattr, world.place, "loses_answers", 1),
            f"{cluster.name} loses power": partial(world.cut_power, cluster),
            f"the service of {cluster.name} is killed": partial(world.stop, cluster.name),
            f"the service of {cluster.name} will be killed": lambda: service and self._interrupt(service, service.kill),
            f"the service of {cluster.name} will freeze": lambda: service and self._interrupt(service, self._meanwhile),
        }
        name = self._rng.choice(sorted(faults))
        self._say(name)
        faults[name]()

    def _meanwhile(self) -> None:
        self._work()
        self._world.run(self._rng.choice((1, 15)))
        self._rng.choice((self._work, self._follow_advice, self._take_back))()

    def _interrupt(self, process: Process, action: Callable[[], object]) -> None:
        process.at_step("", action, int(2 ** self._rng.uniform(0, 7.5)))

    def _command(self, cluster: Cluster) -> Process:
        process = self._world.command(cluster)
        process.interruptions.append(lambda _: self._world.judge())
        if self._rng.random() < 0.6:
            self._interrupt(process, self._rng.choice((process.kill, process.kill, self._fault, self._meanwhile)))
        return process

    def _typed(self, command: str, process: Process, **options: object) -> None:
        outcome = self._world.type(command, process, **options)
        self._say(f"{command} on {process.cluster.name}: {outcome.code}, {outcome.said[-200:]!r}")

    def _hand_over(self) -> None:
        world = self._world
        for cluster in world.serving()[:1]:
            self._work()
            outcome = world.hand_over(self._command(cluster), self._command(world.other(cluster)))
            self._say(f"hand-over on {cluster.name}: {outcome.code}, {outcome.said[-200:]!r}")

    def _promote(self) -> None:
        cluster = self._rng.choice(self._world.clusters)
        name = self._world.other(cluster).name if self._rng.random() < 0.5 else None
        self._typed("promote", self._command(cluster), name=name)

    def _take_back(self) -> None:
        for cluster in self._world.clusters:
            if cluster.role == "leaving":
                self._typed("promote", self._world.command(cluster))

    def _lose_site(self) -> None:
        world = self._world
        for cluster in world.serving()[:1]:
            self._work()
            world.cut_power(cluster)
            self._typed("promote", self._command(world.other(cluster)))

    def _follow_advice(self) -> None:
        """Type again what was interrupted, or what the status says."""
        advice = {"promoting": "promote", "replaced": "standby"}
        for cluster in self._world.clusters:
            if cluster.role in advice:
                self._typed(advice[cluster.role], self._command(cluster))

    def _repair(self) -> None:
        world = self._world
        world.place.is_away, world.place.loses_answers = False, 0
        for cluster in world.clusters:
            world.power_on(cluster)

    def _calm(self) -> None:
        world = self._world
        for instance in world.instances:
            instance.interruptions.clear()
        self._repair()
        world.run(CALM_SECONDS)
        require(len(world.serving()) < 2, "SB4", "both sites go on serving")
        world.is_told = False

    def _settle(self) -> None:
        """End all faults, and do as the status says. One site then has every message, and the other is its standby."""
        world = self._world
        for _ in range(4):
            self._calm()
            if sorted(cluster.role for cluster in world.clusters) == ["serving", "standby"]:
                break
            order = ("serving", "promoting", "leaving", "returning", "replaced", "standby", "emptying")
            first, second = sorted(world.clusters, key=lambda cluster: order.index(cluster.role))
            self._typed("promote", world.command(first), name=second.name)
            world.run(15)
            if second.role in ("replaced", "promoting"):
                self._typed("standby", world.command(second))
        roles = sorted(cluster.role for cluster in world.clusters)
        require(roles == ["serving", "standby"], "SB5", f"the sites stay {roles}")
        (serving,) = world.serving()
        require(not world.missing(serving), "SB6", f"{len(world.missing(serving))} confirmed messages are gone")
        require(not world.waiting(world.other(serving)), "SB1", "the standby has messages")


def run_sites(seed: int, trace: Callable[[str], None] = lambda _: None) -> None:
    """Raises Violation."""
    with TwoSites(seed).patched() as world:
        SiteSchedule(world, trace).run()
