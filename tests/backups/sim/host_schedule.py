"""Adds the faults of several hosts that copy each other's local points."""

from collections.abc import Callable
from functools import partial

from tests.backups.sim import judge
from tests.backups.sim.host_judge import HostJudge, objects_of
from tests.backups.sim.place import Place
from tests.backups.sim.process import Process
from tests.backups.sim.schedule import LIMIT_BYTES, Schedule
from tests.backups.sim.world import EVERY_SECONDS, Outcome, World

_COPYING_STEPS = ("", "fetch", "fetch packs/0", "put packs", "put points", "delete", "link", "put aside", "tell")


class HostSchedule(Schedule):
    def __init__(self, world: World, trace: Callable[[str], None], hosts: tuple[str, ...]) -> None:
        super().__init__(world, trace, hosts)
        limits = dict.fromkeys(hosts, self.rng.choice((LIMIT_BYTES, judge.ROOMY_BYTES)))
        if self.rng.random() < 0.3:
            limits[self.rng.choice(hosts)] = LIMIT_BYTES // 2
        trace(f"limits: {limits}")
        world.join(**limits)
        self._network = world.network
        self._judge = HostJudge(world)
        world.after_step = self._judge.watch

    def run(self) -> None:
        super().run()
        self._lose_the_copies()

    def _lose_the_copies(self) -> None:
        """All standbys are destroyed while no point is made, so that no uncopied one shows it."""
        working = self._instance().host
        self.world.places[working].is_away = True
        for host in sorted(set(self._hosts) - {working}):
            self._destroy(host)
        self.world.run(5 * EVERY_SECONDS)
        self._judge.check_forgotten()

    def _actions(self) -> list[Callable[[], None]]:
        faults = [self.destroy_a_host, self.wipe_a_host, self.miss_a_host, self.block_a_port, self.fork]
        faults += [self.kill_a_copy, self.interrupt_a_copy, self.spoil_a_copy]
        return super()._actions() + self.rng.sample(faults, self.rng.randrange(2, 6))

    def _check(self) -> None:
        super()._check()
        self._judge.check_claim()
        self._judge.check_warned()

    def _check_restore(self, outcome: Outcome) -> None:
        self._judge.check_restore(outcome)

    def _heal(self) -> None:
        began = self.world.now
        super()._heal()
        self._judge.check_copied(began)
        self._judge.check_removals()
        if self.rng.random() < 0.5:  # The last restores then have to do without it.
            self._destroy(self.rng.choice(self._hosts))

    def _place(self) -> Place:
        return self.world.places[self.rng.choice(self._hosts)]

    def _standby(self) -> Process:
        working = self._instance()
        others = [each for each in self.world.instances if each is not working and not each.is_dead]
        return self.rng.choice(others or [working])

    def _while_unfinished(self) -> None:
        if self.rng.random() < 0.3:
            self._hand_over()
        super()._while_unfinished()

    def _at_any_moment(self, action: Callable[[], object]) -> None:
        """Do something now, or in the middle of a point or of its copy."""
        self.rng.choice((lambda now: now(), self._during_a_point, self._during_a_copy))(action)

    def _during_a_copy(self, action: Callable[[], object], standby: Process | None = None) -> None:
        standby, step = standby or self._standby(), self.rng.choice(_COPYING_STEPS)
        standby.at_step(step, action, self.rng.randrange(3 if step else 60))
        self.world.run(EVERY_SECONDS + 10)
        standby.interruptions.clear()

    def _meanwhile(self) -> None:
        for _ in range(self.rng.choice((1, 2, 5))):
            self.rng.choice((self.traffic, self.traffic, self.lose))()
            self.world.run(EVERY_SECONDS)
        self._check()

    def _destroy(self, host: str) -> None:
        if len(self._hosts) > 1 and host in self._hosts:
            self._trace(f"        {host} is destroyed")
            self._hosts = tuple(other for other in self._hosts if other != host)
            self._network.down.add(host)
            self.world.wipe(host)
            self.world.places[host].is_away = self.world.places[host].is_destroyed = True

    def destroy_a_host(self) -> None:
        self._at_any_moment(partial(self._destroy, self.rng.choice(self._hosts)))

    def wipe_a_host(self) -> None:
        host = self.rng.choice(self._hosts)
        self._trace(f"        {host} may be wiped")
        self._at_any_moment(partial(self.world.wipe, host))

    def miss_a_host(self) -> None:
        """A host is away for a while, and returns with its volume."""
        place = self._place()

        def leave() -> None:
            self._trace(f"        {place.name} is away")
            self.world.stop(place.name)
            self._network.down.add(place.name)
            place.is_away = True

        if len(self._hosts) > 1:
            self._at_any_moment(leave)
            self._meanwhile()
            if self.rng.random() < 0.3:
                self.undo()
            self._network.down.discard(place.name)
            place.is_away = False

    def block_a_port(self) -> None:
        self._at_any_moment(partial(self._network.blocked.update, self.rng.sample(self._hosts, 1)))
        self._meanwhile()
        self._network.blocked.clear()

    def fork(self) -> None:
        """Another host goes on without the latest points, which their host then has to set aside."""
        self._network.blocked.update(self._hosts)
        self._meanwhile()
        if self.rng.random() < 0.3:
            self.wipe_a_host()
        else:
            self._hand_over()
        self._start_missing()
        self._meanwhile()
        self._network.blocked.clear()
        self.rng.choice((self.kill_a_copy, self.interrupt_a_copy, self.traffic))()
        if self.rng.random() < 0.4:  # The host that has set points aside works again.
            self.world.run(EVERY_SECONDS)
            self._hand_over()
            self._meanwhile()

    def _hand_over(self) -> None:
        self.world.stop(self._instance().host)
        self.world.run(2 * EVERY_SECONDS)
        self._start_missing()

    def spoil_a_copy(self) -> None:
        """Harm one host's copy of the last point before a loss, and undo that loss."""
        world, place = self.world, self._place()
        self.lose()
        world.run(EVERY_SECONDS)
        saved = world.ledger.losses and judge.saved_before(world, world.ledger.losses[-1])
        if names := [name for name in (saved and objects_of(saved)) or () if place.share.get(name)]:
            name, harm = self.rng.choice(names), self.rng.choice(("change", "change", "cut", "delete"))
            self._trace(f"        {harm} {name} in {place.name}")
            place.harm(name, harm, world.ledger.next())
            self.undo()

    def kill_a_copy(self) -> None:
        standby = self._standby()
        self.traffic()
        self._during_a_copy(standby.kill, standby)

    def interrupt_a_copy(self) -> None:
        """A restore runs in the middle of a copy, or the source goes on for so long that points expire."""
        self.traffic()
        self._during_a_copy(self.rng.choice((self.undo, self._meanwhile)))
