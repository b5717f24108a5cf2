"""Draws one seed's traffic, mistakes, faults and restores, and has them judged."""

from collections.abc import Callable
from functools import partial

from rmqcluster.backups.storing.points import objects
from rmqcluster.cluster.core.risks import RiskKind
from tests.backups.sim import judge
from tests.backups.sim.cluster import Cluster
from tests.backups.sim.ledger import require
from tests.backups.sim.place import Place
from tests.backups.sim.process import Process
from tests.backups.sim.world import EVERY_SECONDS, KEPT_POINTS, SHARE, Outcome, World, utc

QUEUES = ("orders", "mails")
ACTIONS = 22
LIMIT_BYTES = 60_000  # a backlog of about 180 messages
SHOVEL = {"vhost": "/", "component": "shovel", "name": "partner", "value": {"src-uri": "amqp://partner.invalid"}}
_SKEWS = (0, 0, 7.3, 127.4, -131.7, 90_000.5, -40_000.9)
_STEPS = ("", "", "list one", "mark", "put packs", "put points", "delete", "read parameters", "swap", "evaluate")


class Schedule:
    """A seed uses only some kinds of faults, so that the rest of its checks stay strict."""

    def __init__(self, world: World, trace: Callable[[str], None], hosts: tuple[str, ...]) -> None:
        self.world = world
        self.rng = world.rng
        self.shop = world.shop
        self.copy: Cluster | None = None
        self._trace = trace
        self._hosts = hosts

    def run(self) -> None:
        world, rng = self.world, self.rng
        self.shop.places_losses = rng.random() > 0.1
        self.shop.lag_seconds = rng.choice((0, 0, 0, 2))
        self.shop.rows["parameters"] = [SHOVEL]
        for name in QUEUES:
            self.shop.publish(name, rng.randrange(30))
        if rng.random() < 0.4:
            self.set_a_clock()
        self._start_missing()
        world.run(1)
        actions = self._actions()
        for _ in range(ACTIONS):
            action = rng.choice(actions)
            self._trace(f"{world.now:7.1f} {action.__name__}")
            action()
            world.run(rng.choice((0, 3, 25, EVERY_SECONDS)))
            self._start_missing()
            self._trace(f"        {self._state()}")
            self._check()
        self._heal()
        judge.check_listed_points(world)
        for name in QUEUES:
            self.undo(name)

    def _actions(self) -> list[Callable[[], None]]:
        faults = [self.set_a_clock, self.kill_the_service, self.freeze_the_service, self.fail_the_destination]
        faults += [self.damage, self.fail_the_brokers, self.flood, self.stop_the_service, self.purge_by_command]
        faults += [] if self.world.limit_bytes else [self.unmount, self.restore_elsewhere]
        actions = [self.traffic] * 4 + [self.lose, self.lose_during_a_point, self.undo, self.undo, self.wait]
        return actions + self.rng.sample(faults, self.rng.randrange(1, 5))

    def _check(self) -> None:
        judge.check_status(self.world)
        judge.check_kept(self.world)

    def _check_restore(self, outcome: Outcome) -> None:
        """Judge what only several hosts add to a restore."""

    def _state(self) -> str:
        queues = {name: len(queue.ready) + len(queue.held) for name, queue in self.shop.queues.items()}
        held = {
            host: [
                f"{point.place.name[-1]}{point.number}{'*' * bool(folder)}"  # A star marks one that was set aside.
                for point in place.ever_held
                for folder in place.folders(point)
            ]
            for host, place in self.world.places.items()
        }
        return f"{queues} " + "; ".join(f"{host}: {' '.join(points)}" for host, points in held.items() if points)

    def _start_missing(self) -> None:
        wanted = [(host, self.shop) for host in self._hosts] + ([("c", self.copy)] if self.copy else [])
        for host, cluster in wanted:
            is_down = host in self.world.network.down
            if not is_down and not any(each.host == host and not each.is_dead for each in self.world.instances):
                self.world.start(host, cluster)

    def _heal(self) -> None:
        for instance in self.world.instances:
            instance.interruptions.clear()
        for place in self.world.places.values():
            place.loses_answers = 0
        began = self.world.now
        self.world.run(3 * EVERY_SECONDS)
        judge.check_alive(self.world, began)
        judge.check_kept(self.world)

    def _instance(self) -> Process:
        """Return the instance that works, if any does."""
        self._start_missing()
        own = [each for each in self.world.instances if each.cluster is self.shop and not each.is_dead]
        return next((each for each in own if f'"host":"{each.host}"' in self.shop.points_record), own[0])

    def _place(self) -> Place:
        return self.world.places[self._instance().host if self.world.limit_bytes else SHARE]

    def _during_a_point(
        self, action: Callable[[], object], instance: Process | None = None, step: str | None = None
    ) -> None:
        instance = instance or self._instance()
        if step is None:
            step = self.rng.choice(_STEPS)
            instance.at_step(step, action, self.rng.randrange(3 if step else 45))
        else:
            instance.at_step(step, action)
        self.world.run(EVERY_SECONDS)
        instance.interruptions.clear()

    def wait(self) -> None:
        self.world.run(self.rng.randrange(1, 6) * EVERY_SECONDS)

    def traffic(self) -> None:
        rng = self.rng
        for name in QUEUES:
            taken = self.shop.consume(name, rng.choice((0, 0, 5, 1000)), keeps=rng.choice((0, 0, 2)))
            if name == "orders" and rng.random() < 0.2:
                self.shop.enqueue("mails", taken[:20])
            self.shop.publish(name, rng.choice((0, 3, 25)))

    def flood(self) -> None:
        self.shop.publish(self.rng.choice(QUEUES), self.rng.choice((110, 220)))

    def lose(self) -> None:
        name = self.rng.choice(QUEUES)
        self.rng.choice((self.shop.purge, self.shop.purge, self.shop.delete))(name)
        self._trace(f"        a loss of {name}")
        if self.rng.random() < 0.4:
            self.shop.publish(name, self.rng.choice((1, 30)))

    def purge_by_command(self) -> None:
        """Our own purge asks for a point. Anything else may be going on: an earlier point, a fault or a death."""
        world, rng, name = self.world, self.rng, self.rng.choice(QUEUES)
        instance, queue = self._instance(), self.shop.declare(name)

        def purge() -> None:
            self.shop.publish(name, rng.choice((3, 25)))
            began = world.ledger.next()
            answer = world.protect(name)
            self._trace(f"        a purge of {name}: {answer}")
            judge.check_protected(world, name, answer, began)
            queue.has_leader = True
            self.shop.purge(name)

        match rng.randrange(5):
            case 0:
                self._during_a_point(purge, instance)
                return
            case 1:
                instance.at_step("", instance.kill, rng.randrange(45))
            case 2:
                queue.has_leader = False
        purge()
        instance.interruptions.clear()

    def lose_during_a_point(self) -> None:
        self._during_a_point(self.rng.choice((self.lose, self.lose, self.traffic)))

    def undo(self, name: str | None = None) -> None:
        """Restore a queue. The command may be killed, or run while the service makes points, or the other way round."""
        world, rng = self.world, self.rng
        lost = [loss.queue for loss in world.ledger.losses[-1:]]
        name = name or rng.choice([*lost, *lost, *QUEUES])
        world.run(self.shop.lag_seconds)
        runs: list[Outcome] = []
        # The oldest of the last points is about to expire.
        ageing = [point for point in world.ledger.points if point.cluster == "shop"][-KEPT_POINTS - 1 :][:1]
        at = utc(ageing[0].stamp) if ageing and rng.random() < 0.25 else None

        def attempt(*, is_disturbed: bool) -> None:
            command, began = world.command(), world.ledger.next()
            if is_disturbed and rng.random() < 0.6:
                step = rng.choice(("write", "advance", "declare", "get packs"))
                command.at_step(step, partial(world.run, rng.choice((1, 5)) * EVERY_SECONDS), rng.randrange(3))
            if is_disturbed:
                step = rng.choice(("write", "advance", "advance", ""))
                command.at_step(step, command.kill, rng.randrange(3 if step else 40))
            runs.append(world.restore(command, queues=(name,), at=at, add=True))
            self._trace(f"        restore {name}: {runs[-1].code}\n{runs[-1].said}")
            self._check_restore(runs[-1])
            if at is None:
                judge.check_choice(world, self.shop, name, runs[-1], began, is_repeated=len(runs) > 1)

        if rng.random() < 0.25:
            planned = world.restore(queues=(name,), at=at, plan=True)
            attempt(is_disturbed=False)
            judge.check_plan(planned, runs[-1])
        elif rng.random() < 0.3:
            self._during_a_point(partial(attempt, is_disturbed=True), step="delete points" if at else None)
        else:
            attempt(is_disturbed=True)
        if runs and runs[-1].code is None and "done:" not in runs[-1].said and self._is_unfinished(name):
            self._while_unfinished()
            attempt(is_disturbed=False)
        if runs and runs[-1].code is not None:
            judge.check_completed(world, runs, [name])
        if runs and runs[-1].code != 0:
            world.restore(abandon=True)

    def _while_unfinished(self) -> None:
        self.world.run(self.rng.choice((0, 2, 5)) * EVERY_SECONDS)

    def _is_unfinished(self, name: str) -> bool:
        return name in self.shop.queues and self.shop.queues[name].progress is not None

    def set_a_clock(self) -> None:
        host = self.rng.choice((*self._hosts, "brokers"))
        if host == "brokers":
            self.shop.skew_seconds = self.rng.choice(_SKEWS[:5])
        else:
            self.world.skews[host] = self.rng.choice(_SKEWS)

    def kill_the_service(self) -> None:
        instance = self._instance()
        self._during_a_point(instance.kill, instance)

    def stop_the_service(self) -> None:
        for instance in self.world.instances:
            instance.kill()
        self.world.run(self.rng.choice((2, 7)) * EVERY_SECONDS)
        judge.check_status(self.world)

    def freeze_the_service(self) -> None:
        """Another instance takes over in the middle of a point, and then the first goes on."""

        def freeze() -> None:
            rival = self.world.start(self.rng.choice(self._hosts))
            self.traffic()
            self.world.run(self.rng.choice((1, 5)) * EVERY_SECONDS)
            rival.kill()

        self._during_a_point(freeze)

    def fail_the_destination(self) -> None:
        place = self._place()
        place.was_full = True
        changes = {"is_away": True, "capacity_bytes": place.size() + self.rng.randrange(6000), "loses_answers": 2}
        self._during_a_point(partial(setattr, place, *self.rng.choice(list(changes.items()))))
        self.rng.choice((self.traffic, self.lose))()
        self.world.run(self.rng.choice((1, 6)) * EVERY_SECONDS)
        judge.check_status(self.world)
        place.is_away, place.capacity_bytes, place.loses_answers = False, None, 0

    def unmount(self) -> None:
        if self.copy is not None:  # It would have hosts and mount points of its own.
            return
        place = self._place()
        self._during_a_point(partial(setattr, place, "is_mounted", False))
        self.world.run(6 * EVERY_SECONDS)
        judge.check_status(self.world)
        place.is_mounted = True

    def damage(self) -> None:
        """Delete an object, cut it short or change a byte."""
        place, world = self._place(), self.world
        names = sorted(name for name in place.share if objects.is_ours(name))
        if not names:
            return
        name, harm = self.rng.choice(names), self.rng.choice(("delete", "delete", "cut", "change"))
        is_watched = any(point.seconds > world.now - EVERY_SECONDS for point in world.ledger.points[-1:])
        place.harm(name, harm, world.ledger.next())
        self._trace(f"        {harm} {name}")
        judge.check_listed_points(world)
        if is_watched and self._hosts == ("a",) and not self.copy:
            world.run(2 * EVERY_SECONDS + 5)
            is_damaged = '"damaged": true' in world.list_points().said
            risks = world.status()[1]
            is_named = risks.keys() & {RiskKind.POINT_GAPS, RiskKind.POINTS}
            require(is_named or not is_damaged, "RP12", "the status does not name a damaged point")

    def fail_the_brokers(self) -> None:
        shop, rng = self.shop, self.rng
        queue = shop.declare(rng.choice(QUEUES))
        faults = [(shop, "is_reachable", False), (queue, "has_leader", False), (shop, "classic_messages", None)]
        self._during_a_point(partial(setattr, *rng.choice(faults)))
        self.world.run(rng.choice((1, 5)) * EVERY_SECONDS)
        if not shop.is_reachable and rng.random() < 0.3:
            shop.restart()
        elif not queue.has_leader and rng.random() < 0.5:
            self.lose()
        shop.is_reachable = queue.has_leader = True
        shop.classic_messages = rng.choice((0, 200))

    def restore_elsewhere(self) -> None:
        """Another cluster with the same destination restores everything, as a copy or to take over, or is replaced."""
        world = self.world
        if self.copy is not None and world.writers[0] == "copy":
            self._restore_all(self.shop, only="definitions", take_over=True)
        elif self.copy is None:
            self.copy = world.new_cluster("copy")
            takes_over = self.rng.random() < 0.4
            runs = self._restore_all(self.copy, **({"take_over": True} if takes_over else {}))
            judge.check_completed(world, runs, None, "RP3")
            has_shovel = SHOVEL in self.copy.rows.get("parameters", ())
            require(has_shovel == takes_over or runs[-1].code, "RP11", f"the shovel runs: {has_shovel}")
            self.copy.publish("orders", 40)

    def _restore_all(self, cluster: Cluster, **options: object) -> list[Outcome]:
        world = self.world
        if options.get("take_over") and cluster.name not in world.writers:
            world.writers.append(cluster.name)
        run = world.restore(world.command(cluster), **options)
        self._trace(f"        restore into {cluster.name} {options}: {run.code}\n{run.said}")
        if run.code:
            world.restore(world.command(cluster), abandon=True)
        return [run]
