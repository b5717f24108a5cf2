"""Tasks through crashes, pauses and lost replies of everybody, in virtual time."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from rmqcluster.tasks.model import Abilities
from rmqcluster.tasks.scheduling import rules
from rmqcluster.tasks.scheduling.capacity import Room
from rmqcluster.tasks.scheduling.leader import Leader
from rmqcluster.tasks.worker import assignments
from rmqcluster.tasks.worker.assignments import Assignments, AssignmentStage
from tests.support.common import slow_after
from tests.tasks.task_world import World, run_seed
from tests.tasks.task_world_workers import SLOTS, Broken, GreedyAssignments

pytestmark = pytest.mark.ci

SEEDS, BUSY_SEEDS = 1000, 120


@pytest.mark.parametrize("seeds", slow_after(1, [range(50), range(50, 250), range(250, SEEDS)]))
def test_every_task_ends_once(seeds: range) -> None:
    """Processes die: one final state, success only after a run that succeeded, and what may run once runs once."""
    assert sum(map(run_seed, seeds)) > 20 * len(seeds)


@pytest.mark.parametrize("seeds", slow_after(1, [range(20), range(20, BUSY_SEEDS)]))
def test_a_lost_worker_leaves_one_task_per_slot_in_doubt(seeds: range) -> None:
    """Among tasks of milliseconds, of which workers take many in advance; also beside earlier releases."""
    assert run_busy_seeds(seeds) == 100 * len(seeds)
    assert run_seed(981, is_busy=True) == 100  # a new leader reads announcements of a worker that never reports again


@pytest.mark.slow
def test_tasks_that_share_slots_end_once_and_leave_one_per_seat_in_doubt() -> None:
    worlds = [World(seed, 60, shares=True) for seed in range(20)]
    worlds += [World(seed, 100, 2, is_busy=True, shares=True) for seed in range(10)]
    assert sum(world.run() for world in worlds) == 20 * 60 + 10 * 100
    assert max(world.most_shared for world in worlds) == 5


@pytest.mark.parametrize("seeds", slow_after(1, [range(6), range(6, 80)]))
def test_idempotent_tasks_weaken_no_guarantee_of_the_others(seeds: range) -> None:
    worlds = [World(seed, has_idempotent=True) for seed in seeds]
    worlds += [World(seed, 100, 2, is_busy=True, has_idempotent=True) for seed in seeds]
    assert sum(world.run() for world in worlds) == 125 * len(seeds)
    assert max(world.most_unconfirmed for world in worlds) > SLOTS


def run_steering_seeds() -> int:
    return sum(World(seed, steers=True).run() for seed in range(20))


def test_values_reach_only_workers_that_read_them_and_results_steer_retries() -> None:
    assert run_steering_seeds() == 20 * 25


@pytest.mark.parametrize(
    ("owner", "name", "fault", "words"),
    [
        (Abilities, "cover", lambda *_: True, "cannot read its values"),
        (rules, "RULES", [rule for rule in rules.RULES if rule.number != 45], "forbidden a retry"),
        (rules, "_delay", lambda _, otherwise: otherwise, "another delay"),
    ],
)
def test_a_planted_fault_is_found_among_tasks_that_steer(owner, name, fault, words, monkeypatch):
    monkeypatch.setattr(owner, name, fault)
    with pytest.raises(Broken, match=words):
        run_steering_seeds()


def run_busy_seeds(seeds: range) -> int:
    return sum(run_seed(seed, is_busy=True) for seed in seeds)


def run_seeds(count: int) -> int:
    """How many tasks have ended in these worlds."""
    return sum(run_seed(seed) for seed in range(count))


def believes_old_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rules, "RULES", rules.RULES[1:])


def grants_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rules, "RULES", (rules.RULES[0], *rules.RULES[2:]))


def starts_without_a_grant(monkeypatch: pytest.MonkeyPatch) -> None:
    claim_next = Assignments._claim_next

    def start_at_once(self: Assignments, now: float) -> list[object]:
        acts = claim_next(self, now)
        for one in self._held.values():
            one.stage = AssignmentStage.GRANTED if one.stage is AssignmentStage.CLAIMED else one.stage
        return [*acts, *self._start_next(now)]

    monkeypatch.setattr(Assignments, "_claim_next", start_at_once)


def starts_on_an_old_grant(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(assignments, "GRANT_SECONDS", float("inf"))


def forgets_its_reservations(monkeypatch: pytest.MonkeyPatch) -> None:
    tick = Assignments.tick
    monkeypatch.setattr(Assignments, "tick", lambda self, now: self._reserved_until.clear() or tick(self, now))


def forgets_its_memory_is_old(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Leader, "_unchanged", lambda self, read, task_of: list(read))


def offers_functions_to_anybody(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Room, "suits", lambda *_: True)


@pytest.mark.parametrize(
    "plant",
    [
        *(believes_old_attempts, grants_twice, starts_without_a_grant, starts_on_an_old_grant),
        forgets_its_reservations,
        *(pytest.param(forgets_its_memory_is_old, marks=pytest.mark.slow), offers_functions_to_anybody),
    ],
)
def test_a_planted_fault_is_found(plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch) -> None:
    """The world is hard enough: each of these breaks a promise there."""
    plant(monkeypatch)
    with pytest.raises((Broken, KeyError, AssertionError)):
        run_seeds(SEEDS)


def grants_beyond_slots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Leader, "_has_free_slot", lambda *_: True)


def charges_reserved_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rules, "RULES", tuple(rule for rule in rules.RULES if rule.number != 55))


def ignores_announcements(monkeypatch: pytest.MonkeyPatch) -> None:
    ignored = [replace(rule, then=rules.ignore) if rule.number == 28 else rule for rule in rules.RULES]
    monkeypatch.setattr(rules, "RULES", ignored)


def starts_before_the_last_result_is_safe(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Assignments, "_start_next", GreedyAssignments._start_next)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("plant", "words"),
    [
        (grants_beyond_slots, "more tasks in doubt"),
        (charges_reserved_tasks, "more tasks in doubt"),
        (ignores_announcements, "has started, and is taken for one that has not"),
        (starts_before_the_last_result_is_safe, "without reporting their ends"),
    ],
)
def test_a_planted_fault_is_found_in_a_busy_world(plant, words, monkeypatch):
    plant(monkeypatch)
    with pytest.raises(Broken, match=words):
        run_busy_seeds(range(BUSY_SEEDS))
